# Run these tests with `promtool test rules alerts.test.yml`.
# In each test, the alert is silent at first. It then fires for exactly one of the input series.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: RingstackNodeDown
    interval: 1m
    input_series:
      - series: up{job="ringstack",instance="a"}
        values: 1 0x10
      - series: up{job="ringstack",instance="b"}
        values: 1 0 0 1x10
      - series: up{job="other",instance="c"}
        values: 0x10
    alert_rule_test:
      - {alertname: RingstackNodeDown, eval_time: 3m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackNodeDown", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{job="ringstack",instance="a"}', value: 1}

  - name: RingstackProcessDown
    interval: 1m
    input_series:
      - series: ringstack_process_up{job="ringstack",process="apid"}
        values: 1 0x10
      - series: ringstack_process_up{job="ringstack",process="meterd"}
        values: 1 0 0 1x10
    alert_rule_test:
      - {alertname: RingstackProcessDown, eval_time: 5m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackProcessDown", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{job="ringstack",process="apid"}', value: 1}

  - name: RingstackProcessRestarting
    interval: 1m
    input_series:
      - series: ringstack_process_restarts_total{job="ringstack",process="apid"}
        values: 0x15 1+1x10
      - series: ringstack_process_restarts_total{job="ringstack",process="meterd"}
        values: 0x15 1x10
    alert_rule_test:
      - {alertname: RingstackProcessRestarting, eval_time: 16m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackProcessRestarting", alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{job="ringstack",process="apid"}', value: 1}

  - name: RingstackDeviceDown
    interval: 1m
    input_series:
      - series: ringstack_device_up{job="ringstack",device="d0"}
        values: 1 0x10
      - series: ringstack_device_up{job="ringstack",device="d1"}
        values: 1 0 0 1x10
    alert_rule_test:
      - {alertname: RingstackDeviceDown, eval_time: 5m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDeviceDown", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{job="ringstack",device="d0"}', value: 1}

  - name: RingstackReplicasUnavailable
    interval: 1m
    input_series:
      - series: ringstack_missing_replicas{job="ringstack",node="a",reason="unavailable"}
        values: 0x5 9x30
      - series: ringstack_missing_replicas{job="ringstack",node="b",reason="unavailable"}
        values: 0x35
      - series: ringstack_missing_replicas{job="ringstack",node="b",reason="incomplete"}
        values: 4x35
    alert_rule_test:
      - {alertname: RingstackReplicasUnavailable, eval_time: 20m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackReplicasUnavailable", alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackRepairBehind
    interval: 1m
    input_series:
      - series: ringstack_missing_replicas{job="ringstack",node="a",reason="incomplete"}
        values: 5x70
      - series: ringstack_missing_replicas{job="ringstack",node="b",reason="incomplete"}
        values: 5x30 0 5x40
      - series: ringstack_missing_replicas{job="moving",node="c",reason="incomplete"}
        values: 5x70
      - series: ringstack_rebalance_active{job="moving"}
        values: 1x70
    alert_rule_test:
      - {alertname: RingstackRepairBehind, eval_time: 59m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackRepairBehind", alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{job="ringstack",node="a",reason="incomplete"}', value: 1}

  - name: RingstackRebalanceStalled
    interval: 1m
    input_series:
      - series: ringstack_rebalance_active{job="ringstack",node="a"}
        values: 1x40
      - series: ringstack_rebalance_active{job="ringstack",node="b"}
        values: 1x40
      - series: ringstack_rebalance_active{job="ringstack",node="c"}
        values: 1x40
      - series: ringstack_rebalance_active{job="ringstack",node="d"}
        values: 1x40
      - series: ringstack_rebalance_active{job="ringstack",node="e"}
        values: 1x40
      - series: ringstack_rebalance_remaining_bytes{job="ringstack",node="a"}
        values: 900x40
      - series: ringstack_rebalance_remaining_bytes{job="ringstack",node="b"}
        values: 900-1x40
      - series: ringstack_rebalance_paused{job="ringstack",node="c"}
        values: 1x40
      - series: ringstack_ring_epoch{job="ringstack",node="d"}
        values: 1+1x40
      - series: ringstack_rebalance_remaining_partitions{job="ringstack",node="e"}
        values: 90-1x40
      - series: ringstack_rebalance_active{job="ringstack",node="f"}
        values: 0x40
    alert_rule_test:
      - {alertname: RingstackRebalanceStalled, eval_time: 29m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackRebalanceStalled", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{job="ringstack",node="a"}', value: 1}

  - name: RingstackDeviceSpaceLow
    interval: 1m
    input_series:
      - series: ringstack_device_free_bytes{job="ringstack",device="d0"}
        values: 14x15
      - series: ringstack_device_size_bytes{job="ringstack",device="d0"}
        values: 100x15
      - series: ringstack_device_free_bytes{job="ringstack",device="d1"}
        values: 16x15
      - series: ringstack_device_size_bytes{job="ringstack",device="d1"}
        values: 100x15
    alert_rule_test:
      - {alertname: RingstackDeviceSpaceLow, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDeviceSpaceLow", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{job="ringstack",device="d0"}', value: 1}

  - name: RingstackDeviceFillingUp
    interval: 1m
    input_series:
      - series: ringstack_device_free_bytes{job="ringstack",device="d0"}
        values: 30000-10x70
      - series: ringstack_device_free_bytes{job="ringstack",device="d1"}
        values: 30000-1x70
      - series: ringstack_device_free_bytes{job="ringstack",device="d2"}
        values: 90000-10x70
      - series: ringstack_device_size_bytes{job="ringstack",device="d0"}
        values: 100000x70
      - series: ringstack_device_size_bytes{job="ringstack",device="d1"}
        values: 100000x70
      - series: ringstack_device_size_bytes{job="ringstack",device="d2"}
        values: 100000x70
    alert_rule_test:
      - {alertname: RingstackDeviceFillingUp, eval_time: 59m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDeviceFillingUp", alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{job="ringstack",device="d0"}', value: 1}

  - name: RingstackDataCorruption
    interval: 1m
    input_series:
      - series: ringstack_device_damage_found_total{job="ringstack",device="d0"}
        values: 0x5 1x10
      - series: ringstack_device_damage_found_total{job="ringstack",device="d1"}
        values: 3x15
      - series: ringstack_device_damaged_records{job="ringstack",device="d1"}
        values: 0x15
    alert_rule_test:
      - {alertname: RingstackDataCorruption, eval_time: 5m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDataCorruption", alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{job="ringstack",device="d0"}', value: 1}

  - name: RingstackDataUnreadable
    interval: 1m
    input_series:
      - series: ringstack_damaged_data{job="ringstack",node="a",kind="queue_log",id="p"}
        values: _x3 1x10
    alert_rule_test:
      - {alertname: RingstackDataUnreadable, eval_time: 2m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDataUnreadable", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="ringstack",kind="queue_log",id="p"}', value: 1}

  - name: RingstackErrorRateHigh
    interval: 1m
    input_series:
      - series: ringstack_request_seconds_count{job="ringstack",node="a",api="s3",status="2xx"}
        values: 0+600x20
      - series: ringstack_request_seconds_count{job="ringstack",node="a",api="s3",status="5xx"}
        values: 0+60x20
      - series: ringstack_request_seconds_count{job="ringstack",node="a",api="swift",status="2xx"}
        values: 0+6000x20
      - series: ringstack_request_seconds_count{job="ringstack",node="a",api="swift",status="5xx"}
        values: 0+60x20
      - series: ringstack_request_seconds_count{job="ringstack",node="a",api="image",status="5xx"}
        values: 0+1x20
    alert_rule_test:
      - {alertname: RingstackErrorRateHigh, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackErrorRateHigh", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{job="ringstack",node="a",api="s3"}', value: 1}

  - name: RingstackReadLatencyHigh
    interval: 1m
    input_series:
      - series: ringstack_request_seconds_bucket{job="ringstack",node="a",api="s3",method="GET",le="1.0"}
        values: 0+90x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="a",api="s3",method="GET",le="2.5"}
        values: 0+100x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="a",api="s3",method="GET",le="+Inf"}
        values: 0+100x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="b",api="s3",method="GET",le="1.0"}
        values: 0+100x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="b",api="s3",method="GET",le="2.5"}
        values: 0+100x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="b",api="s3",method="GET",le="+Inf"}
        values: 0+100x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="b",api="s3",method="PUT",le="1.0"}
        values: 0+0x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="b",api="s3",method="PUT",le="2.5"}
        values: 0+100x25
      - series: ringstack_request_seconds_bucket{job="ringstack",node="b",api="s3",method="PUT",le="+Inf"}
        values: 0+100x25
    alert_rule_test:
      - {alertname: RingstackReadLatencyHigh, eval_time: 14m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackReadLatencyHigh", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{job="ringstack",node="a"}', value: 1}

  - name: RingstackPeerUnreachable
    interval: 1m
    input_series:
      - series: ringstack_peers{job="ringstack",node="a",state="unreachable"}
        values: 0 1x10
      - series: ringstack_peers{job="ringstack",node="b",state="unreachable"}
        values: 0x10
      - series: ringstack_peers{job="ringstack",node="b",state="reachable"}
        values: 2x10
    alert_rule_test:
      - {alertname: RingstackPeerUnreachable, eval_time: 5m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackPeerUnreachable", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{job="ringstack",node="a",state="unreachable"}', value: 1}

  - name: RingstackBucketEventsDelayed
    interval: 1m
    input_series:
      - series: ringstack_bucket_events_delay_seconds{job="ringstack",node="a"}
        values: 0+60x20
    alert_rule_test:
      - {alertname: RingstackBucketEventsDelayed, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackBucketEventsDelayed", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackBucketEventsDropped
    interval: 1m
    input_series:
      - series: ringstack_bucket_events_dropped_total{job="ringstack",node="a"}
        values: 0x10 3x10
    alert_rule_test:
      - {alertname: RingstackBucketEventsDropped, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackBucketEventsDropped", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackBucketReplicationDelayed
    interval: 1m
    input_series:
      - series: ringstack_bucket_replication_lag_seconds{job="ringstack",node="a"}
        values: 0+60x20
    alert_rule_test:
      - {alertname: RingstackBucketReplicationDelayed, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackBucketReplicationDelayed", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackBucketReplicationFailed
    interval: 1m
    input_series:
      - series: ringstack_bucket_replication_failed_total{job="ringstack",node="a"}
        values: 0x10 3x10
    alert_rule_test:
      - {alertname: RingstackBucketReplicationFailed, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackBucketReplicationFailed", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackClockOffset
    interval: 1m
    input_series:
      - series: ringstack_clock_timestamp_seconds{job="ringstack",node="a"}
        values: 30+60x15
      - series: ringstack_clock_timestamp_seconds{job="ringstack",node="b"}
        values: 1+60x15
    alert_rule_test:
      - {alertname: RingstackClockOffset, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackClockOffset", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{job="ringstack",node="a"}', value: 1}

  - name: RingstackCertificateExpiring
    interval: 1m
    input_series:
      - series: ringstack_certificate_expiry_timestamp_seconds{job="ringstack",node="a"}
        values: 1123200x15
      - series: ringstack_certificate_expiry_timestamp_seconds{job="ringstack",node="b"}
        values: 1296000x15
    alert_rule_test:
      - {alertname: RingstackCertificateExpiring, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackCertificateExpiring", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{job="ringstack",node="a"}', value: 1}

  - name: RingstackDatabaseDown
    interval: 1m
    input_series:
      - series: ringstack_database_up{job="ringstack",node="a"}
        values: 1 0x10
      - series: ringstack_database_up{job="ringstack",node="b"}
        values: 1 0 1x10
    alert_rule_test:
      - {alertname: RingstackDatabaseDown, eval_time: 2m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDatabaseDown", alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{job="ringstack",node="a"}', value: 1}

  - name: RingstackControllerDown
    interval: 1m
    input_series:
      - series: ringstack_controller_up{job="ringstack",node="a",controller="a",component="etcd"}
        values: 1x10
      - series: ringstack_controller_up{job="ringstack",node="b",controller="a",component="etcd"}
        values: 1 0x10
      - series: ringstack_controller_up{job="ringstack",node="a",controller="b",component="postgresql"}
        values: 1 0x10
    alert_rule_test:
      - {alertname: RingstackControllerDown, eval_time: 5m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackControllerDown", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{job="ringstack",controller="b"}', value: 1}

  - name: RingstackNoQuorum
    interval: 1m
    input_series:
      - series: ringstack_controller_up{job="ringstack",node="a",controller="a",component="etcd"}
        values: 1 0x10
      - series: ringstack_controller_up{job="ringstack",node="a",controller="b",component="etcd"}
        values: 1 0x10
      - series: ringstack_controller_up{job="ringstack-2",node="a",controller="a",component="etcd"}
        values: 1x10
      - series: ringstack_controller_up{job="ringstack-2",node="a",controller="b",component="etcd"}
        values: 1x10
      - series: ringstack_controller_up{job="ringstack-2",node="c",controller="c",component="etcd"}
        values: 1 0x10
    alert_rule_test:
      - {alertname: RingstackNoQuorum, eval_time: 1m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackNoQuorum", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackNoSynchronousStandby
    interval: 1m
    input_series:
      - series: ringstack_database_synchronous_standbys{job="ringstack",node="a"}
        values: 2 0x10
      - series: ringstack_database_synchronous_standbys{job="ringstack-2",node="a"}
        values: 2 1x10
    alert_rule_test:
      - {alertname: RingstackNoSynchronousStandby, eval_time: 1m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackNoSynchronousStandby", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackReplicationLag
    interval: 1m
    input_series:
      - series: ringstack_database_lag_bytes{job="ringstack",node="a",controller="b"}
        values: 0 50000000x15
      - series: ringstack_database_lag_bytes{job="ringstack",node="a",controller="c"}
        values: 0 50000000 1000x15
    alert_rule_test:
      - {alertname: RingstackReplicationLag, eval_time: 10m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackReplicationLag", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="ringstack",controller="b"}', value: 1}

  - name: RingstackNoPrimaryNode
    interval: 1m
    input_series:
      - series: ringstack_primary_node{job="ringstack",node="a"}
        values: 1 0x10
      - series: ringstack_primary_node{job="ringstack-2",node="a"}
        values: 1 0x10
      - series: ringstack_primary_node{job="ringstack-2",node="b"}
        values: 0 0 1x10
    alert_rule_test:
      - {alertname: RingstackNoPrimaryNode, eval_time: 5m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackNoPrimaryNode", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackDatabaseSpaceLow
    interval: 1m
    input_series:
      - series: ringstack_database_disk_size_bytes{job="ringstack",node="a",controller="a"}
        values: 100x15
      - series: ringstack_database_disk_size_bytes{job="ringstack",node="a",controller="b"}
        values: 100x15
      - series: ringstack_database_free_bytes{job="ringstack",node="a",controller="a"}
        values: 50 10x15
      - series: ringstack_database_free_bytes{job="ringstack",node="a",controller="b"}
        values: 50 20x15
    alert_rule_test:
      - {alertname: RingstackDatabaseSpaceLow, eval_time: 10m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackDatabaseSpaceLow", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{job="ringstack",controller="a"}', value: 1}

  - name: RingstackJobBacklog
    interval: 1m
    input_series:
      - series: ringstack_job_wait_seconds{job="ringstack",queue="block_job"}
        values: 0+60x20
      - series: ringstack_job_wait_seconds{job="ringstack",queue="compute_job"}
        values: 20x20
    alert_rule_test:
      - {alertname: RingstackJobBacklog, eval_time: 15m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackJobBacklog", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{job="ringstack",queue="block_job"}', value: 1}

  - name: RingstackServersEvacuated
    interval: 1m
    input_series:
      - series: ringstack_automatic_evacuations_total{job="ringstack",node="a"}
        values: 0x5 2x60
    alert_rule_test:
      - {alertname: RingstackServersEvacuated, eval_time: 4m, exp_alerts: []}
      - {alertname: RingstackServersEvacuated, eval_time: 50m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackServersEvacuated", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{job="ringstack"}', value: 1}

  - name: RingstackEvacuationBlocked
    interval: 1m
    input_series:
      - series: ringstack_evacuation_blocked_servers{job="ringstack",node="a",reason="no_valid_host"}
        values: 0 2x10
      - series: ringstack_evacuation_blocked_servers{job="ringstack",node="a",reason="server_busy"}
        values: 0 1 0x9
    alert_rule_test:
      - {alertname: RingstackEvacuationBlocked, eval_time: 3m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackEvacuationBlocked", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{job="ringstack",reason="no_valid_host"}', value: 1}

  - name: RingstackBackupStale
    interval: 1m
    input_series:
      - series: ringstack_backup_last_success_timestamp_seconds{job="ringstack",node="a",location="external"}
        values: -100000+0x70
      - series: ringstack_backup_last_success_timestamp_seconds{job="ringstack",node="a",location="store"}
        values: -80000+0x70
      - series: ringstack_backup_interval_seconds{job="ringstack",node="a"}
        values: 86400x70
      - series: ringstack_backup_last_success_timestamp_seconds{job="ringstack",node="b",location="external"}
        values: -80000+0x70
      - series: ringstack_backup_interval_seconds{job="ringstack",node="b"}
        values: 0x70
    alert_rule_test:
      - {alertname: RingstackBackupStale, eval_time: 59m, exp_alerts: []}
    promql_expr_test:
      - expr: |
          sum without (alertname, alertstate, severity)
            (ALERTS{alertname="RingstackBackupStale", alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{job="ringstack",node="a",location="external"}', value: 1}
