# SPDX-License-Identifier: Apache-2.0
# Prometheus alert rules. Each target needs the label hastate_cluster: see docs/monitoring.md.
groups:
  - name: hastate
    rules:
      # With service discovery, a dead node's target disappears, so this looks back.
      - alert: HastateClusterDown
        expr: |
          count by (hastate_cluster) (last_over_time(up{hastate_cluster!=""}[6h]))
          unless count by (hastate_cluster) (up == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.hastate_cluster }} can be scraped."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#quorum
      # Followers are ready only with a leader, so a leader that cannot be scraped does not fire this.
      - alert: HastateNoLeader
        expr: max by (hastate_cluster) (hastate_raft_leader + hastate_ready) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.hastate_cluster }} has no Raft leader."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#quorum
      # A drained host may be off. The last clause is true if no other member is down.
      - alert: HastateNoFailureTolerance
        expr: |
          max by (hastate_cluster) (hastate_failure_tolerance) == 0
          and max by (hastate_cluster) (hastate_voters) > 2
          and max by (hastate_cluster) (hastate_raft_leader) == 1
          unless (
            max by (hastate_cluster) (max_over_time(hastate_node_drained[1m]))
            unless on (hastate_cluster) (
              max by (hastate_cluster, peer) (hastate_peer_reachable) == 0
              unless on (hastate_cluster, peer) label_replace(max_over_time(hastate_node_drained[1m]), "peer", "$1", "node_id", "(.*)")
            )
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.hastate_cluster }} loses quorum if one more voter fails."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#quorum
      # The maximum ignores an isolated node, which reaches no peer.
      - alert: HastateMemberDown
        expr: |
          max by (hastate_cluster, peer) (hastate_peer_reachable) == 0
          unless on (hastate_cluster, peer) label_replace(max_over_time(hastate_node_drained[1m]), "peer", "$1", "node_id", "(.*)")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No node of {{ $labels.hastate_cluster }} can reach member {{ $labels.peer }}."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#nodes
      - alert: HastateScrapeFailing
        expr: |
          up{hastate_cluster!=""} == 0
          and on (hastate_cluster) up == 1
          unless on (hastate_cluster, instance) (
            label_replace(up{hastate_cluster!=""}, "host", "$1", "instance", `\[?(.*?)\]?:\d+`)
            and on (hastate_cluster, host) max_over_time(hastate_node_drained[1m])
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.hastate_cluster }} cannot be scraped."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#nodes
      - alert: HastateNodeNotReady
        expr: |
          hastate_ready == 0
          and on (hastate_cluster) hastate_raft_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.hastate_cluster }} has no leader or is catching up."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#nodes
      # Here and below, a range bridges the gap in leader-only series during an election.
      - alert: HastateMemberLagging
        expr: |
          min by (hastate_cluster, peer) (min_over_time(hastate_peer_lag_seconds[1m])) > 30
          and max by (hastate_cluster, peer) (hastate_peer_reachable) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} of {{ $labels.hastate_cluster }} is more than 30 s behind."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#nodes
      # hastate_group_vacant alone stays 0 when quorum is lost, and hastate_primary alone misses a primary that cannot be scraped.
      # Here and in the next rule, "and" drops a dead node, whose last rate would count for 3 minutes.
      - alert: HastateNoPrimary
        expr: |
          (
            min by (hastate_cluster, group) (irate(hastate_group_no_primary_seconds_total[3m]) and hastate_group_no_primary_seconds_total) > 0.5
            or min by (hastate_cluster, group) (hastate_group_vacant) == 1 and max by (hastate_cluster, group) (hastate_primary) == 0
          )
          unless max by (hastate_cluster, group) (hastate_primary) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} in {{ $labels.hastate_cluster }} has no primary."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#groups
      - alert: HastatePrimaryFailing
        expr: |
          max by (hastate_cluster, group) (
            irate(hastate_group_downtime_seconds_total[3m]) - irate(hastate_group_no_primary_seconds_total[3m])
            and hastate_group_downtime_seconds_total
          ) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The primary of group {{ $labels.group }} in {{ $labels.hastate_cluster }} does not serve clients."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#groups
      - alert: HastateNoStandby
        expr: |
          max by (hastate_cluster, group) (max_over_time(hastate_group_eligible_standbys[1m])) == 0
          unless on (hastate_cluster, group) max_over_time(hastate_node_drained[1m])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No standby of group {{ $labels.group }} in {{ $labels.hastate_cluster }} could take over."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#groups
      - alert: HastateFailoverPaused
        expr: max by (hastate_cluster, group) (hastate_group_paused) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Automatic failover of group {{ $labels.group }} in {{ $labels.hastate_cluster }} is paused or held."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#groups
      # Every node counts every failover.
      - alert: HastateFrequentFailovers
        expr: |
          max by (hastate_cluster, group) (
            sum without (cause) (increase(hastate_group_failover_seconds_count{cause!~"switchover|forced|drill"}[1h]))
          ) > 2.5
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} in {{ $labels.hastate_cluster }} lost its primary three or more times in an hour."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#groups
      # A sleeping or cold standby is "warm".
      - alert: HastateInstanceDown
        expr: max without (state, cause) (hastate_instance_state{state!~"ready|warm"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The model server of group {{ $labels.group }} at {{ $labels.instance }} in {{ $labels.hastate_cluster }} is not ready."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#model-servers
      # The range bridges the attempts to start the server, which come every 30 s while its group has no primary.
      - alert: HastateCrashLoop
        expr: max_over_time(hastate_child_failed[5m]) == 1 unless hastate_instance_ready == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The model server of group {{ $labels.group }} at {{ $labels.instance }} in {{ $labels.hastate_cluster }} is in a crash loop."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#model-servers
      - alert: HastateGateErrors
        expr: |
          sum by (hastate_cluster, group) (rate(hastate_gate_requests_total{code=~"5.."}[5m]))
          / sum by (hastate_cluster, group) (rate(hastate_gate_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 5% of the requests to group {{ $labels.group }} in {{ $labels.hastate_cluster }} fail."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#model-servers
      # Healthy clients also reach their limits and cancel requests.
      - alert: HastateRequestsNotServed
        expr: |
          sum by (hastate_cluster, group, key) (
            increase(hastate_gate_outcomes_total{outcome=~"refused|abandoned", reason!~"key|limit|canceled", group!=""}[5m])
          ) >= 10
          > sum by (hastate_cluster, group, key) (increase(hastate_gate_outcomes_total{reason!="key"}[5m])) / 2
          or
          sum by (hastate_cluster, key) (increase(hastate_gate_outcomes_total{reason="not_found", group=""}[5m])) >= 10
          > sum by (hastate_cluster, key) (increase(hastate_gate_outcomes_total{reason!="key"}[5m])) / 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Most requests with key '{{ $labels.key }}' for group '{{ $labels.group }}' in {{ $labels.hastate_cluster }} are refused or time out."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#clients
      - alert: HastateOnlyInvalidKeys
        expr: |
          sum by (hastate_cluster) (increase(hastate_gate_outcomes_total{reason="key"}[5m])) >= 10
          unless sum by (hastate_cluster) (increase(hastate_gate_outcomes_total{outcome="served"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.hastate_cluster }} serves no request, and refuses clients for their API key."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#clients
      # A few writes are slow on any busy host, and a fleet writes so little that they would be its p99.
      - alert: HastateSlowDisk
        expr: |
          histogram_quantile(0.9, rate(hastate_log_fsync_seconds_bucket[5m])) > 0.1
          or increase(hastate_log_slow_writes_total[10m]) > 2.5
          or hastate_log_stalled_seconds > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Raft log writes are slow at {{ $labels.instance }} in {{ $labels.hastate_cluster }}."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#hosts
      - alert: HastateStateDiverged
        expr: hastate_state_diverged == 1
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.instance }} has diverged from that of {{ $labels.hastate_cluster }}."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#hosts
      - alert: HastateProcessPaused
        expr: increase(hastate_standstills_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.hastate_cluster }} was suspended or starved of CPU."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#hosts
      - alert: HastateCertificateExpiring
        expr: hastate_certificate_expiring == 1 or hastate_certificate_expires_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} at {{ $labels.instance }} in {{ $labels.hastate_cluster }}, or its CA, expires within 30 days."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#hosts
      - alert: HastateClientCertificateExpiring
        expr: max by (hastate_cluster, name, role) (hastate_client_certificate_expiring) == 1
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.name }} of a client of {{ $labels.hastate_cluster }} expires within 30 days, or has expired."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#hosts
      # The limit suits hourly backups.
      - alert: HastateBackupStale
        expr: min by (hastate_cluster) (min_over_time(hastate_backup_age_seconds[1m])) > 2 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The newest good backup of {{ $labels.hastate_cluster }} is more than two hours old."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#backups
      - alert: HastateBackupsNotScheduled
        expr: |
          max by (hastate_cluster) (hastate_backup_configured) == 1
          and max by (hastate_cluster) (hastate_raft_leader == 1 and hastate_backup_configured == 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.hastate_cluster }} lacks the backup settings that other nodes have."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#backups
      - alert: HastateStatusProblem
        expr: min by (hastate_cluster) (min_over_time(hastate_status_problems[1m])) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "hactl status reports a problem in {{ $labels.hastate_cluster }}."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#other-alerts
      - alert: HastateClusterLabelMissing
        expr: count by (job) (hastate_ready{hastate_cluster=""})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The targets of job {{ $labels.job }} lack the label hastate_cluster."
          runbook_url: https://github.com/hastate/hastate/blob/main/docs/monitoring.md#other-alerts
