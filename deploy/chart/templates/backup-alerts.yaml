{{- if and .Values.prometheus.enabled .Values.backup.schedule }}
{{- $job := printf "{namespace=%q, cronjob=\"kvraft-backup\"}" .Release.Namespace }}
# These rules use kube-state-metrics, because only the job knows whether a backup was stored and checked.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kvraft-backup
  namespace: {{ quote .Release.Namespace }}
  labels: {{ merge (dict "app.kubernetes.io/name" "kvraft") .Values.prometheus.labels | toJson }}
spec:
  groups:
    - name: kvraft-scheduled-backups
      rules:
        - alert: KvraftBackupFailed
          # A success must follow the last scheduled time. While a job runs, the scheduled time of an hour ago counts.
          expr: >-
            max by (namespace) (
              (kube_cronjob_status_last_schedule_time{{ $job }} unless kube_cronjob_status_active{{ $job }} > 0)
              or kube_cronjob_status_last_schedule_time{{ $job }} offset 1h
            )
            > scalar(max(kube_cronjob_status_last_successful_time{{ $job }}) or vector(0))
            and on (namespace) kube_cronjob_status_active{{ $job }}
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The scheduled backup in {{ .Release.Namespace }} was not stored and checked."
            description: "Read the log and the events of the latest job of the CronJob kvraft-backup."
            manual: 'docs/kubernetes.md, section "Backups"'

        - alert: KvraftBackupNotScheduled
          # A suspended CronJob has no next time. A running job delays the next one by up to an hour.
          expr: >-
            time() - max by (namespace) (kube_cronjob_next_schedule_time{{ $job }}) > 3600
            or absent(kube_cronjob_next_schedule_time{{ $job }})
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "No backup job starts in {{ .Release.Namespace }}, or Prometheus cannot see the jobs."
            description: "Check that the CronJob kvraft-backup exists and is not suspended, and that Prometheus scrapes kube-state-metrics."
            manual: 'docs/kubernetes.md, section "Backups"'
{{- end }}
