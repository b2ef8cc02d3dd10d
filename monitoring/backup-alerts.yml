# The Prometheus alerting rule for daily backups that you schedule yourself. See docs/monitoring.md.
# With several clusters, repeat the rule with a label selector for each, so that one cannot hide another's absence.
groups:
  - name: kvraft-checked-backups
    rules:
      - alert: KvraftNoCheckedBackup
        expr: >-
          time() - kvraft_checked_backup_timestamp_seconds > 26 * 3600
          or absent(kvraft_checked_backup_timestamp_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "No backup of kvraft was stored and checked within the last 26 hours."
          description: "Run the backup job by hand, and check that the node exporter reads the job's metric file."
          manual: 'docs/monitoring.md, section "Backups"'
