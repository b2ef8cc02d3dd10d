{{- define "kvraft.hookAccount" -}}
name: kvraft-hook
annotations:
  helm.sh/hook: pre-install,post-install,pre-upgrade,post-upgrade,pre-rollback,post-rollback
  helm.sh/hook-weight: "-1"
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}
# The hooks' account exists only while they run. It can delete no claim, and no Secret but kvraft-setup.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kvraft.hookAccount" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kvraft.hookAccount" . | nindent 2 }}
rules:
  {{- include "kvraft.secretRules" . | nindent 2 }}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [kvraft-setup], verbs: [get, update, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, create]}
  - {apiGroups: [""], resources: [services], resourceNames: [kvraft], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [kvraft], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [kvraft], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kvraft.hookAccount" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvraft-hook}
subjects: [{kind: ServiceAccount, name: kvraft-hook, namespace: {{ quote .Release.Namespace -}} }]
{{- range $time, $event := dict "before" "pre" "after" "post" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: kvraft-{{ $time }}
  labels: {app.kubernetes.io/name: kvraft-hook}
  annotations:
    helm.sh/hook: {{ $event }}-install,{{ $event }}-upgrade,{{ $event }}-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  podFailurePolicy: # a hook can be repeated, so a drain of its machine does not fail it
    rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvraft-hook}
    spec:
      {{- include "kvraft.pod" $ | nindent 6 }}
      serviceAccountName: kvraft-hook
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: hook
          {{- include "kvraft.tool" $ | nindent 10 }}
          command: [kvraft-deploy, hook, {{ $time }}]
          env:
            {{- include "kvraft.deployEnv" (list $ (omit $.Values "global")) | nindent 12 }}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {medium: Memory}}]
{{- end }}
