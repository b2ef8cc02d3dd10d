# kvraft for Kubernetes 1.27 or newer, one cluster in a namespace: docs/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: kvraft-peers # gives each pod a name: kvraft-0.kvraft-peers
  labels: {app.kubernetes.io/name: kvraft}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before any of them is ready
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: grpc, port: 4379}
    - {name: peer, port: 4380}
    - {name: http, port: 4381}
---
apiVersion: v1
kind: Service
metadata:
  name: kvraft # for clients: leads to the voters that can serve
  labels: {app.kubernetes.io/name: kvraft}
spec:
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: grpc, port: 4379}
    - {name: http, port: 4381}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvraft
  labels: {app.kubernetes.io/name: kvraft}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvraft
  labels: {app.kubernetes.io/name: kvraft}
spec:
  # No `replicas`: `kubectl scale` sets them. With a number here, applying this file again would shrink a cluster that
  # has grown, and delete its members' volumes.
  serviceName: kvraft-peers
  podManagementPolicy: Parallel # no pod is ready before a majority runs
  persistentVolumeClaimRetentionPolicy:
    whenScaled: Delete # a removed member can only come back with an empty directory
    whenDeleted: Retain
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvraft}
    spec:
      enableServiceLinks: false # they would be KVRAFT_ variables, as the node's settings are
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity: # only preferred, so that it also starts on one machine
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: kvraft}
      containers:
        - name: kvraft
          image: kvraft:local # built from the Dockerfile; name your registry here
          command:
            - bash
            - -c
            - |
              # The first three pods begin the cluster, and later ones join it.
              if ((${KVRAFT_NAME##*-} < 3)); then
                exec kvraft serve --peers \
                  kvraft-0=kvraft-0.kvraft-peers:4380,kvraft-1=kvraft-1.kvraft-peers:4380,kvraft-2=kvraft-2.kvraft-peers:4380
              fi
              exec kvraft serve --join kvraft-0.kvraft-peers:4380 --peer-advertise "$KVRAFT_NAME.kvraft-peers:4380"
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KVRAFT_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Pods inherit addresses, also from other namespaces: the name keeps clusters apart.
            - {name: KVRAFT_CLUSTER, value: "kvraft.$(NAMESPACE)"}
            # Empty volumes wait for the others' data, or for `kvraft begin`.
            - {name: KVRAFT_REJOIN, value: "true"}
            # The node must own its directory, and the volume's root belongs to root.
            - {name: KVRAFT_DATA_DIR, value: /var/lib/kvraft/data}
            - {name: KVRAFT_LISTEN, value: "0.0.0.0:4379"}
            - {name: KVRAFT_PEER_LISTEN, value: "0.0.0.0:4380"}
            - {name: KVRAFT_HTTP_LISTEN, value: "0.0.0.0:4381"}
            - {name: KVRAFT_ADVERTISE, value: "$(KVRAFT_NAME).kvraft-peers.$(NAMESPACE).svc:4379"}
            - name: KVRAFT_HTTP_HOST
              value: kvraft,kvraft.$(NAMESPACE),kvraft.$(NAMESPACE).svc,kvraft.$(NAMESPACE).svc.cluster.local
            # For commands by `kubectl exec`.
            - name: KVRAFT_ENDPOINTS
              value: kvraft-0.kvraft-peers:4379,kvraft-1.kvraft-peers:4379,kvraft-2.kvraft-peers:4379
          ports:
            - {name: grpc, containerPort: 4379}
            - {name: peer, containerPort: 4380}
            - {name: http, containerPort: 4381}
          startupProbe: # a node answers once it has loaded its data
            grpc: {port: 4379, service: liveness}
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 120
          livenessProbe: # passes without a majority too: a restart would not help
            grpc: {port: 4379, service: liveness}
            timeoutSeconds: 4
          readinessProbe: # a voter that has caught up, so that updates wait for it
            grpc: {port: 4379}
            periodSeconds: 5
            timeoutSeconds: 4
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi} # the store grows no further than this allows
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvraft}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: kvraft}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
