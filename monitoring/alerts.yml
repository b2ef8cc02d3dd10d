# Alerts on kvraft's metrics, for Prometheus: docs/monitoring.md.
groups:
  - name: kvraft
    rules:
      - alert: KvraftNoLeader
        expr: max by (job) (kvraft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: nothing can be written."
          description: "Start the nodes that are down. If all run, `kvraft status` says what is wrong."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/operations.md#something-is-wrong

      # Nodes that are down tell nothing, and service discovery may have forgotten them. So this asks who told
      # something within a week.
      - alert: KvraftDown
        expr: count by (job) (count_over_time(kvraft_has_leader[7d])) unless on (job) (max by (job) (up) == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} answers Prometheus."
          description: "Start them, or repair the way to their HTTP ports. If you have removed the cluster, silence this for a week."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/operations.md#something-is-wrong

      - alert: KvraftQuorumLost
        expr: kvraft_quorum_reachable == 0 unless kvraft_rejoining == 1 unless kvraft_is_learner == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no majority, and refuses its clients."
          description: "Its clients use another node. Check the network between the nodes."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#a-node-that-takes-no-part

      - alert: KvraftDivergence
        expr: max by (job) (kvraft_state_hash_mismatch) == 1
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.job }} hold different data."
          description: "`kvraft hash` has found this. Stop writing, and keep the data directories: it is a bug."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md

      # Asks only voters with a majority: one that is cut off would name all others. No majority needs a learner, so
      # here and below they are left to KvraftLearnerStays.
      - alert: KvraftPeerDown
        expr: >-
          min by (job, peer) ((kvraft_peer_connected unless kvraft_peer_is_learner == 1)
          and on (job, instance) (kvraft_quorum_reachable == 1 unless kvraft_is_learner == 1)) == 0
          or max by (job, peer) ((kvraft_peer_contact_age_seconds unless kvraft_peer_is_learner == 1)
          and on (job, instance) (kvraft_quorum_reachable == 1 unless kvraft_is_learner == 1)) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} hangs or is cut off from another node: of three or four voters, no other may fail now."
          description: "Start it, or replace its disk. If it runs, `kvraft status` says what keeps it from the others."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/operations.md#something-is-wrong

      - alert: KvraftUnseen
        expr: >-
          count by (job, name)
          (label_replace(kvraft_peer_connected unless kvraft_peer_is_learner == 1, "name", "$1", "peer", "(.+)"))
          unless on (job, name) kvraft_node_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} has no metrics: nobody watches its disk and its certificates."
          description: "Others may reach it. Start it, give it `http_listen`, or add it to the targets."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#metrics

      - alert: KvraftWarning
        expr: kvraft_warnings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} warns of something: `kvraft status` says of what."
          description: "Do what `kvraft status` says."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#a-node-that-takes-no-part

      - alert: KvraftPeerSlow
        expr: >-
          max by (job, peer) (kvraft_peer_contact_age_seconds
          and on (job, instance, peer) kvraft_peer_connected == 1 unless kvraft_peer_is_learner == 1) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} answers the leader after {{ $value | humanizeDuration }}."
          description: "Check its network and its processor."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#slow-requests

      - alert: KvraftLeaderChanges  # most nodes must have seen it: one with a bad link loses its leader alone
        expr: quantile by (job) (0.5, increase(kvraft_leader_changes_total[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} keeps changing."
          description: "Writes wait each time. Look for slow disks, full processors and lost packets; logs have reasons."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#slow-requests

      - alert: KvraftLosesLeader
        expr: >-
          increase(kvraft_leader_changes_total[15m]) >= 4
          unless on (job) quantile by (job) (0.5, increase(kvraft_leader_changes_total[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses its leader again and again, and the others do not."
          description: "Check its network and its processor."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#slow-requests

      - alert: KvraftRejoining
        expr: kvraft_rejoining == 1 unless kvraft_is_learner == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has an empty disk, and is still not brought up to date."
          description: "`kvraft status` says what it waits for."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#a-node-that-takes-no-part

      - alert: KvraftLearnerStays  # asks nodes with a majority, as the learner may never have run
        expr: max by (job) (kvraft_learners and kvraft_quorum_reachable == 1) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A node that was added to {{ $labels.job }} still has no vote."
          description: "`kvraft member list` says what it waits for. If it will not come, `kvraft member remove` it."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#learners-and-voters

      - alert: KvraftEvenVoters  # as it is for a while in every change of members
        expr: max by (job) (kvraft_voters % 2 == 0 and kvraft_quorum_reachable == 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has an even number of voters, and survives no more failures than with one less."
          description: "Finish the change: add a member, or remove one."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#learners-and-voters

      - alert: KvraftVersionsDiffer
        expr: count by (job) (count by (job, version) (kvraft_node_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Nodes of {{ $labels.job }} run different versions."
          description: "Finish the upgrade on the other nodes."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/operations.md#upgrade

      - alert: KvraftRefusals
        expr: >-
          sum by (job) (rate(kvraft_requests_total{reason=~"NO_QUORUM|OVERLOAD|UNKNOWN_RESULT"}[5m]))
          / sum by (job) (rate(kvraft_requests_total[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail."
          description: "The cause is load or a lost majority: see whether other alerts tell of one."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#overload

      - alert: KvraftRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, method, le)
          (rate(kvraft_request_seconds_bucket{method=~"KVService/.+"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in 100 {{ $labels.method }} takes {{ $value | humanizeDuration }} or more."
          description: "See where the time goes: the log and /v1/slow tell it of slow requests."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#slow-requests

      - alert: KvraftCommitSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(kvraft_commit_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in 100 log entries takes {{ $value | humanizeDuration }} or more."
          description: "See where the time goes: the log and /v1/slow tell it of slow requests."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#slow-requests

      - alert: KvraftApplyBehind
        expr: kvraft_commit_index - kvraft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} log entries still to apply."
          description: "Check its processor. After a restart, wait."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#slow-requests

      - alert: KvraftFsyncSlow
        expr: histogram_quantile(0.99, rate(kvraft_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to write."
          description: "Clients wait for it. Move other programs off the disk, or the node to a better one."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/nodes.md#memory-and-disk

      - alert: KvraftFsyncVerySlow
        expr: histogram_quantile(0.99, rate(kvraft_fsync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to write."
          description: "Clients wait for it. Move other programs off the disk, or the node to a better one."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/nodes.md#memory-and-disk

      - alert: KvraftDiskDamaged
        expr: increase(kvraft_damaged_files_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file."
          description: "It replaces the file by itself, and its log names it. Check the disk: it may be failing."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#damaged-files

      - alert: KvraftLoopSaturated
        expr: kvraft_loop_busy_ratio > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is busy for {{ $value | humanizePercentage }} of the time."
          description: "Use fewer callers, or put several operations into one transaction."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#overload

      - alert: KvraftSpaceLow
        expr: max by (job) (kvraft_state_bytes / kvraft_state_limit_bytes) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is {{ $value | humanizePercentage }} full."
          description: "Delete something. Once it is full, only deletes are accepted."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#space

      - alert: KvraftSpaceRunsOut  # an import is a slope for an hour, but for 15 minutes it is over
        expr: >-
          max by (job) (predict_linear(kvraft_state_bytes[1h], 4 * 3600) / kvraft_state_limit_bytes
          and predict_linear(kvraft_state_bytes[15m], 4 * 3600) > kvraft_state_limit_bytes) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} will be full within four hours."
          description: "Delete something. Once it is full, only deletes are accepted."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#space

      - alert: KvraftMemoryLow
        expr: >-
          max by (job) (kvraft_memory_needed_bytes / (kvraft_memory_limit_bytes > 0) unless kvraft_is_learner == 1) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} needs {{ $value | humanizePercentage }} of its memory."
          description: "Give the smallest node more memory, or delete something. At 100 %, only deletes are accepted."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/nodes.md#memory-and-disk

      - alert: KvraftDiskLow
        expr: kvraft_disk_free_bytes < 1024 * 1024 * 1024
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left."
          description: "Free some space. Below 256 MiB the leader accepts only deletes."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#space

      - alert: KvraftLeasesNearLimit
        expr: max by (job) (kvraft_leases / kvraft_leases_limit) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has {{ $value | humanizePercentage }} of the leases it allows."
          description: "Beyond the limit, new ones are refused. Look for clients that open too many, or raise it."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/nodes.md#limits

      - alert: KvraftSessionsNearLimit
        expr: max by (job) (kvraft_sessions / kvraft_sessions_limit) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has {{ $value | humanizePercentage }} of the sessions it allows."
          description: "Beyond the limit, new ones are refused. Look for clients that open too many, or raise it."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/nodes.md#limits

      - alert: KvraftStoredOutcomesNearLimit
        expr: max by (job) (kvraft_stored_outcomes_bytes / kvraft_stored_outcomes_limit_bytes) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} will soon refuse requests with an idempotency key or a session."
          description: "Their results are kept for ten minutes. Put several writes into one transaction, or raise the limit."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/recovery.md#space

      - alert: KvraftLockStuck
        expr: max by (job) (kvraft_locks_too_long) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} locks of {{ $labels.job }} are held for longer than intended."
          description: "`kvraft locks` names the holders; revoking the lease of one frees its locks."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/monitoring.md#locks-and-contention

      - alert: KvraftStranger
        expr: increase(kvraft_malformed_frames_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Something that is no node talks to the peer port of {{ $labels.instance }}."
          description: "See the log of the node, and restrict the port by a firewall or certificates."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/tls.md

      - alert: KvraftCertificateEnds
        expr: kvraft_certificate_expires_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: &certificate >-
            {{ $labels.instance }}: the {{ $labels.use }} certificate
            {{ if lt $value 0.0 }}has ended{{ else }}ends in {{ $value | humanizeDuration }}{{ end }}.
          description: "Replace the files; a node reads them without a restart."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/tls.md#renewing

      - alert: KvraftCertificateEndsSoon
        expr: kvraft_certificate_expires_timestamp_seconds - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: *certificate
          description: "Replace the files; a node reads them without a restart."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/tls.md#renewing

  - name: kvraft-backups
    interval: 5m  # it looks far back: nodes forget their backups when they start again
    rules:
      - alert: KvraftNoBackup
        expr: >-
          time() - max by (job) (max_over_time(kvraft_last_backup_timestamp_seconds[14d]) > 0)
          > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          description: "See why the job fails, and save one."
          runbook_url: https://github.com/kvraft/kvraft/blob/main/docs/operations.md#back-up
