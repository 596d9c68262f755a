# Run with `promtool test rules alerts_test.yml`. Each case lists all alerts that fire at the given time.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster, with a finished job and a service scaled to zero
    interval: 1m
    input_series:
      - {series: 'up{job="swarmpy", instance="m1"}', values: 1x30}
      - {series: 'up{job="other", instance="x"}', values: 0x30}
      - {series: 'swarmpy_daemon_healthy{job="swarmpy", instance="m1"}', values: 1x30}
      - {series: 'swarmpy_raft_has_leader{job="swarmpy", instance="m1"}', values: 1x30}
      - {series: 'swarmpy_raft_voters{job="swarmpy", instance="m1"}', values: 1x30}
      - {series: 'swarmpy_raft_reachable_voters{job="swarmpy", instance="m1"}', values: 1x30}
      - {series: 'swarmpy_service_desired_replicas{job="swarmpy", service="once", mode="replicated-job"}', values: 1x30}
      - {series: 'swarmpy_service_running_replicas{job="swarmpy", service="once", mode="replicated-job"}', values: 0x30}
      - {series: 'swarmpy_service_desired_replicas{job="swarmpy", service="off", mode="replicated"}', values: 0x30}
      - {series: 'swarmpy_service_running_replicas{job="swarmpy", service="off", mode="replicated"}', values: 0x30}
      - {series: 'swarmpy_certificate_start_timestamp_seconds{job="swarmpy", instance="m1"}', values: 0x30}
      - {series: 'swarmpy_certificate_expiry_timestamp_seconds{job="swarmpy", instance="m1"}', values: 3600x30}
    promql_expr_test:
      - {expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 30m, exp_samples: []}

  - name: quorum is lost
    interval: 1m
    input_series:
      - {series: 'up{job="swarmpy", instance="m1"}', values: 1x10}
      - {series: 'up{job="swarmpy", instance="m2"}', values: 0x10}
      - {series: 'swarmpy_raft_has_leader{job="swarmpy", instance="m1"}', values: 0x10}
      - {series: 'swarmpy_daemon_healthy{job="swarmpy", instance="m1"}', values: 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SwarmpyDaemonDown"}', value: 1}
          - {labels: '{alertname="SwarmpyDaemonUnhealthy"}', value: 1}
          - {labels: '{alertname="SwarmpyNoLeader"}', value: 1}

  - name: a manager is locked
    interval: 1m
    input_series:
      - {series: 'swarmpy_daemon_healthy{job="swarmpy", instance="m2"}', values: 0x10}
      - {series: 'swarmpy_daemon_locked{job="swarmpy", instance="m2"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="SwarmpyManagerLocked"}', value: 1}]}

  - name: only workers are left
    interval: 1m
    input_series:
      - {series: 'up{job="swarmpy", instance="w1"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="SwarmpyNoLeader"}', value: 1}]}

  - name: one manager of three is unreachable, and in another cluster one of five
    interval: 1m
    input_series:
      - {series: 'swarmpy_raft_voters{job="swarmpy-3"}', values: 3x20}
      - {series: 'swarmpy_raft_reachable_voters{job="swarmpy-3"}', values: 2x20}
      - {series: 'swarmpy_raft_voters{job="swarmpy-5"}', values: 5x20}
      - {series: 'swarmpy_raft_reachable_voters{job="swarmpy-5"}', values: 4x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SwarmpyManagerUnreachable"}', value: 2}
          - {labels: '{alertname="SwarmpyQuorumAtRisk"}', value: 1}

  - name: Raft is unstable
    interval: 1m
    input_series:
      - {series: 'swarmpy_raft_leader_terms_total{job="swarmpy", instance="m1"}', values: 0+0.2x30}
      - {series: 'swarmpy_raft_leader_terms_total{job="swarmpy", instance="m2"}', values: 0+0.2x30}
      - {series: 'swarmpy_raft_commit_duration_seconds_bucket{job="swarmpy", le="0.5"}', values: 0+5x30}
      - {series: 'swarmpy_raft_commit_duration_seconds_bucket{job="swarmpy", le="1.0"}', values: 0+10x30}
      - {series: 'swarmpy_raft_commit_duration_seconds_bucket{job="swarmpy", le="+Inf"}', values: 0+10x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SwarmpyFrequentElections"}', value: 1}
          - {labels: '{alertname="SwarmpySlowCommits"}', value: 1}

  - name: a service lacks replicas while the leader changes
    interval: 1m
    input_series:
      - {series: 'swarmpy_service_desired_replicas{job="swarmpy", instance="m1", service="web"}', values: 3x9 stale}
      - {series: 'swarmpy_service_running_replicas{job="swarmpy", instance="m1", service="web"}', values: 2x9 stale}
      - {series: 'swarmpy_service_desired_replicas{job="swarmpy", instance="m2", service="web"}', values: _x10 3x9}
      - {series: 'swarmpy_service_running_replicas{job="swarmpy", instance="m2", service="web"}', values: _x10 2x9}
    alert_rule_test:
      - eval_time: 16m
        alertname: SwarmpyServiceDegraded
        exp_alerts:
          - exp_labels: {job: swarmpy, service: web, severity: warning}
            exp_annotations: {summary: "Service web lacks replicas: 1.", description: "Run `swarmpy explain web`."}

  - name: a service crashes, and another cannot be scheduled
    interval: 1m
    input_series:
      - {series: 'swarmpy_service_desired_replicas{job="swarmpy", service="web", mode="replicated"}', values: 2x20}
      - {series: 'swarmpy_service_running_replicas{job="swarmpy", service="web", mode="replicated"}', values: 0x20}
      - {series: 'swarmpy_service_task_restarts_total{job="swarmpy", service="web"}', values: 0+2x20}
      - {series: 'swarmpy_service_update_paused{job="swarmpy", service="web"}', values: 1x20}
      - {series: 'swarmpy_scheduler_pending_tasks{job="swarmpy"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SwarmpyServiceDown"}', value: 1}
          - {labels: '{alertname="SwarmpyServiceRestarting"}', value: 1}
          - {labels: '{alertname="SwarmpyUpdatePaused"}', value: 1}
          - {labels: '{alertname="SwarmpyTasksPending"}', value: 1}

  - name: a task waits for the node with its data
    interval: 1m
    input_series:
      - {series: 'swarmpy_service_tasks_waiting_for_volume{job="swarmpy", service="db"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="SwarmpyTaskWaitingForVolume"}', value: 1}

  - name: a node that is down explains the unreachable peers
    interval: 1m
    input_series:
      - {series: 'swarmpy_node_ready{job="swarmpy", node="w1"}', values: 0x10}
      - {series: 'swarmpy_node_problem{job="swarmpy", node="w2"}', values: 1x10}
      - {series: 'swarmpy_node_disk_pressure{job="swarmpy", node="w2"}', values: 2x10}
      - {series: 'swarmpy_nodes{job="swarmpy", state="down"}', values: 1x10}
      - {series: 'swarmpy_network_unreachable_peers{job="swarmpy", instance="w2"}', values: 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SwarmpyNodeNotReady"}', value: 1}
          - {labels: '{alertname="SwarmpyNodeCannotStartTasks"}', value: 1}
          - {labels: '{alertname="SwarmpyDiskFilling"}', value: 1}

  - name: network faults and expiring certificates
    interval: 1m
    input_series:
      - {series: 'swarmpy_nodes{job="swarmpy", state="down"}', values: 0x30}
      - {series: 'swarmpy_network_unreachable_peers{job="swarmpy", instance="w2"}', values: 1x30}
      - {series: 'swarmpy_network_drift_repairs_total{job="swarmpy", instance="w2"}', values: 0+1x30}
      - {series: 'swarmpy_certificate_start_timestamp_seconds{job="swarmpy", instance="w2"}', values: 0x30}
      - {series: 'swarmpy_certificate_expiry_timestamp_seconds{job="swarmpy", instance="w2"}', values: 1600x30}
      - {series: 'swarmpy_ca_expiry_timestamp_seconds{job="swarmpy"}', values: 86400x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SwarmpyOverlayPeersUnreachable"}', value: 1}
          - {labels: '{alertname="SwarmpyNetworkDrift"}', value: 1}
          - {labels: '{alertname="SwarmpyCertificateNotRenewed"}', value: 1}
          - {labels: '{alertname="SwarmpyCAExpiring"}', value: 1}

  - name: a busy service fails and is slow, and one with hardly any requests is ignored
    interval: 1m
    input_series:
      - {series: 'swarmpy_service_requests_total{job="swarmpy", service="shop", code="2xx"}', values: 0+90x30}
      - {series: 'swarmpy_service_requests_total{job="swarmpy", service="shop", code="5xx"}', values: 0+10x30}
      - {series: 'swarmpy_service_requests_total{job="swarmpy", service="idle", code="5xx"}', values: 0+1x30}
      - {series: 'swarmpy_service_request_duration_seconds_bucket{job="swarmpy", service="shop", le="2.5"}', values: 0+90x30}
      - {series: 'swarmpy_service_request_duration_seconds_bucket{job="swarmpy", service="shop", le="5.0"}', values: 0+100x30}
      - {series: 'swarmpy_service_request_duration_seconds_bucket{job="swarmpy", service="shop", le="+Inf"}', values: 0+100x30}
      - {series: 'swarmpy_service_request_duration_seconds_count{job="swarmpy", service="shop"}', values: 0+100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SwarmpyServiceErrors"}', value: 1}
          - {labels: '{alertname="SwarmpyServiceSlow"}', value: 1}

  - name: a route's certificate is not renewed
    interval: 1m
    input_series:
      - {series: 'swarmpy_route_certificate_failed{job="swarmpy", host="shop.example.com"}', values: 1x40}
      - {series: 'swarmpy_route_certificate_start_timestamp_seconds{job="swarmpy", host="shop.example.com"}', values: 0x40}
      - {series: 'swarmpy_route_certificate_expiry_timestamp_seconds{job="swarmpy", host="shop.example.com"}', values: 2200x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="SwarmpyRouteCertificateFailed"}', value: 1}
          - {labels: '{alertname="SwarmpyRouteCertificateExpiring"}', value: 1}

  - name: snapshots fail for one of two volumes
    interval: 1m
    input_series:
      - {series: 'swarmpy_snapshot_failed{job="swarmpy"}', values: 1x10}
      - {series: 'swarmpy_snapshot_overdue{job="swarmpy"}', values: 1x10}
      - {series: 'swarmpy_snapshot_verification_failed{job="swarmpy"}', values: 1x10}
      - {series: 'swarmpy_volume_snapshot_behind{job="swarmpy", volume="db", node="w1"}', values: 1x10}
      - {series: 'swarmpy_volume_snapshot_behind{job="swarmpy", volume="files", node="w2"}', values: 0x10}
      - {series: 'swarmpy_volume_last_snapshot_timestamp_seconds{job="swarmpy", volume="db", node="w1"}', values: 0x10}
      - {series: 'swarmpy_volume_last_snapshot_timestamp_seconds{job="swarmpy", volume="files", node="w2"}', values: 9x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SwarmpySnapshotFailed"}', value: 1}
          - {labels: '{alertname="SwarmpySnapshotOverdue"}', value: 1}
          - {labels: '{alertname="SwarmpyVolumeSnapshotBehind"}', value: 1}
          - {labels: '{alertname="SwarmpySnapshotVerificationFailed"}', value: 1}
