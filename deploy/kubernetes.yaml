# Runs one kvraft cluster in a namespace, on Kubernetes 1.27 or newer. See docs/kubernetes-manifest.md.
# Generated from deploy/chart by scripts/generate_manifest.sh.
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
apiVersion: v1
kind: Service
metadata:
  name: kvraft-peers # gives each pod a DNS name, such as kvraft-0.kvraft-peers
  labels: {app.kubernetes.io/name: kvraft}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # the nodes must resolve each other before they can become ready
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: grpc, port: 4379}
    - {name: peer, port: 4380}
    - {name: http, port: 4381}
---
apiVersion: v1
kind: Service
metadata:
  name: kvraft # routes clients to the voters that are ready
  labels: {app.kubernetes.io/name: kvraft}
spec:
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: grpc, port: 4379}
    - {name: http, port: 4381}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvraft
  labels: {app.kubernetes.io/name: kvraft}
spec:
  # `replicas` is left out on purpose; set it with `kubectl scale`. With a number here, applying this file again would
  # stop the additional members of a cluster that has grown.
  serviceName: kvraft-peers
  podManagementPolicy: Parallel # no pod becomes ready until a quorum of pods is running
  persistentVolumeClaimRetentionPolicy:
    whenScaled: Retain # `kubectl replace` also scales down, so Delete would destroy a quorum of volumes
    whenDeleted: Retain
  # A rolling update of parallel pods would stop a second member while one is down. The chart's hook or
  # rollout.sh replaces the pods instead.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null # removes the default values from a StatefulSet that had rolling updates
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvraft
        kvraft/network-policy: peer-port
    spec:
      enableServiceLinks: false # service links would inject KVRAFT_ variables that collide with the node's settings
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvraft
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvraft
              topologyKey: topology.kubernetes.io/zone
            weight: 100
      containers:
        - name: kvraft
          image: kvraft:local # build this image from the Dockerfile, and put your registry's name here
          command:
            - bash
            - -c
            - |
              # The first three pods are the initial members. Additional pods join the existing cluster.
              if ((${KVRAFT_NAME##*-} < 3)); then
                set -- --peers \
                  kvraft-0=kvraft-0.kvraft-peers:4380,kvraft-1=kvraft-1.kvraft-peers:4380,kvraft-2=kvraft-2.kvraft-peers:4380
              else
                set -- --join=kvraft-{2,1,0}.kvraft-peers:4380 --peer-advertise "$KVRAFT_NAME.kvraft-peers:4380"
              fi
              # `kvraft-deploy restore` leaves a backup here. The file is deleted now, so that the restore never recurs.
              if [[ -e /var/lib/kvraft/restore.kvraft ]]; then
                exec 3</var/lib/kvraft/restore.kvraft
                rm /var/lib/kvraft/restore.kvraft || exit
                set -- "$@" --restore /dev/fd/3
              fi
              trap 'kill $!; wait $!; exit $?' TERM
              kvraft serve "$@" &
              wait $!
              status=$?
              # A removed member (status 4) can be added again only with an empty directory, so move its data aside.
              if ((status == 4)); then
                mv -v "$KVRAFT_DATA_DIR" "$KVRAFT_DATA_DIR-removed-$EPOCHSECONDS" >&2
              fi
              exit $status
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KVRAFT_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Pod IP addresses are reused across namespaces, so a cluster name keeps separate clusters apart.
            - {name: KVRAFT_CLUSTER, value: "kvraft.$(NAMESPACE)"}
            # A node with an empty volume waits for its peers' data, or for `kvraft bootstrap`.
            - {name: KVRAFT_REJOIN, value: "true"}
            # A subdirectory is used because the node must own its data directory, and root owns the mount point.
            - {name: KVRAFT_DATA_DIR, value: /var/lib/kvraft/data}
            - {name: KVRAFT_LISTEN, value: "[::]:4379"}
            - {name: KVRAFT_PEER_LISTEN, value: "[::]:4380"}
            - {name: KVRAFT_HTTP_LISTEN, value: "[::]:4381"}
            - {name: KVRAFT_ADVERTISE, value: "$(KVRAFT_NAME).kvraft-peers.$(NAMESPACE).svc:4379"}
            - name: KVRAFT_HTTP_HOST
              value: >-
                kvraft, kvraft.$(NAMESPACE), kvraft.$(NAMESPACE).svc, kvraft.$(NAMESPACE).svc.cluster.local,
                $(KVRAFT_NAME).kvraft-peers.$(NAMESPACE), $(KVRAFT_NAME).kvraft-peers.$(NAMESPACE).svc.cluster.local
            # Whoever reaches the ports can read and change all data.
            - {name: KVRAFT_INSECURE, value: "true"}
            # Used by CLI commands that run through `kubectl exec`.
            - name: KVRAFT_ENDPOINTS
              value: >-
                kvraft-0.kvraft-peers.$(NAMESPACE).svc:4379,
                kvraft-1.kvraft-peers.$(NAMESPACE).svc:4379,
                kvraft-2.kvraft-peers.$(NAMESPACE).svc:4379
            - {name: KVRAFT_STATUS_ALL, value: "true"}
            # Once access control is on, these commands and rollout.sh need a token. A user without roles is enough.
            - name: KVRAFT_TOKEN
              valueFrom: {secretKeyRef: {name: kvraft-status, key: token, optional: true}}
          ports:
            - {name: grpc, containerPort: 4379}
            - {name: peer, containerPort: 4380}
            - {name: http, containerPort: 4381}
          startupProbe: # passes once the node has loaded its data
            grpc: {port: 4379, service: liveness}
            periodSeconds: 2
            timeoutSeconds: 4
            failureThreshold: 300
          livenessProbe: # also passes without a quorum, which a restart would not restore
            grpc: {port: 4379, service: liveness}
            timeoutSeconds: 4
          readinessProbe: # passes on a voter that has caught up, and fails within seconds without a quorum
            grpc: {port: 4379}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 2 # one failure can be an election, which affects all pods at once
          lifecycle:
            preStop: # keeps serving until the service has stopped sending new connections to this pod
              exec: {command: [sleep, "5"]}
          terminationMessagePolicy: FallbackToLogsOnError # `kubectl describe pod` shows why a node exited
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi} # the memory also limits the size of the store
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
