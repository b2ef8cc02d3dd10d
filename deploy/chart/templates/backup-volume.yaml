{{- if .Values.backup.schedule }}
# Most storage classes bind a claim only for a scheduled pod. If the claim for backups is unbound, the first hook starts
# this pod, so that a claim that cannot be bound fails the Helm command before the admin pod depends on it.
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: kvraft-backup-volume
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: kvraft-backup-volume}
  annotations:
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/sync-wave: "-1"
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  replicas: 0
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft-backup-volume}
  template:
    metadata:
      {{- include "kvraft.podMetadata" (list . "kvraft-backup-volume") | nindent 6 }}
    spec:
      {{- include "kvraft.toolPod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers:
        - name: idle
          {{- include "kvraft.tool" . | nindent 10 }}
          command: [sleep, infinity]
          volumeMounts: [{name: backups, mountPath: /backups}]
      volumes: [{name: backups, persistentVolumeClaim: {claimName: kvraft-backups}}]
{{- end }}
