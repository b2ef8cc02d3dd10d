{{- define "kvraft.hookAccount" -}}
name: kvraft-hook
namespace: {{ quote $.Release.Namespace }}
annotations:
  argocd.argoproj.io/hook: PreSync,Sync
  argocd.argoproj.io/sync-wave: "-1"
  argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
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
  {{- include "kvraft.rules" . | nindent 2 }}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- with .Values.tls.clientCaSecret }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ quote . }}], verbs: [get]}
  {{- end }}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, create]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [kvraft-backups, kvraft-archive], verbs: [patch]}
  - {apiGroups: [""], resources: [services], resourceNames: [kvraft], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [patch]} # delivers the token to the admin pod, whose name is random
  - {apiGroups: [apps], resources: [deployments], resourceNames: [kvraft-admin], verbs: [get]}
  - {apiGroups: [apps], resources: [replicasets/scale], resourceNames: [kvraft-backup-volume], verbs: [patch]}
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
  namespace: {{ quote $.Release.Namespace }}
  labels: {app.kubernetes.io/name: kvraft-hook}
  annotations:
    {{- /* PostSync would wait for ready pods, but new members and broken pods need the hook to become ready. */}}
    argocd.argoproj.io/hook: {{ eq $event "pre" | ternary "PreSync" "Sync" }}
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
    helm.sh/hook: {{ $event }}-install,{{ $event }}-upgrade,{{ $event }}-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  podFailurePolicy: # a hook can be repeated, so a drain of its machine does not fail it
    rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]
  template:
    metadata:
      {{- include "kvraft.podMetadata" (list $ "kvraft-hook") | nindent 6 }}
    spec:
      {{- include "kvraft.toolPod" $ | nindent 6 }}
      serviceAccountName: kvraft-hook
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: hook
          {{- include "kvraft.tool" $ | nindent 10 }}
          command: [kvraft-deploy, hook, {{ $time }}]
          env:
            {{- include "kvraft.deployEnv" (list $ (include "kvraft.values" $ | fromJson)) | nindent 12 }}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {medium: Memory}}]
{{- end }}
