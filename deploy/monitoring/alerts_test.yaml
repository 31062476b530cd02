# SPDX-License-Identifier: Apache-2.0
# Run with: promtool test rules alerts_test.yaml
# Each check lists all alerts that fire. Cluster b is healthy and must not hide a fault of cluster a.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: all nodes are down, or their targets are gone
    interval: 30s
    input_series:
      - {series: 'up{hastate_cluster="a", instance="a1"}', values: 1 1 0x20}
      - {series: 'up{hastate_cluster="a", instance="a2"}', values: 1 1 0x20}
      - {series: 'up{hastate_cluster="b", instance="b1"}', values: 1x22}
      - {series: 'up{hastate_cluster="gone", instance="c1"}', values: 1 1 stale}
      - {series: 'up{instance="other"}', values: 0x22}
    promql_expr_test:
      - expr: &firing count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateClusterDown", hastate_cluster="a"}', value: 1}
          - {labels: '{alertname="HastateClusterDown", hastate_cluster="gone"}', value: 1}
  - name: a leader that cannot be scraped is still the leader and primary
    interval: 30s
    input_series:
      - {series: 'up{hastate_cluster="a", instance="a1"}', values: 0x20}
      - {series: 'up{hastate_cluster="a", instance="a2"}', values: 1x20}
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="a2"}', values: 0x20}
      - {series: 'hastate_ready{hastate_cluster="a", instance="a2"}', values: 1x20}
      - {series: 'hastate_primary{hastate_cluster="a", instance="a2", group="g"}', values: 0x20}
      - {series: 'hastate_group_vacant{hastate_cluster="a", instance="a2", group="g"}', values: 0x20}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a2", group="g"}', values: 3x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateScrapeFailing", hastate_cluster="a", instance="a1"}', value: 1}
  - name: a drained host is off; in cluster a, another host is down too
    interval: 30s
    input_series:
      - {series: 'up{hastate_cluster="a", instance="10.0.0.1:7101"}', values: 1x20}
      - {series: 'up{hastate_cluster="a", instance="10.0.0.2:7101"}', values: 0x20}
      - {series: 'up{hastate_cluster="a", instance="10.0.0.3:7101"}', values: 0x20}
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="10.0.0.1:7101"}', values: 1x20}
      - {series: 'hastate_voters{hastate_cluster="a", instance="10.0.0.1:7101"}', values: 5x20}
      - {series: 'hastate_failure_tolerance{hastate_cluster="a", instance="10.0.0.1:7101"}', values: 0x20}
      - {series: 'hastate_node_drained{hastate_cluster="a", instance="10.0.0.1:7101", node_id="n2", host="10.0.0.2", group="g"}', values: 1x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="a", instance="10.0.0.1:7101", peer="n2"}', values: 0x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="a", instance="10.0.0.1:7101", peer="n3"}', values: 0x20}
      - {series: 'hastate_group_eligible_standbys{hastate_cluster="a", instance="10.0.0.1:7101", group="g"}', values: 0x20}
      - {series: 'up{hastate_cluster="b", instance="10.0.0.1:7101"}', values: 1x20}
      - {series: 'up{hastate_cluster="b", instance="10.0.0.2:7101"}', values: 0x20}
      - {series: 'up{hastate_cluster="b", instance="[fd00::2]:7102"}', values: 0x20}
      - {series: 'hastate_raft_leader{hastate_cluster="b", instance="10.0.0.1:7101"}', values: 1x20}
      - {series: 'hastate_voters{hastate_cluster="b", instance="10.0.0.1:7101"}', values: 3x20}
      - {series: 'hastate_failure_tolerance{hastate_cluster="b", instance="10.0.0.1:7101"}', values: 0x20}
      - {series: 'hastate_node_drained{hastate_cluster="b", instance="10.0.0.1:7101", node_id="n2", host="10.0.0.2", group="g"}', values: 1x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="b", instance="10.0.0.1:7101", peer="n2"}', values: 0x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="b", instance="10.0.0.1:7101", peer="n3"}', values: 1x20}
      - {series: 'hastate_group_eligible_standbys{hastate_cluster="b", instance="10.0.0.1:7101", group="g"}', values: 0x20}
      - {series: 'hastate_node_drained{hastate_cluster="b", instance="10.0.0.1:7101", node_id="n4", host="fd00::2"}', values: 1x20}
      - {series: 'hastate_group_eligible_standbys{hastate_cluster="a", instance="10.0.0.1:7101", group="other"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateNoFailureTolerance", hastate_cluster="a"}', value: 1}
          - {labels: '{alertname="HastateMemberDown", hastate_cluster="a", peer="n3"}', value: 1}
          - {labels: '{alertname="HastateScrapeFailing", hastate_cluster="a", instance="10.0.0.3:7101"}', value: 1}
          - {labels: '{alertname="HastateNoStandby", hastate_cluster="a", group="other"}', value: 1}
  - name: quorum is lost
    interval: 30s
    input_series:
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="a1"}', values: 0x20}
      - {series: 'hastate_ready{hastate_cluster="a", instance="a1"}', values: 0x20}
      - {series: 'hastate_voters{hastate_cluster="a", instance="a1"}', values: 3x20}
      - {series: 'hastate_failure_tolerance{hastate_cluster="a", instance="a1"}', values: 0x20}
      - {series: 'hastate_group_vacant{hastate_cluster="a", instance="a1", group="g"}', values: 0x20}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a1", group="g"}', values: 0+30x20}
      - {series: 'hastate_raft_leader{hastate_cluster="b", instance="b1"}', values: 1x20}
      - {series: 'hastate_ready{hastate_cluster="b", instance="b1"}', values: 1x20}
      - {series: 'hastate_primary{hastate_cluster="b", instance="b1", group="g"}', values: 1x20}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="b", instance="b1", group="g"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateNoLeader", hastate_cluster="a"}', value: 1}
          - {labels: '{alertname="HastateNoPrimary", hastate_cluster="a", group="g"}', value: 1}
  - name: the last samples of a dead node neither hide an outage nor prolong one
    interval: 30s
    input_series:
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a1", group="g"}', values: 0 0 stale}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a2", group="g"}', values: 0 0+30x10}
      - {series: 'hastate_group_downtime_seconds_total{hastate_cluster="b", instance="b1", group="g"}', values: 0 30 stale}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="b", instance="b1", group="g"}', values: 0 0 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="HastateNoPrimary", hastate_cluster="a", group="g"}', value: 1}
  - name: a group never gets its first primary; one without instances needs none
    interval: 30s
    input_series:
      - {series: 'hastate_group_vacant{hastate_cluster="a", instance="a1", group="g"}', values: 1x10}
      - {series: 'hastate_primary{hastate_cluster="a", instance="a1", group="g"}', values: 0x10}
      - {series: 'hastate_group_vacant{hastate_cluster="a", instance="a1", group="unused"}', values: 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="HastateNoPrimary", hastate_cluster="a", group="g"}', value: 1}
  - name: a primary keeps its lease but fails requests; b2 is only isolated
    interval: 30s
    input_series:
      - {series: 'hastate_group_downtime_seconds_total{hastate_cluster="a", instance="a1", group="g"}', values: 0+30x10}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a1", group="g"}', values: 0x10}
      - {series: 'hastate_group_downtime_seconds_total{hastate_cluster="b", instance="b1", group="g"}', values: 0x10}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="b", instance="b1", group="g"}', values: 0x10}
      - {series: 'hastate_group_downtime_seconds_total{hastate_cluster="b", instance="b2", group="g"}', values: 0+30x10}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="b", instance="b2", group="g"}', values: 0+30x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HastatePrimaryFailing", hastate_cluster="a", group="g"}', value: 1}
  - name: n3 is isolated
    interval: 30s
    input_series:
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="a1"}', values: 1x20}
      - {series: 'hastate_ready{hastate_cluster="a", instance="a1"}', values: 1x20}
      - {series: 'hastate_voters{hastate_cluster="a", instance="a1"}', values: 3x20}
      - {series: 'hastate_failure_tolerance{hastate_cluster="a", instance="a1"}', values: 0x20}
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="a3"}', values: 0x20}
      - {series: 'hastate_ready{hastate_cluster="a", instance="a3"}', values: 0x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="a", instance="a1", peer="n3"}', values: 0x20}
      - {series: 'hastate_peer_lag_seconds{hastate_cluster="a", instance="a1", peer="n3"}', values: 0+30x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="a", instance="a1", peer="n2"}', values: 1x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="a", instance="a3", peer="n2"}', values: 0x20}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a1", group="g"}', values: 0x20}
      - {series: 'hastate_group_no_primary_seconds_total{hastate_cluster="a", instance="a3", group="g"}', values: 0+30x20}
      - {series: 'hastate_peer_reachable{hastate_cluster="b", instance="b1", peer="n3"}', values: 1x20}
      - {series: 'hastate_failure_tolerance{hastate_cluster="b", instance="b1"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="HastateMemberDown", hastate_cluster="a", peer="n3"}', value: 1}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateMemberDown", hastate_cluster="a", peer="n3"}', value: 1}
          - {labels: '{alertname="HastateNoFailureTolerance", hastate_cluster="a"}', value: 1}
          - {labels: '{alertname="HastateNodeNotReady", hastate_cluster="a", instance="a3"}', value: 1}
  - name: a single node has no tolerance to lose
    interval: 30s
    input_series:
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="a1"}', values: 1x20}
      - {series: 'hastate_voters{hastate_cluster="a", instance="a1"}', values: 1x20}
      - {series: 'hastate_failure_tolerance{hastate_cluster="a", instance="a1"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
  - name: alerts keep firing while the leader changes, and resolve at once
    interval: 30s
    input_series:
      - {series: 'hastate_group_eligible_standbys{hastate_cluster="a", instance="a1", group="g"}', values: 0x69 stale}
      - {series: 'hastate_group_eligible_standbys{hastate_cluster="a", instance="a2", group="g"}', values: _x71 0x8 2x5}
      - {series: 'hastate_group_eligible_standbys{hastate_cluster="b", instance="b1", group="g"}', values: 2x85}
      - {series: 'hastate_peer_lag_seconds{hastate_cluster="a", instance="a1", peer="n3"}', values: 60x69 stale}
      - {series: 'hastate_peer_lag_seconds{hastate_cluster="a", instance="a2", peer="n3"}', values: _x71 60x8 1x5}
      - {series: 'hastate_peer_lag_seconds{hastate_cluster="b", instance="b1", peer="n3"}', values: 1x85}
      - {series: 'hastate_backup_age_seconds{hastate_cluster="a", instance="a1"}', values: 9000x69 stale}
      - {series: 'hastate_backup_age_seconds{hastate_cluster="a", instance="a2"}', values: _x71 9000x8 60x5}
      - {series: 'hastate_backup_age_seconds{hastate_cluster="b", instance="b1"}', values: 60x85}
      - {series: 'hastate_status_problems{hastate_cluster="a", instance="a1"}', values: 1x69 stale}
      - {series: 'hastate_status_problems{hastate_cluster="a", instance="a2"}', values: _x71 1x8 0x5}
      - {series: 'hastate_status_problems{hastate_cluster="b", instance="b1"}', values: 0x85}
      - {series: 'hastate_peer_reachable{hastate_cluster="a", instance="a2", peer="n3"}', values: 1x85}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="HastateNoStandby", hastate_cluster="a", group="g"}', value: 1}
          - {labels: '{alertname="HastateMemberLagging", hastate_cluster="a", peer="n3"}', value: 1}
          - {labels: '{alertname="HastateBackupStale", hastate_cluster="a"}', value: 1}
          - {labels: '{alertname="HastateStatusProblem", hastate_cluster="a"}', value: 1}
      - expr: *firing
        eval_time: 36m
        exp_samples:
          - {labels: '{alertname="HastateNoStandby", hastate_cluster="a", group="g"}', value: 1}
          - {labels: '{alertname="HastateMemberLagging", hastate_cluster="a", peer="n3"}', value: 1}
          - {labels: '{alertname="HastateBackupStale", hastate_cluster="a"}', value: 1}
          - {labels: '{alertname="HastateStatusProblem", hastate_cluster="a"}', value: 1}
      - expr: *firing
        eval_time: 40m
        exp_samples: []
  - name: failovers count once, and switchovers and drills not at all
    interval: 30s
    input_series:
      - {series: 'hastate_group_failover_seconds_count{hastate_cluster="a", instance="a1", cause="lease_expired", group="g"}', values: 0x40 1x20 2x60}
      - {series: 'hastate_group_failover_seconds_count{hastate_cluster="a", instance="a2", cause="lease_expired", group="g"}', values: 0x40 1x20 2x60}
      - {series: 'hastate_group_failover_seconds_count{hastate_cluster="a", instance="a1", cause="instance_failed", group="g"}', values: 0x100 1x20}
      - {series: 'hastate_group_failover_seconds_count{hastate_cluster="a", instance="a1", cause="switchover", group="g"}', values: 0+1x120}
      - {series: 'hastate_group_failover_seconds_count{hastate_cluster="a", instance="a1", cause="drill", group="g"}', values: 0+1x120}
    promql_expr_test:
      - expr: *firing
        eval_time: 45m
        exp_samples: []
      - expr: *firing
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="HastateFrequentFailovers", hastate_cluster="a", group="g"}', value: 1}
  - name: model servers
    interval: 30s
    input_series:
      - {series: 'hastate_group_paused{hastate_cluster="a", instance="a1", group="g"}', values: 1x40}
      - {series: 'hastate_instance_state{hastate_cluster="a", instance="a1", state="down", cause="exit", group="g"}', values: 1x20 stale}
      - {series: 'hastate_instance_state{hastate_cluster="a", instance="a1", state="loading", cause="probe", group="g"}', values: _x21 1x20}
      - {series: 'hastate_instance_state{hastate_cluster="a", instance="a2", state="warm", group="g"}', values: 1x40}
      - {series: 'hastate_instance_state{hastate_cluster="a", instance="a3", state="ready", group="g"}', values: 1x40}
      - {series: 'hastate_child_failed{hastate_cluster="a", instance="a1", group="g"}', values: 1x40}
      - {series: 'hastate_gate_requests_total{hastate_cluster="a", instance="a1", code="200", group="g"}', values: 0+90x40}
      - {series: 'hastate_gate_requests_total{hastate_cluster="a", instance="a2", code="503", group="g"}', values: 0+10x40}
      - {series: 'hastate_gate_requests_total{hastate_cluster="b", instance="b1", code="200", group="g"}', values: 0+9000x40}
      - {series: 'hastate_gate_requests_total{hastate_cluster="b", instance="b1", code="503", group="g"}', values: 0+10x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HastateFailoverPaused", hastate_cluster="a", group="g"}', value: 1}
          - {labels: '{alertname="HastateInstanceDown", hastate_cluster="a", group="g", instance="a1"}', value: 1}
          - {labels: '{alertname="HastateCrashLoop", hastate_cluster="a", group="g", instance="a1"}', value: 1}
          - {labels: '{alertname="HastateGateErrors", hastate_cluster="a", group="g"}', value: 1}
  - name: clients
    interval: 30s
    input_series:
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="a", group="g", key="app", outcome="served", reason=""}', values: 0+4x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="a", group="g", key="app", outcome="abandoned", reason="timeout"}', values: 0+6x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="a", group="", key="typo", outcome="refused", reason="not_found"}', values: 0+6x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="b", group="g", key="app", outcome="served", reason=""}', values: 0+9x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="b", group="g", key="app", outcome="refused", reason="invalid"}', values: 0+5x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="b", group="", key="app", outcome="refused", reason="not_found"}', values: 0+5x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="b", group="g", key="app", outcome="refused", reason="limit"}', values: 0+90x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="b", group="g", key="editor", outcome="abandoned", reason="canceled"}', values: 0+90x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="b", group="g", key="", outcome="refused", reason="key"}', values: 0+900x40}
      - {series: 'hastate_gate_outcomes_total{hastate_cluster="c", group="g", key="", outcome="refused", reason="key"}', values: 0+5x40}
    promql_expr_test:
      - expr: count by (alertname, hastate_cluster, key) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HastateRequestsNotServed", hastate_cluster="a", key="app"}', value: 1}
          - {labels: '{alertname="HastateRequestsNotServed", hastate_cluster="a", key="typo"}', value: 1}
          - {labels: '{alertname="HastateOnlyInvalidKeys", hastate_cluster="c"}', value: 1}
  - name: a crash loop with frequent attempts to start; the server of cluster b has recovered
    interval: 30s
    input_series:
      - {series: 'hastate_child_failed{hastate_cluster="a", instance="a1", group="g"}', values: 1 0 1 0 0 1 0}
      - {series: 'hastate_instance_ready{hastate_cluster="a", instance="a1", group="g"}', values: 0x6}
      - {series: 'hastate_child_failed{hastate_cluster="b", instance="b1", group="g"}', values: 1x4 0 0}
      - {series: 'hastate_instance_ready{hastate_cluster="b", instance="b1", group="g"}', values: 0x5 1}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HastateCrashLoop", hastate_cluster="a", group="g", instance="a1"}', value: 1}
  - name: hosts
    interval: 30s
    input_series:
      - {series: 'hastate_log_fsync_seconds_bucket{hastate_cluster="a", instance="a1", le="0.1"}', values: 0+85x20}
      - {series: 'hastate_log_fsync_seconds_bucket{hastate_cluster="a", instance="a1", le="1"}', values: 0+100x20}
      - {series: 'hastate_log_fsync_seconds_bucket{hastate_cluster="a", instance="a1", le="+Inf"}', values: 0+100x20}
      - {series: 'hastate_log_slow_writes_total{hastate_cluster="a", instance="a2"}', values: 0x4 1 2 3x14}
      - {series: 'hastate_log_slow_writes_total{hastate_cluster="a", instance="a3"}', values: 4x20}
      - {series: 'hastate_log_stalled_seconds{hastate_cluster="a", instance="a4"}', values: 0+30x20}
      # b1 is only busy: 3% of its writes are slow, and one has stalled.
      - {series: 'hastate_log_fsync_seconds_bucket{hastate_cluster="b", instance="b1", le="0.1"}', values: 0+97x20}
      - {series: 'hastate_log_fsync_seconds_bucket{hastate_cluster="b", instance="b1", le="1"}', values: 0+100x20}
      - {series: 'hastate_log_fsync_seconds_bucket{hastate_cluster="b", instance="b1", le="+Inf"}', values: 0+100x20}
      - {series: 'hastate_log_slow_writes_total{hastate_cluster="b", instance="b1"}', values: 0x4 1x16}
      - {series: 'hastate_log_stalled_seconds{hastate_cluster="b", instance="b1"}', values: 0x4 2 0x15}
      - {series: 'hastate_standstills_total{hastate_cluster="a", instance="a1"}', values: 0x10 1x10}
      - {series: 'hastate_state_diverged{hastate_cluster="a", instance="a1"}', values: 0x20}
      - {series: 'hastate_state_diverged{hastate_cluster="a", instance="a2"}', values: 0x10 1x10}
      - {series: 'hastate_certificate_expires_seconds{hastate_cluster="a", instance="a1", file="soon"}', values: 500000x20}
      - {series: 'hastate_certificate_expires_seconds{hastate_cluster="a", instance="a1", file="later"}', values: 700000x20}
      - {series: 'hastate_certificate_expiring{hastate_cluster="a", instance="a1", file="soon"}', values: 1x20}
      - {series: 'hastate_certificate_expiring{hastate_cluster="a", instance="a1", file="later"}', values: 0x20}
      - {series: 'hastate_certificate_expiring{hastate_cluster="a", instance="a1", file="month"}', values: 1x20}
      - {series: 'hastate_client_certificate_expiring{hastate_cluster="a", instance="a1", name="gate", role="gate"}', values: 1x20}
      - {series: 'hastate_client_certificate_expiring{hastate_cluster="a", instance="a2", name="gate", role="gate"}', values: 0x20}
      - {series: 'hastate_client_certificate_expiring{hastate_cluster="a", instance="a1", name="notes", role="app"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateSlowDisk", hastate_cluster="a", instance="a1"}', value: 1}
          - {labels: '{alertname="HastateSlowDisk", hastate_cluster="a", instance="a2"}', value: 1}
          - {labels: '{alertname="HastateSlowDisk", hastate_cluster="a", instance="a4"}', value: 1}
          - {labels: '{alertname="HastateStateDiverged", hastate_cluster="a", instance="a2"}', value: 1}
          - {labels: '{alertname="HastateProcessPaused", hastate_cluster="a", instance="a1"}', value: 1}
          - {labels: '{alertname="HastateCertificateExpiring", hastate_cluster="a", instance="a1", file="soon"}', value: 1}
          - {labels: '{alertname="HastateCertificateExpiring", hastate_cluster="a", instance="a1", file="month"}', value: 1}
          - {labels: '{alertname="HastateClientCertificateExpiring", hastate_cluster="a", name="gate", role="gate"}', value: 1}
  - name: the leader lacks the backup settings; cluster b takes no backups
    interval: 30s
    input_series:
      - {series: 'hastate_raft_leader{hastate_cluster="a", instance="a1"}', values: 1x40}
      - {series: 'hastate_backup_configured{hastate_cluster="a", instance="a1"}', values: 0x40}
      - {series: 'hastate_backup_configured{hastate_cluster="a", instance="a2"}', values: 1x40}
      - {series: 'hastate_raft_leader{hastate_cluster="b", instance="b1"}', values: 1x40}
      - {series: 'hastate_backup_configured{hastate_cluster="b", instance="b1"}', values: 0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HastateBackupsNotScheduled", hastate_cluster="a"}', value: 1}
  - name: the cluster label is missing
    interval: 30s
    input_series:
      - {series: 'hastate_ready{instance="a1", job="j"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HastateClusterLabelMissing", job="j"}', value: 1}
