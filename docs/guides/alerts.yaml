# Alerts for Warren. Load this file with `rule_files` of Prometheus. Each alert has a section in
# operational-runbooks.md. The label `sev` says how soon somebody must respond: sev1 5 minutes, sev2
# 15 minutes, sev3 1 hour, sev4 next working day.
groups:
  - name: warren-cluster
    interval: 30s
    rules:
      - alert: WarrenNoLeader
        expr: max(warren_raft_leading) == 0 or absent(warren_raft_leading)
        for: 1m
        labels: {severity: critical, sev: sev1}
        annotations:
          summary: The cluster has no leader
          description: Rollouts stop, and lost tasks are not replaced. Running tasks and DNS continue.
          runbook: operational-runbooks.md#warrennoleader
      - alert: WarrenNodesSilent
        expr: max(warren_nodes_held) > 0
        for: 1m
        labels: {severity: critical, sev: sev1}
        annotations:
          summary: Many nodes have stopped responding at once
          description: Warren does not replace their tasks, because they may still run.
          runbook: operational-runbooks.md#warrennodessilent
      - alert: WarrenTasksMissing
        expr: max by (service) (warren_tasks_missing) > 0
        for: 10m
        labels: {severity: warning, sev: sev2}
        annotations:
          summary: Tasks of {{ $labels.service }} have been missing for 10m
          description: To see why, run `warren why {{ $labels.service }}`.
          runbook: operational-runbooks.md#warrentasksmissing
      - alert: WarrenJobFailing
        expr: max by (service) (warren_job_failing) > 0
        for: 5m
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: The job {{ $labels.service }} has failed, and hasn't succeeded since
          description: To see why, run `warren job runs {{ $labels.service }}`.
          runbook: operational-runbooks.md#warrenjobfailing
      - alert: WarrenBackupFailing
        expr: max by (repository) (warren_backup_failing) > 0
        for: 1h
        labels: {severity: warning, sev: sev2}
        annotations:
          summary: The backups of {{ $labels.repository }} are failing, overdue or damaged
          description: To see why, run `warren backup ls`.
          runbook: operational-runbooks.md#warrenbackupfailing
      - alert: WarrenDiskNearlyFull
        expr: warren_raft_disk_free_bytes < 1e9
        for: 1m
        labels: {severity: warning, sev: sev2}
        annotations:
          summary: The disk of the manager {{ $labels.instance }} is nearly full
          description: With a full disk, a manager can neither lead nor write changes.
          runbook: operational-runbooks.md#warrendisknearlyfull
      - alert: WarrenNodeDown
        expr: max(warren_nodes{standing="down"}) > 0
        for: 5m
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A node is down
          description: Its tasks run on other nodes, if there is room. To see which node it is, run `warren node ls`.
          runbook: operational-runbooks.md#warrennodedown
      - alert: WarrenRuntimeDown
        expr: warren_agent_runtime_up == 0
        for: 5m
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: The container runtime on {{ $labels.instance }} does not respond
          description: Its containers may still run, but Warren can neither see nor change them.
          runbook: operational-runbooks.md#warrenruntimedown
      - alert: WarrenTasksCrash
        expr: sum by (instance) (increase(warren_agent_restarts_total[15m])) > 5
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: Tasks on {{ $labels.instance }} keep exiting
          description: To see which ones, run `warren why`.
          runbook: operational-runbooks.md#warrentaskscrash
  - name: warren-rollouts
    interval: 30s
    rules:
      - alert: WarrenRollbackStalled
        expr: warren_rollout_phase{phase="rollback-stalled"} == 1
        labels: {severity: critical, sev: sev2}
        annotations:
          summary: The rollback of {{ $labels.service }} has stalled
          description: The tasks of the stable version do not become ready. This needs manual intervention.
          runbook: operational-runbooks.md#warrenrollbackstalled
      - alert: WarrenRolloutHeldForData
        expr: warren_rollout_held_for_data == 1
        labels: {severity: critical, sev: sev2}
        annotations:
          summary: The rollout of {{ $labels.service }} has stopped to protect its data
          description: Its new image has failed or is still starting, and a rollback could harm the data. The service may be down.
          runbook: operational-runbooks.md#warrenrolloutheldfordata
      - alert: WarrenDeploymentsFailing
        expr: |
          sum(increase(warren_deployments_total{status="failed"}[1h]))
            > sum(increase(warren_deployments_total{status="success"}[1h]))
        for: 5m
        labels: {severity: warning, sev: sev2}
        annotations:
          summary: More rollouts failed in the last hour than succeeded
          description: If several services are affected, look at what they share.
          runbook: operational-runbooks.md#warrendeploymentsfailing
      - alert: WarrenCanaryAnalysisFailed
        expr: sum(increase(warren_canary_analysis_failed[15m])) > 0
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A new version performs worse than the stable one
          description: Warren rolls it back, unless the service has other settings.
          runbook: operational-runbooks.md#warrencanaryanalysisfailed
      - alert: WarrenMetricBeyondLimit
        expr: sum(increase(warren_canary_measurements_total{result=~"warn|fail"}[5m])) > 0
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A metric of a new version has breached its threshold
          description: If it stays there, Warren rolls back. Warning thresholds are only reported.
          runbook: operational-runbooks.md#warrenmetricbeyondlimit
      - alert: WarrenMetricNotMeasured
        expr: sum(increase(warren_canary_measurements_total{result="error"}[5m])) > 4
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A metric of a new version cannot be measured
          description: A step that waits for this metric pauses or fails its rollout.
          runbook: operational-runbooks.md#warrenmetricnotmeasured
      - alert: WarrenReleaseDegraded
        expr: max by (service, version) (warren_release_degraded) == 1
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: '{{ $labels.version }} of {{ $labels.service }} went wrong during its probation, and still runs'
          description: '`warren why {{ $labels.service }}` says why Warren has not rolled it back.'
          runbook: operational-runbooks.md#warrenreleasedegraded
      - alert: WarrenCanaryRolledBack
        expr: sum(increase(warren_canary_rollback_total[15m])) > 0
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A canary was rolled back
          description: Users have the stable version. Find the cause before the next attempt.
          runbook: operational-runbooks.md#warrencanaryrolledback
      - alert: WarrenBlueGreenRolledBack
        expr: sum(increase(warren_bluegreen_rollback_total[15m])) > 0
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A blue-green rollout was rolled back
          description: Users have the stable version. Find the cause before the next attempt.
          runbook: operational-runbooks.md#warrenbluegreenrolledback
      - alert: WarrenBlueGreenSwitchSlow
        expr: |
          sum(increase(warren_bluegreen_switch_duration_seconds_count[15m]))
            - sum(increase(warren_bluegreen_switch_duration_seconds_bucket{le="30"}[15m])) > 0
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: A traffic switch took longer than 30s to reach every DNS server
          description: Until then, some clients were sent to the old version.
          runbook: operational-runbooks.md#warrenbluegreenswitchslow
      - alert: WarrenRolloutWaits
        expr: max by (service) (warren_rollout_phase{phase=~"gating|queued"}) == 1
        for: 4h
        labels: {severity: info, sev: sev4}
        annotations:
          summary: The rollout of {{ $labels.service }} has been waiting for 4h
          description: It waits for an approval, a hook or the end of a freeze.
          runbook: operational-runbooks.md#warrenrolloutwaits
      - alert: WarrenHooksFail
        expr: sum by (point) (increase(warren_hooks_total{outcome="failed"}[15m])) > 0
        labels: {severity: info, sev: sev4}
        annotations:
          summary: A hook at {{ $labels.point }} failed after all attempts
          description: If the hook was a gate, its rollout failed. Otherwise, somebody was not notified.
          runbook: operational-runbooks.md#warrenhooksfail
  - name: warren-requests
    interval: 30s
    rules:
      - alert: WarrenRequestsFail
        expr: |
          sum by (service) (
            rate(warren_requests_total{outcome=~"5xx|connect|timeout|reset"}[5m]) or rate(warren_requests_refused_total[5m])
          ) / sum by (service) (
            rate(warren_requests_total[5m]) or rate(warren_requests_refused_total[5m])
          ) > 0.01
        for: 2m
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: More than 1% of the requests to {{ $labels.service }} fail
          description: To see which version fails them, run `warren service traffic {{ $labels.service }}`.
          runbook: operational-runbooks.md#warrenrequestsfail
      - alert: WarrenCertificateExpires
        expr: warren_certificate_expires_seconds - time() < 7 * 24 * 3600
        for: 1h
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: The certificate of {{ $labels.host }} is missing or expires within a week
          description: To see why, run `warren certificate ls`.
          runbook: operational-runbooks.md#warrencertificateexpires
  # These need metrics of your own services, with the labels `service` and `version` as in
  # observability.md.
  - name: warren-canaries
    interval: 30s
    rules:
      - alert: CanaryHighErrorRate
        expr: |
          (
            sum by (service, version) (rate(http_requests_total{status=~"5.."}[5m]))
              / sum by (service, version) (rate(http_requests_total[5m])) > 0.005
          ) and on (service, version) warren_rollout_incoming
        for: 2m
        labels: {severity: critical, sev: sev2}
        annotations:
          summary: More than 0.5% of the requests to {{ $labels.service }} {{ $labels.version }} fail
          description: To roll back, run `warren service rollback {{ $labels.service }}`.
          runbook: operational-runbooks.md#canaryhigherrorrate
      - alert: CanaryLatencyDegradation
        expr: |
          (
            histogram_quantile(0.95, sum by (service, version, le) (rate(request_duration_seconds_bucket[5m])))
              and on (service, version) warren_rollout_incoming
          ) > on (service) 1.2 * (
            histogram_quantile(0.95, sum by (service, version, le) (rate(request_duration_seconds_bucket[5m])))
              and on (service, version) (warren_canary_traffic_weight unless on (service, version) warren_rollout_incoming)
          )
        for: 5m
        labels: {severity: warning, sev: sev3}
        annotations:
          summary: The canary of {{ $labels.service }} is slower than the stable version
          description: Its 95th percentile is more than 1.2 times that of the stable version.
          runbook: operational-runbooks.md#canarylatencydegradation
