{{- if .Values.backup.schedule }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvraft-backup
  namespace: {{ quote $.Release.Namespace }}
  labels: {app.kubernetes.io/name: kvraft-backup}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3600 # a job that hangs would block all later ones
      template:
        metadata:
          {{- include "kvraft.podMetadata" (list $ "kvraft-backup") | nindent 10 }}
        spec:
          {{- include "kvraft.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          affinity:
            {{- with (.Values.affinity).nodeAffinity }}
            nodeAffinity: {{ toJson . }}
            {{- end }}
            podAffinity: # the claim is attached to the machine of the admin pod
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {app.kubernetes.io/name: kvraft-admin}
          containers:
            - name: backup
              {{- include "kvraft.tool" . | nindent 14 }}
              workingDir: /backups
              command:
                - bash
                - -ec
                - |
                  rm -f unchecked unchecked.*.partial # left by failed jobs
                  # Older backups are deleted only after the new one has passed its check.
                  kvraft snapshot save unchecked
                  kvraft snapshot check unchecked
                  printf -v name 'backup-%(%Y%m%dT%H%M%SZ)T.kvraft'
                  mv unchecked "$name"
                  ln -sf "$name" latest.kvraft
                  sync .
                  printf '%s\n' backup-*.kvraft | head -n -{{ int .Values.backup.keep }} | xargs -r rm -v
              env:
                {{- include "kvraft.clientEnv" . | nindent 16 }}
              volumeMounts:
                {{- include "kvraft.clientMounts" . | nindent 16 }}
                - {name: backups, mountPath: /backups}
          volumes:
            {{- include "kvraft.clientVolumes" (list . "kvraft-backup") | nindent 12 }}
            - {name: backups, persistentVolumeClaim: {claimName: kvraft-backups}}
{{- end }}
