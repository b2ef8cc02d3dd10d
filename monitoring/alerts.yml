# Prometheus alerting rules for kvraft. See docs/monitoring.md.
groups:
  - name: kvraft
    rules:
      - alert: KvraftNoLeader
        expr: max by (job) (kvraft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept writes."
          description: "Start the nodes that are down. If all nodes are running, check the warnings in `kvraft status`."
          manual: 'docs/troubleshooting.md, section "Symptoms"'

      # Nodes that are down export no metrics, and service discovery may have dropped them. This rule therefore
      # considers every job that exported kvraft metrics within the last week.
      - alert: KvraftDown
        expr: count by (job) (count_over_time(kvraft_has_leader[7d])) unless on (job) (max by (job) (up) == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}."
          description: >-
            Start the nodes, or restore access to their HTTP ports. If the cluster was decommissioned, silence this
            alert for a week.
          manual: 'docs/troubleshooting.md, section "Symptoms"'

      - alert: KvraftQuorumLost
        expr: kvraft_quorum_reachable == 0 unless kvraft_rejoining == 1 unless kvraft_is_learner == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum and is rejecting requests."
          description: "Check that the other nodes are running and that this node can reach them."
          manual: 'docs/troubleshooting.md, section "Warning codes"'

      - alert: KvraftDivergence
        expr: max by (job) (kvraft_state_hash_mismatch) == 1
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different data."
          description: >-
            `kvraft hash` found different states at the same log index. Stop all writes, keep the data directories, and
            report the bug.
          manual: 'docs/troubleshooting.md, section "Symptoms"'

      # Uses only the metrics of voters that reach a quorum, because an isolated node reports all its peers as down.
      # This rule and the following rules ignore learners, which KvraftLearnerStays covers.
      - alert: KvraftPeerDown
        expr: >-
          min by (job, peer) ((kvraft_peer_connected unless kvraft_peer_is_learner == 1)
          and on (job, instance) (kvraft_quorum_reachable == 1 unless kvraft_is_learner == 1)) == 0
          or max by (job, peer) ((kvraft_peer_contact_age_seconds unless kvraft_peer_is_learner == 1)
          and on (job, instance) (kvraft_quorum_reachable == 1 unless kvraft_is_learner == 1)) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Voter {{ $labels.peer }} is unresponsive or disconnected from another node."
          description: >-
            With three or four voters, one more failure causes an outage. Start the node, or check its warnings in
            `kvraft status`.
          manual: 'docs/troubleshooting.md, section "Symptoms"'

      - alert: KvraftUnseen
        expr: >-
          count by (job, name)
          (label_replace(kvraft_peer_connected unless kvraft_peer_is_learner == 1, "name", "$1", "peer", "(.+)"))
          unless on (job, name) kvraft_node_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no metrics from member {{ $labels.name }}."
          description: >-
            The node's disk and certificates are not monitored. Start the node, set its `http_listen`, or add it to the
            scrape targets.
          manual: 'docs/monitoring.md, section "Metrics"'

      - alert: KvraftWarning
        expr: kvraft_warnings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reported a warning for 15 minutes."
          description: "Run `kvraft status` to see the warning and the recommended action."
          manual: 'docs/troubleshooting.md, section "Warning codes"'

      - alert: KvraftPeerSlow
        expr: >-
          max by (job, peer) (kvraft_peer_contact_age_seconds
          and on (job, instance, peer) kvraft_peer_connected == 1 unless kvraft_peer_is_learner == 1) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} takes {{ $value | humanizeDuration }} to respond to the leader."
          description: "Check the follower's network and CPU load."
          manual: 'docs/monitoring.md, section "Slow requests"'

      # Uses the median over all nodes, because a single node with a bad link also counts leader changes.
      - alert: KvraftLeaderChanges
        expr: quantile by (job) (0.5, increase(kvraft_leader_changes_total[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes frequently."
          description: "Each change delays writes. Check the logs for slow disks, CPU saturation or packet loss."
          manual: 'docs/monitoring.md, section "Slow requests"'

      - alert: KvraftLosesLeader
        expr: >-
          increase(kvraft_leader_changes_total[15m]) >= 4
          unless on (job) quantile by (job) (0.5, increase(kvraft_leader_changes_total[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repeatedly loses contact with the leader, unlike the other nodes."
          description: "Check this node's network and CPU load."
          manual: 'docs/monitoring.md, section "Slow requests"'

      - alert: KvraftRejoining
        expr: kvraft_rejoining == 1 unless kvraft_is_learner == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been rejoining for 15 minutes and does not vote yet."
          description: "Run `kvraft status` to see what the node is waiting for."
          manual: 'docs/troubleshooting.md, section "Warning codes"'

      # Uses the metrics of nodes that reach a quorum, because the learner itself may never have started.
      - alert: KvraftLearnerStays
        expr: max by (job) (kvraft_learners and kvraft_quorum_reachable == 1) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A learner in {{ $labels.job }} has not been promoted to voter for 15 minutes."
          description: >-
            `kvraft member list` shows the reason. If the node will never start, remove it with `kvraft member remove`.
          manual: 'docs/monitoring.md, section "Learners and voters"'

      # The long delay allows for membership changes, which pass through an even number of voters.
      - alert: KvraftEvenVoters
        expr: max by (job) (kvraft_voters % 2 == 0 and kvraft_quorum_reachable == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has an even number of voters."
          description: >-
            The extra voter adds no fault tolerance. Finish the membership change by adding or removing a member.
          manual: 'docs/monitoring.md, section "Learners and voters"'

      - alert: KvraftVersionsDiffer
        expr: count by (job) (count by (job, version) (kvraft_node_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} run different kvraft versions."
          description: "Finish the rolling upgrade on the remaining nodes."
          manual: 'docs/upgrading.md, section "Rolling upgrade"'

      - alert: KvraftRefusals
        # Logins are left out, because anybody can send more wrong passwords than a node can check.
        expr: >-
          sum by (job) (rate(kvraft_requests_total{reason=~"NO_QUORUM|OVERLOAD|UNKNOWN_RESULT",
          method!~"AccessService/Login|etcd.Auth/Authenticate"}[5m]))
          / sum by (job) (rate(kvraft_requests_total[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail."
          description: >-
            The cluster is overloaded or has lost its quorum. The `reason` label of `kvraft_requests_total` shows which.
          manual: 'docs/troubleshooting.md, section "Overload"'

      - alert: KvraftRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, method, le)
          (rate(kvraft_request_seconds_bucket{method=~"KVService/.+"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of {{ $labels.method }} is {{ $value | humanizeDuration }}."
          description: "Check the node's log or /v1/slow for a latency breakdown of slow requests."
          manual: 'docs/monitoring.md, section "Slow requests"'

      - alert: KvraftCommitSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(kvraft_commit_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 commit latency of {{ $labels.job }} is {{ $value | humanizeDuration }}."
          description: "Check the leader's log or /v1/slow for a latency breakdown of slow requests."
          manual: 'docs/monitoring.md, section "Slow requests"'

      - alert: KvraftApplyBehind
        expr: kvraft_commit_index - kvraft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a backlog of {{ $value }} committed log entries to apply."
          description: "Check the node's CPU load. A backlog is normal shortly after a restart."
          manual: 'docs/monitoring.md, section "Slow requests"'

      - alert: KvraftFsyncSlow
        expr: histogram_quantile(0.99, rate(kvraft_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          description: "Writes wait for fsync. Move other workloads off the disk, or give the node a faster disk."
          manual: 'docs/sizing.md, section "Sizing"'

      - alert: KvraftFsyncVerySlow
        expr: histogram_quantile(0.99, rate(kvraft_fsync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          description: "Writes wait for fsync. Move other workloads off the disk, or give the node a faster disk."
          manual: 'docs/sizing.md, section "Sizing"'

      - alert: KvraftDiskHung
        expr: kvraft_disk_hung_seconds > 10
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not responded for {{ $value | humanizeDuration }}."
          description: "Check the disk or its volume. Writes stop while the disks of a majority hang."
          manual: 'docs/recovery.md, section "Hung disks"'

      - alert: KvraftDiskDamaged
        expr: increase(kvraft_damaged_files_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged data file."
          description: >-
            The node repairs the file automatically and logs its name. Check the disk, which may be failing.
          manual: 'docs/recovery.md, section "Damaged files"'

      - alert: KvraftLoopSaturated
        expr: kvraft_loop_busy_ratio > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} is busy {{ $value | humanizePercentage }} of the time."
          description: "Reduce the number of concurrent callers, or combine operations into transactions."
          manual: 'docs/troubleshooting.md, section "Overload"'

      - alert: KvraftSpaceLow
        expr: max by (job) (kvraft_state_bytes / kvraft_state_limit_bytes) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its size limit."
          description: >-
            Delete keys, or raise `state_bytes` with `kvraft limits`. A full store rejects writes but accepts deletes.
          manual: 'docs/troubleshooting.md, section "Running out of space"'

      # Requires growth in both the last hour and the last 15 minutes, so that a finished bulk import does not fire it.
      - alert: KvraftSpaceRunsOut
        expr: >-
          max by (job) (predict_linear(kvraft_state_bytes[1h], 4 * 3600) / kvraft_state_limit_bytes
          and predict_linear(kvraft_state_bytes[15m], 4 * 3600) > kvraft_state_limit_bytes) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} will reach its size limit within four hours at the current growth rate."
          description: >-
            Delete keys, or raise `state_bytes` with `kvraft limits`. A full store rejects writes but accepts deletes.
          manual: 'docs/troubleshooting.md, section "Running out of space"'

      - alert: KvraftMemoryLow
        expr: >-
          max by (job) (kvraft_memory_needed_bytes / (kvraft_memory_limit_bytes > 0) unless kvraft_is_learner == 1) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} needs {{ $value | humanizePercentage }} of its memory limit."
          description: >-
            Give the smallest node more memory, or delete keys. At 100%, the store rejects writes but accepts deletes.
          manual: 'docs/sizing.md, section "Sizing"'

      - alert: KvraftDiskLow
        expr: kvraft_disk_free_bytes < kvraft_disk_recommended_bytes
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left."
          description: >-
            Free disk space, or delete keys. The store rejects writes before its next snapshot stops fitting on the disk.
          manual: 'docs/troubleshooting.md, section "Running out of space"'

      - alert: KvraftLeasesNearLimit
        expr: max by (job) (kvraft_leases / kvraft_leases_limit) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its lease limit."
          description: >-
            At the limit, new leases are rejected. Find clients that create too many leases, or raise the limit with
            `kvraft limits`.
          manual: 'docs/nodes.md, section "Limits"'

      - alert: KvraftSessionsNearLimit
        expr: max by (job) (kvraft_sessions / kvraft_sessions_limit) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its session limit."
          description: >-
            At the limit, new sessions are rejected. Find clients that open too many sessions, or raise the limit with
            `kvraft limits`.
          manual: 'docs/nodes.md, section "Limits"'

      - alert: KvraftStoredOutcomesNearLimit
        expr: max by (job) (kvraft_stored_outcomes_bytes / kvraft_stored_outcomes_limit_bytes) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} will soon reject writes that have an idempotency key or a session."
          description: >-
            The table of results stored for retries is nearly full. Combine writes into transactions, or raise
            `outcome_bytes` with `kvraft limits`.
          manual: 'docs/troubleshooting.md, section "Running out of space"'

      - alert: KvraftNearLimit
        # The excluded resources have rules of their own. Strangers may fill their allowance without harm.
        expr: >-
          max by (job, resource) (kvraft_resource_used{scope!="strangers",
          resource!~"state_bytes|memory_bytes|leases|sessions|outcome_bytes"} / kvraft_resource_limit) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of the limit {{ $labels.resource }}."
          description: "At the limit, requests are rejected. `kvraft status` names the node and the remedy."
          manual: 'docs/monitoring.md, section "Resource limits"'

      - alert: KvraftLockStuck
        expr: max by (job) (kvraft_locks_too_long) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} lock holders in {{ $labels.job }} have exceeded their `max_hold` time."
          description: "The console's Locks view lists them first. Revoke a holder's lease to free its locks."
          manual: 'docs/monitoring.md, section "Locks and contention"'

      - alert: KvraftUnfinishedRuns
        expr: max by (job) (sum without (state) (kvraft_unfinished_runs)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} failed or crashed runs in {{ $labels.job }} wait for an operator."
          description: >-
            Calls with their keys fail until each run is resolved. Use the console's Runs view, or `kvraft runs list`
            and then `kvraft runs settle` or `kvraft runs repeat`.
          manual: 'docs/idempotency.md, section "Idempotent functions"'

      - alert: KvraftDeadLetters
        expr: max by (job) (kvraft_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} queue items in {{ $labels.job }} have used all their attempts."
          description: >-
            Use the console's Runs view, or `kvraft dead-letters list`, to see their errors. Fix the cause, and then
            retry or discard each item.
          manual: 'docs/recipes/retry_queue.md, section "Queue with retries and dead letters"'

      - alert: KvraftStranger
        expr: increase(kvraft_malformed_frames_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has received invalid messages on its peer port."
          description: >-
            A program that is not a node is connecting to the port. Check the node's log, and restrict the port with a
            firewall or TLS.
          manual: 'docs/tls.md, section "Access and TLS"'

      - alert: KvraftAuditLinesDropped
        expr: increase(kvraft_audit_lines_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped lines of its audit log."
          description: >-
            The node keeps serving, but its audit log is incomplete. `kvraft status` shows the reason.
          manual: 'docs/troubleshooting.md, section "Troubleshooting"'

      - alert: KvraftCertificateEnds
        expr: kvraft_certificate_expires_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: &certificate >-
            {{ $labels.instance }}: the {{ $labels.use }} certificate
            {{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration }}{{ end }}.
          description: "Replace the certificate files. The node reloads them without a restart. With the chart or Compose, read the admin container's log."
          manual: 'docs/tls.md, section "Renewing certificates"'

      - alert: KvraftCertificateEndsSoon
        expr: kvraft_certificate_expires_timestamp_seconds - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: *certificate
          description: "Replace the certificate files. The node reloads them without a restart. With the chart or Compose, read the admin container's log."
          manual: 'docs/tls.md, section "Renewing certificates"'

      - alert: KvraftAccessSwitchedOff
        # The rule needs a quorum, because a node with a new disk reports the mode off until it has caught up.
        expr: >-
          max by (job) (kvraft_access_mode{mode="on"} and on (job, instance) kvraft_quorum_reachable == 1) == 0
          and max by (job) (max_over_time(kvraft_access_mode{mode="on"}[1d])) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Access control of {{ $labels.job }} is no longer on."
          description: >-
            An administrator has switched it off, or an older backup was restored. Run `kvraft access on`, and set
            `require_access_control` on every node. Otherwise the alert ends after a day.
          manual: 'docs/monitoring.md, section "Access control"'

      - alert: KvraftManyRefusals
        expr: sum by (job) (rate(kvraft_access_refusals_total{mode="on"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Access control of {{ $labels.job }} refuses {{ $value | humanize }} requests per second."
          description: "Run `kvraft access refused` to see the users and addresses, and the rights that they lack."
          manual: 'docs/monitoring.md, section "Access control"'

      - alert: KvraftTokenExpires
        expr: max by (job) (kvraft_warnings_by_code{code="TOKENS_EXPIRING"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Tokens of {{ $labels.job }} expire soon."
          description: "Run `kvraft access status` to list the tokens, and replace or revoke them."
          manual: 'docs/monitoring.md, section "Access control"'

      - alert: KvraftAdminCredentialExpires
        expr: max by (job) (kvraft_warnings_by_code{code=~"ADMIN_EXPIRING|ADMIN_EXPIRED"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "The last administrator credential of {{ $labels.job }} expires soon, or has expired."
          description: "Give an administrator a credential that does not expire, with `kvraft token create`."
          manual: 'docs/monitoring.md, section "Access control"'

  - name: kvraft-backups
    interval: 5m  # the first rule scans 14 days of samples
    rules:
      # A restart resets a node's last backup time, so this rule carries the time forward while the job has nodes.
      - record: job:kvraft_last_backup_timestamp_seconds:max
        expr: >-
          max by (job) (
            max_over_time(kvraft_last_backup_timestamp_seconds[14d])
            or max_over_time(job:kvraft_last_backup_timestamp_seconds:max[14d])
          )
          and on (job) last_over_time(kvraft_last_backup_timestamp_seconds[14d])

      - alert: KvraftNoBackup
        expr: time() - (job:kvraft_last_backup_timestamp_seconds:max > 0) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          description: "Check the backup job, and take a backup now with `kvraft snapshot save`."
          manual: 'docs/backup.md, section "Scheduling backups"'

  - name: kvraft-archive
    rules:
      # Only the node that an archiver reads knows these times, and a restart resets them.
      - record: job:kvraft_last_archive_timestamp_seconds:max
        expr: >-
          max by (job) (
            max_over_time(kvraft_last_archive_timestamp_seconds[1h])
            or max_over_time(job:kvraft_last_archive_timestamp_seconds:max[1h])
          )
          and on (job) last_over_time(kvraft_last_archive_timestamp_seconds[1h])

      - alert: KvraftArchiveLags
        expr: time() - (job:kvraft_last_archive_timestamp_seconds:max > 0) > 120
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} ends {{ $value | humanizeDuration }} ago, and lacks all later writes."
          description: "Check that `kvraft archive run` is running, and read its log."
          manual: 'docs/reference/archive.md, section "Monitoring"'

      - alert: KvraftArchiveGap
        expr: time() - (max by (job) (max_over_time(kvraft_last_archive_gap_timestamp_seconds[1h])) > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} has a new gap, whose times cannot be restored."
          description: "The archiver was stopped or too slow. `kvraft archive check` shows the periods that remain."
          manual: 'docs/reference/archive.md, section "Monitoring"'
