# Each alert of docs/guides/alerts.yaml, when it fires and when not:
# `promtool test rules test/data/alerts.yaml`. `0+0x4` is five minutes of 0, and `0+1x4` counts from
# 0 to 4. No other alert may fire in the same minute.
rule_files: [../../docs/guides/alerts.yaml]
evaluation_interval: 30s
tests:
  - name: WarrenNoLeader
    interval: 1m
    input_series:
      - {series: 'warren_raft_leading{instance="m1"}', values: 1+0x4 0+0x5 1+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenNoLeader"}', value: 1}]
    alert_rule_test:
      - {eval_time: 5m, alertname: WarrenNoLeader}
      - {eval_time: 12m, alertname: WarrenNoLeader}
  - name: WarrenNodesSilent
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: warren_nodes_held, values: 0+0x4 1+0x4 0+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenNodesSilent"}', value: 1}]
    alert_rule_test:
      - {eval_time: 5m, alertname: WarrenNodesSilent}
      - {eval_time: 12m, alertname: WarrenNodesSilent}
  - name: WarrenTasksMissing
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_tasks_missing{service="web"}', values: 0+0x4 1+0x14 0+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{alertname="WarrenTasksMissing",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 14m, alertname: WarrenTasksMissing}
      - {eval_time: 22m, alertname: WarrenTasksMissing}
  - name: WarrenJobFailing
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_job_failing{service="backup"}', values: 0+0x4 1+0x9 0+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="WarrenJobFailing",service="backup"}', value: 1}]
    alert_rule_test:
      - {eval_time: 9m, alertname: WarrenJobFailing}
      - {eval_time: 17m, alertname: WarrenJobFailing}
  - name: WarrenBackupFailing
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_backup_failing{repository="cluster"}', values: 0+0x4 1+0x69 0+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="WarrenBackupFailing"}', value: 1}]
    alert_rule_test:
      - {eval_time: 60m, alertname: WarrenBackupFailing}
      - {eval_time: 77m, alertname: WarrenBackupFailing}
  - name: WarrenDiskNearlyFull
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_raft_disk_free_bytes{instance="m1"}', values: 5000000000+0x4 500000000+0x4 5000000000+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenDiskNearlyFull"}', value: 1}]
    alert_rule_test:
      - {eval_time: 5m, alertname: WarrenDiskNearlyFull}
      - {eval_time: 12m, alertname: WarrenDiskNearlyFull}
  - name: WarrenNodeDown
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_nodes{standing="down"}', values: 0+0x4 1+0x9 0+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="WarrenNodeDown"}', value: 1}]
    alert_rule_test:
      - {eval_time: 8m, alertname: WarrenNodeDown}
      - {eval_time: 17m, alertname: WarrenNodeDown}
  - name: WarrenRuntimeDown
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_agent_runtime_up{instance="n1"}', values: 1+0x4 0+0x9 1+0x5}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="WarrenRuntimeDown"}', value: 1}]
    alert_rule_test:
      - {eval_time: 8m, alertname: WarrenRuntimeDown}
      - {eval_time: 17m, alertname: WarrenRuntimeDown}
  - name: WarrenTasksCrash
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_agent_restarts_total{instance="n1"}', values: 0+0x15 1+1x9 10+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples: [{labels: '{alertname="WarrenTasksCrash"}', value: 1}]
    alert_rule_test:
      - {eval_time: 18m, alertname: WarrenTasksCrash}
      - {eval_time: 50m, alertname: WarrenTasksCrash}
  - name: WarrenRollbackStalled
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_rollout_phase{service="web",phase="holding"}', values: 1+0x4 stale}
      - {series: 'warren_rollout_phase{service="web",phase="rollback-stalled"}', values: _ _ _ _ _ 1+0x4 stale}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="WarrenRollbackStalled",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenRollbackStalled}
      - {eval_time: 12m, alertname: WarrenRollbackStalled}
  - name: WarrenRolloutHeldForData
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_rollout_held_for_data{service="web"}', values: 0+0x4 1+0x4 stale}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="WarrenRolloutHeldForData",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 3m, alertname: WarrenRolloutHeldForData}
      - {eval_time: 12m, alertname: WarrenRolloutHeldForData}
  - name: WarrenDeploymentsFailing
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_deployments_total{strategy="rolling",status="success"}', values: 0+0x9 1+0x90}
      - {series: 'warren_deployments_total{strategy="rolling",status="failed"}', values: 0+0x19 2+0x80}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="WarrenDeploymentsFailing"}', value: 1}]
    alert_rule_test:
      - {eval_time: 15m, alertname: WarrenDeploymentsFailing}
      - {eval_time: 85m, alertname: WarrenDeploymentsFailing}
  - name: WarrenCanaryAnalysisFailed
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: warren_canary_analysis_failed, values: 0+0x4 1+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenCanaryAnalysisFailed"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenCanaryAnalysisFailed}
      - {eval_time: 30m, alertname: WarrenCanaryAnalysisFailed}
  - name: WarrenMetricBeyondLimit
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_canary_measurements_total{result="pass"}', values: 0+1x40}
      - {series: 'warren_canary_measurements_total{result="warn"}', values: 0+0x4 1+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="WarrenMetricBeyondLimit"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenMetricBeyondLimit}
      - {eval_time: 20m, alertname: WarrenMetricBeyondLimit}
  - name: WarrenMetricNotMeasured
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_canary_measurements_total{result="error"}', values: 0+0x4 1+0x9 7+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples: [{labels: '{alertname="WarrenMetricNotMeasured"}', value: 1}]
    alert_rule_test:
      - {eval_time: 8m, alertname: WarrenMetricNotMeasured}
      - {eval_time: 30m, alertname: WarrenMetricNotMeasured}
  - name: WarrenReleaseDegraded
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_release_degraded{service="web",version="v2"}', values: _x5 1+0x9 stale}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenReleaseDegraded",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenReleaseDegraded}
      - {eval_time: 30m, alertname: WarrenReleaseDegraded}
  - name: WarrenCanaryRolledBack
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: warren_canary_rollback_total, values: 0+0x4 1+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenCanaryRolledBack"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenCanaryRolledBack}
      - {eval_time: 30m, alertname: WarrenCanaryRolledBack}
  - name: WarrenBlueGreenRolledBack
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: warren_bluegreen_rollback_total, values: 0+0x4 1+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenBlueGreenRolledBack"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenBlueGreenRolledBack}
      - {eval_time: 30m, alertname: WarrenBlueGreenRolledBack}
  - name: WarrenBlueGreenSwitchSlow
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: warren_bluegreen_switch_duration_seconds_count, values: 0+0x4 1+0x9 2+0x40}
      - {series: 'warren_bluegreen_switch_duration_seconds_bucket{le="30"}', values: 0+0x4 1+0x50}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples: [{labels: '{alertname="WarrenBlueGreenSwitchSlow"}', value: 1}]
    alert_rule_test:
      - {eval_time: 8m, alertname: WarrenBlueGreenSwitchSlow}
      - {eval_time: 40m, alertname: WarrenBlueGreenSwitchSlow}
  - name: WarrenRolloutWaits
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_rollout_phase{service="web",phase="gating"}', values: 1+0x250 stale}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 250m
        exp_samples: [{labels: '{alertname="WarrenRolloutWaits",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 200m, alertname: WarrenRolloutWaits}
      - {eval_time: 260m, alertname: WarrenRolloutWaits}
  - name: WarrenHooksFail
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_hooks_total{point="event",outcome="delivered"}', values: 0+1x40}
      - {series: 'warren_hooks_total{point="event",outcome="failed"}', values: 0+0x4 1+0x30}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="WarrenHooksFail"}', value: 1}]
    alert_rule_test:
      - {eval_time: 4m, alertname: WarrenHooksFail}
      - {eval_time: 30m, alertname: WarrenHooksFail}
  - name: WarrenRequestsFail
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_requests_total{service="web",version="v1",outcome="2xx"}', values: 0+60x30}
      - {series: 'warren_requests_total{service="web",version="v1",outcome="5xx"}', values: 0+0x9 5+5x9 50+0x10}
      - {series: 'warren_requests_refused_total{service="api",reason="no-ready-task"}', values: 0+0x9 1+1x9 10+0x10}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="WarrenRequestsFail",service="api"}', value: 1}
          - {labels: '{alertname="WarrenRequestsFail",service="web"}', value: 1}
    alert_rule_test:
      - {eval_time: 8m, alertname: WarrenRequestsFail}
      - {eval_time: 28m, alertname: WarrenRequestsFail}
  - name: WarrenCertificateExpires
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'warren_certificate_expires_seconds{host="shop.example"}', values: 608400+0x150 9999999+0x60}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 130m
        exp_samples: [{labels: '{alertname="WarrenCertificateExpires"}', value: 1}]
    alert_rule_test:
      - {eval_time: 100m, alertname: WarrenCertificateExpires}
      - {eval_time: 160m, alertname: WarrenCertificateExpires}
  - name: CanaryHighErrorRate
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'http_requests_total{service="web",version="v1",status="200"}', values: 0+60x30}
      - {series: 'http_requests_total{service="web",version="v1",status="500"}', values: 0+60x30}
      - {series: 'http_requests_total{service="web",version="v2",status="200"}', values: 0+60x30}
      - {series: 'http_requests_total{service="web",version="v2",status="500"}', values: 0+0x9 1+1x20}
      - {series: 'warren_rollout_incoming{service="web",version="v2"}', values: 1+0x19 stale}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="CanaryHighErrorRate",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 8m, alertname: CanaryHighErrorRate}
      - {eval_time: 22m, alertname: CanaryHighErrorRate}
  - name: CanaryLatencyDegradation
    interval: 1m
    input_series:
      - {series: warren_raft_leading, values: 1+0x300}
      - {series: 'request_duration_seconds_bucket{service="web",version="v1",le="0.1"}', values: 0+60x40}
      - {series: 'request_duration_seconds_bucket{service="web",version="v1",le="1"}', values: 0+60x40}
      - {series: 'request_duration_seconds_bucket{service="web",version="v1",le="+Inf"}', values: 0+60x40}
      - {series: 'request_duration_seconds_bucket{service="web",version="v2",le="0.1"}', values: 0+60x9 540+0x30}
      - {series: 'request_duration_seconds_bucket{service="web",version="v2",le="1"}', values: 0+60x40}
      - {series: 'request_duration_seconds_bucket{service="web",version="v2",le="+Inf"}', values: 0+60x40}
      - {series: 'warren_canary_traffic_weight{service="web",version="v1"}', values: 90+0x40}
      - {series: 'warren_canary_traffic_weight{service="web",version="v2"}', values: 10+0x40}
      - {series: 'warren_rollout_incoming{service="web",version="v2"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (alertname, service) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="CanaryLatencyDegradation",service="web"}', value: 1}]
    alert_rule_test:
      - {eval_time: 8m, alertname: CanaryLatencyDegradation}
      - {eval_time: 12m, alertname: CanaryLatencyDegradation}
