# An idle pod for `kubectl exec`. It holds the administrator's token, which the nodes' pods never get.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvraft-admin
  labels: {app.kubernetes.io/name: kvraft-admin}
spec:
  strategy: {type: Recreate} # the claim for backups can be attached to only one machine
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft-admin}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvraft-admin}
    spec:
      {{- include "kvraft.pod" . | nindent 6 }}
      {{- if .Values.secure }}
      serviceAccountName: kvraft-admin
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: admin
          {{- include "kvraft.tool" . | nindent 10 }}
          command: [sleep, infinity]
          env:
            {{- include "kvraft.clientEnv" . | nindent 12 }}
            - {name: KVRAFT_STATUS_ALL, value: "true"}
            {{- include "kvraft.deployEnv" (list . (pick .Values "secure" "tls")) | nindent 12 }}
          volumeMounts:
            {{- include "kvraft.clientMounts" . | nindent 12 }}
      volumes:
        {{- include "kvraft.clientVolumes" (list . "kvraft-admin") | nindent 8 }}
{{- if .Values.secure }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: kvraft-admin}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: kvraft-admin}
rules:
  {{- include "kvraft.secretRules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: kvraft-admin}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvraft-admin}
subjects: [{kind: ServiceAccount, name: kvraft-admin, namespace: {{ quote .Release.Namespace -}} }]
{{- end }}
