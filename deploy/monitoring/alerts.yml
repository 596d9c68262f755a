# Prometheus alert rules for swarmpy. Test changes with `promtool test rules alerts_test.yml`.
#
# Rules on the leader's metrics aggregate the instance away, so that an election does not reset their `for`.
groups:
  - name: swarmpy
    rules:
      - alert: SwarmpyDaemonDown
        expr: up{job=~"swarmpy.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The daemon on {{ $labels.instance }} cannot be scraped."
          description: "Check `systemctl status swarmpy` on that node."

      - alert: SwarmpyDaemonUnhealthy
        expr: swarmpy_daemon_healthy == 0 unless swarmpy_daemon_locked == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The daemon on {{ $labels.instance }} has an error or is in no cluster."
          description: "Run `swarmpy doctor` on that node."

      - alert: SwarmpyManagerLocked
        expr: swarmpy_daemon_locked == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The manager on {{ $labels.instance }} is locked and does not count towards the quorum."
          description: "Run `swarmpy swarm unlock` on that node."

      - alert: SwarmpyNoLeader
        expr: count by (job) (up{job=~"swarmpy.*"}) unless max by (job) (swarmpy_raft_has_leader) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No manager of {{ $labels.job }} reports a leader."
          description: "Running tasks continue, but none is replaced. Bring a majority of the managers back."

      - alert: SwarmpyManagerUnreachable
        expr: max by (job) (swarmpy_raft_voters - swarmpy_raft_reachable_voters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has unreachable managers: {{ $value }}."
          description: "Find them with `swarmpy node ls`, and repair or demote them."

      - alert: SwarmpyQuorumAtRisk
        expr: |-
          max by (job) (swarmpy_raft_reachable_voters <= floor(swarmpy_raft_voters / 2) + 1
          and swarmpy_raft_reachable_voters < swarmpy_raft_voters)
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} loses quorum if one more manager fails."
          description: "Repair or replace the unreachable managers."

      - alert: SwarmpyFrequentElections
        expr: sum by (job) (increase(swarmpy_raft_leader_terms_total[15m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} keeps changing."
          description: "Check the managers' CPU, disks and network."

      - alert: SwarmpySlowCommits
        expr: |-
          histogram_quantile(0.99, sum by (job, le) (rate(swarmpy_raft_commit_duration_seconds_bucket[10m]))) > 0.5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Raft commits in {{ $labels.job }} are slow."
          description: "Check the managers' disks and the latency between them."

      - alert: SwarmpyNodeNotReady
        expr: max by (job, node, node_id) (swarmpy_node_ready) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} is not ready."
          description: "Repair it, or remove it with `swarmpy node rm`."

      - alert: SwarmpyNodeCannotStartTasks
        expr: max by (job, node, node_id) (swarmpy_node_problem) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} cannot start tasks."
          description: "Run `swarmpy doctor` on that node."

      - alert: SwarmpyDiskFilling
        expr: max by (job, node, node_id) (swarmpy_node_disk_pressure) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A disk of node {{ $labels.node }} is filling up."
          description: "Run `swarmpy system df`."

      - alert: SwarmpyServiceDown
        expr: |-
          max by (job, stack, service) (swarmpy_service_running_replicas{mode!~".*-job"} == 0
          and swarmpy_service_desired_replicas > 0)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Service {{ $labels.service }} has no running task."
          description: "Run `swarmpy explain {{ $labels.service }}`."

      - alert: SwarmpyServiceDegraded
        expr: |-
          max by (job, stack, service) (swarmpy_service_desired_replicas{mode!~".*-job"}
          - (swarmpy_service_running_replicas > 0)) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Service {{ $labels.service }} lacks replicas: {{ $value }}."
          description: "Run `swarmpy explain {{ $labels.service }}`."

      - alert: SwarmpyServiceRestarting
        expr: sum by (job, stack, service) (increase(swarmpy_service_task_restarts_total[10m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "The tasks of service {{ $labels.service }} keep restarting."
          description: "Run `swarmpy service ps {{ $labels.service }}`."

      - alert: SwarmpyServiceErrors
        expr: |-
          sum by (job, service) (rate(swarmpy_service_requests_total{code="5xx"}[5m]))
          / (sum by (job, service) (rate(swarmpy_service_requests_total[5m])) > 0.1) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Service {{ $labels.service }} answers {{ $value | humanizePercentage }} of its requests with 5xx."
          description: "Run `swarmpy explain {{ $labels.service }}` and `swarmpy service logs {{ $labels.service }}`."

      - alert: SwarmpyServiceSlow
        expr: |-
          histogram_quantile(0.95, sum by (job, service, le) (rate(swarmpy_service_request_duration_seconds_bucket[5m]))) > 2.5
          and sum by (job, service) (rate(swarmpy_service_request_duration_seconds_count[5m])) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The p95 latency of service {{ $labels.service }} is {{ $value | humanizeDuration }}."
          description: "Run `swarmpy stats {{ $labels.service }}`. Exclude services that use long polling from this rule."

      - alert: SwarmpyUpdatePaused
        expr: max by (job, stack, service) (swarmpy_service_update_paused) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The update of service {{ $labels.service }} is paused after a failure."
          description: "Update the service again, or roll it back."

      - alert: SwarmpyTaskWaitingForVolume
        expr: max by (job, service) (swarmpy_service_tasks_waiting_for_volume) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Service {{ $labels.service }} does not start, because its data is not available."
          description: >-
            Start the node that has its volume. `swarmpy service ls` names the node, and the commands that
            start it on an older copy (`volume use`), a backup (`volume import`) or no data (`volume rm --force`).

      - alert: SwarmpyTasksPending
        expr: max by (job) (swarmpy_scheduler_pending_tasks) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has tasks that cannot be scheduled: {{ $value }}."
          description: "Run `swarmpy explain` on the services that lack replicas."

      - alert: SwarmpyNetworkDrift
        expr: increase(swarmpy_network_drift_repairs_total[30m]) > 5
        labels:
          severity: warning
        annotations:
          summary: "Another program keeps changing the overlay networks on {{ $labels.instance }}."
          description: "Run `swarmpy net doctor` to see what was repaired."

      - alert: SwarmpyOverlayPeersUnreachable
        expr: swarmpy_network_unreachable_peers > 0 unless on (job) max by (job) (swarmpy_nodes{state="down"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach other nodes, although none is down."
          description: "Run `swarmpy net doctor`."

      - alert: SwarmpyCertificateNotRenewed
        expr: |-
          (swarmpy_certificate_expiry_timestamp_seconds - time())
          / (swarmpy_certificate_expiry_timestamp_seconds - swarmpy_certificate_start_timestamp_seconds) < 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} should have been renewed."
          description: "Run `swarmpy doctor` on that node. Once it expires, the node must join again."

      - alert: SwarmpyCAExpiring
        expr: max by (job) (swarmpy_ca_expiry_timestamp_seconds) - time() < 90 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The root certificate of {{ $labels.job }} expires within 90 days."
          description: "Run `swarmpy swarm ca --rotate`."

      - alert: SwarmpyRouteCertificateFailed
        expr: max by (job, host) (swarmpy_route_certificate_failed) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The certificate for {{ $labels.host }} cannot be ordered or renewed."
          description: "`swarmpy route ls` shows the cause and the next attempt."

      - alert: SwarmpyRouteCertificateExpiring
        expr: |-
          max by (job, host) (
            (swarmpy_route_certificate_expiry_timestamp_seconds - time())
            / (swarmpy_route_certificate_expiry_timestamp_seconds - swarmpy_route_certificate_start_timestamp_seconds)
          ) < 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate for {{ $labels.host }} has less than a tenth of its lifetime left."
          description: "Remove the cause of the failed renewal, or update the secret that holds the certificate."

      - alert: SwarmpySnapshotFailed
        expr: max by (job) (swarmpy_snapshot_failed) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The last snapshot of {{ $labels.job }} failed or is partial."
          description: "`swarmpy snapshot ls` shows the cause."

      - alert: SwarmpySnapshotOverdue
        expr: max by (job) (swarmpy_snapshot_overdue) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A scheduled snapshot of {{ $labels.job }} has not been completed."
          description: "See `swarmpy snapshot configure` and `swarmpy snapshot ls`."

      - alert: SwarmpyVolumeSnapshotBehind
        expr: |-
          max by (job, volume, node) (swarmpy_volume_last_snapshot_timestamp_seconds)
          and max by (job, volume, node) (swarmpy_volume_snapshot_behind) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The latest snapshot of volume {{ $labels.volume }} on {{ $labels.node }} failed or is overdue."
          description: "Last good snapshot: {{ if $value }}{{ $value | humanizeTimestamp }}{{ else }}none{{ end }}."

      - alert: SwarmpySnapshotVerificationFailed
        expr: max by (job) (swarmpy_snapshot_verification_failed) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The snapshot repository of {{ $labels.job }} could not be verified."
          description: "`swarmpy snapshot ls` shows the cause."
