# Prometheus alert rules for Ringstack. docs/operations/monitoring.md has a section for each alert.
groups:
  - name: ringstack
    rules:
      - alert: RingstackNodeDown
        expr: up{job=~"ringstack.*"} == 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: >-
            Prometheus cannot scrape {{ $labels.instance }}.
          remedy: >-
            Run `ringstack status` on the node. If the cloud runs, check the firewall, the token and
            the certificate.

      - alert: RingstackProcessDown
        expr: ringstack_process_up == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.process }} on {{ $labels.node }} is not ready or does not respond.
          remedy: >-
            Run `ringstack doctor` and `ringstack logs {{ $labels.process }}` on the node.

      - alert: RingstackProcessRestarting
        expr: increase(ringstack_process_restarts_total[15m]) > 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.process }} on {{ $labels.node }} restarts repeatedly.
          remedy: >-
            Find the cause in `ringstack logs {{ $labels.process }}`, and check the kernel log for
            out-of-memory kills.

      - alert: RingstackDeviceDown
        expr: ringstack_device_up == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            Device {{ $labels.device }} on {{ $labels.node }} is not served or is read-only.
          remedy: >-
            Run `ringstack doctor` on the node. Mount the disk again, or use `ringstack ring replace
            {{ $labels.device }}`.

      - alert: RingstackReplicasUnavailable
        expr: sum by (job) (ringstack_missing_replicas{reason="unavailable"}) > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value }} partition replicas are on devices that are down or have failed.
          remedy: >-
            Run `ringstack ring status`. Restore the devices, or replace them so that repair copies
            their data.

      - alert: RingstackRepairBehind
        expr: |
          ringstack_missing_replicas{reason="incomplete"} > 0
          unless on (job) ringstack_rebalance_active == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $value }} partition replicas on {{ $labels.node }} lack data.
          remedy: >-
            Run `ringstack ring status` and `ringstack logs noded`. Check for full devices and a low
            throttle.

      - alert: RingstackRebalanceStalled
        expr: |
          ringstack_rebalance_active == 1
          unless ringstack_rebalance_paused == 1
          unless changes(ringstack_ring_epoch[15m]) > 0
          unless delta(ringstack_rebalance_remaining_bytes[15m]) < 0
          unless delta(ringstack_rebalance_remaining_partitions[15m]) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: >-
            The ring change makes no progress.
          remedy: >-
            Run `ringstack ring status` on {{ $labels.node }}. Restore or replace the devices for
            which the change waits.

      - alert: RingstackDeviceSpaceLow
        expr: ringstack_device_free_bytes / ringstack_device_size_bytes < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            Device {{ $labels.device }} on {{ $labels.node }} has {{ $value | humanizePercentage }}
            free space.
          remedy: >-
            Delete data, or add a disk with `ringstack ring add`.

      - alert: RingstackDeviceFillingUp
        expr: |
          predict_linear(ringstack_device_free_bytes[1d], 7 * 86400) < 0
          and ringstack_device_free_bytes / ringstack_device_size_bytes < 0.4
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            Device {{ $labels.device }} on {{ $labels.node }} will be full within a week.
          remedy: >-
            Add a disk with `ringstack ring add`, or find the source of the growth with `ringstack
            usage`.

      - alert: RingstackDataCorruption
        expr: |
          increase(ringstack_device_damage_found_total[1h]) > 0
          or ringstack_device_damaged_records > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Device {{ $labels.device }} on {{ $labels.node }} has returned corrupt data.
          remedy: >-
            Run `ringstack scrub`, and check the disk's SMART data. Replace the disk if corruption
            recurs.

      - alert: RingstackDataUnreadable
        expr: max by (job, kind, id) (ringstack_damaged_data) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Clients cannot use {{ $labels.kind }} {{ $labels.id }}, because all replicas are damaged.
          remedy: >-
            Bring back every device that is down. Then run `ringstack doctor`, which names the
            repair.

      - alert: RingstackErrorRateHigh
        expr: |
          sum by (job, node, api) (rate(ringstack_request_seconds_count{status="5xx"}[5m]))
            / sum by (job, node, api) (rate(ringstack_request_seconds_count[5m])) > 0.05
          and sum by (job, node, api) (rate(ringstack_request_seconds_count{status="5xx"}[5m])) > 0.05
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the {{ $labels.api }} requests on {{ $labels.node
            }} fail.
          remedy: >-
            Run `ringstack doctor`, and look for status 5xx in `ringstack logs`.

      - alert: RingstackReadLatencyHigh
        expr: |
          histogram_quantile(0.99, sum by (job, node, le) (
            rate(ringstack_request_seconds_bucket{api=~"s3|swift", method=~"GET|HEAD"}[5m])
          )) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            The slowest 1% of object reads on {{ $labels.node }} take {{ $value | humanizeDuration
            }}.
          remedy: >-
            Check the CPU load and the disks of the node. `ringstack why request ID` explains a slow
            request.

      - alert: RingstackPeerUnreachable
        expr: ringstack_peers{state="unreachable"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.node }} cannot reach {{ $value }} other nodes.
          remedy: >-
            Run `ringstack node list` on the node. Start the missing nodes, or check the network
            between the nodes.

      - alert: RingstackBucketEventsDelayed
        expr: max by (job) (ringstack_bucket_events_delay_seconds) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Bucket events have been waiting for {{ $value | humanizeDuration }}.
          remedy: >-
            Run `ringstack doctor` to see the buckets, their destinations and the last errors.

      - alert: RingstackBucketEventsDropped
        expr: sum by (job) (increase(ringstack_bucket_events_dropped_total[15m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Bucket events have been dropped.
          remedy: >-
            Search `ringstack logs proxy` for "dropping events" to see the buckets and the reasons.

      - alert: RingstackBucketReplicationDelayed
        expr: max by (job) (ringstack_bucket_replication_lag_seconds) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Bucket replication is {{ $value | humanizeDuration }} behind.
          remedy: >-
            Run `ringstack doctor` to see the buckets, their destinations and the last errors.

      - alert: RingstackBucketReplicationFailed
        expr: sum by (job) (increase(ringstack_bucket_replication_failed_total[15m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Some objects could not be replicated.
          remedy: >-
            Search `ringstack logs proxy` for "replication of". Fix the cause, and run
            `ringstack replication retry BUCKET`.

      - alert: RingstackClockOffset
        expr: |
          abs(ringstack_clock_timestamp_seconds - timestamp(ringstack_clock_timestamp_seconds)) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The clock of {{ $labels.node }} is off by {{ $value | humanizeDuration }}.
          remedy: >-
            Check time synchronization on the node and on the Prometheus server with `timedatectl`.

      - alert: RingstackCertificateExpiring
        expr: ringstack_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The HTTPS certificate of {{ $labels.node }} expires in {{ $value | humanizeDuration }}.
          remedy: >-
            Replace the certificate files. A restart of the cloud renews a self-signed certificate.

      - alert: RingstackDatabaseDown
        expr: ringstack_database_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            The API process on {{ $labels.node }} cannot write to the database.
          remedy: >-
            Read `ringstack logs apid`. Check the PostgreSQL server, or the free space in the data
            directory.

      - alert: RingstackControllerDown
        expr: |
          count by (job, controller) (
            max by (job, controller, component) (ringstack_controller_up) == 0
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            etcd or PostgreSQL on controller {{ $labels.controller }} does not work.
          remedy: >-
            Run `ringstack ha status`. Start the node, or use `ringstack ha replace` if it is lost.

      - alert: RingstackNoQuorum
        expr: max by (job) (sum by (job, node) (ringstack_controller_up{component="etcd"})) < 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Fewer than two etcd members have a quorum, so PostgreSQL has no primary.
          remedy: >-
            Run `ringstack ha status`. Start the controllers that are down, or repair the network
            between them.

      - alert: RingstackNoSynchronousStandby
        expr: max by (job) (ringstack_database_synchronous_standbys) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            PostgreSQL has no synchronous standby, so no change can be committed.
          remedy: >-
            Run `ringstack ha status`, and read `ringstack logs patroni` on the standbys.

      - alert: RingstackReplicationLag
        expr: max by (job, controller) (ringstack_database_lag_bytes) > 16 * 1024 * 1024
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The PostgreSQL standby on {{ $labels.controller }} is {{ $value | humanize1024 }}B
            behind.
          remedy: >-
            Check the disk, the CPU load and the network of the node, and read `ringstack logs
            patroni`.

      - alert: RingstackNoPrimaryNode
        expr: max by (job) (ringstack_primary_node) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            No node performs the duties of the primary node.
          remedy: >-
            Run `ringstack doctor`, and read `ringstack logs noded` on the controllers.

      - alert: RingstackDatabaseSpaceLow
        expr: |
          min by (job, controller) (ringstack_database_free_bytes / ringstack_database_disk_size_bytes)
            < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The database disk of {{ $labels.controller }} has {{ $value | humanizePercentage }} free
            space.
          remedy: >-
            Free some space on the node, because etcd and PostgreSQL stop on a full disk.

      - alert: RingstackJobBacklog
        expr: max by (job, queue) (ringstack_job_wait_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            A job in {{ $labels.queue }} has waited {{ $value | humanizeDuration }} for a worker.
          remedy: >-
            Look for failing jobs in `ringstack logs apid`, and for hosts that are down in
            `ringstack doctor`.

      - alert: RingstackServersEvacuated
        expr: sum by (job) (increase(ringstack_automatic_evacuations_total[30m])) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            A host has failed, and servers were evacuated automatically.
          remedy: >-
            Find the host with `openstack compute service list`, and the servers with
            `openstack server migration list --type evacuation`.

      - alert: RingstackEvacuationBlocked
        expr: max by (job, reason) (ringstack_evacuation_blocked_servers) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value }} servers with HA_Enabled=True remain on a host that is down
            ({{ $labels.reason }}).
          remedy: >-
            Read `ringstack logs apid`. Restart the host, free capacity, or run
            `openstack server evacuate`.

      - alert: RingstackBackupStale
        expr: |
          time() - ringstack_backup_last_success_timestamp_seconds
            > ignoring (location) group_left ()
          (ringstack_backup_interval_seconds > 0 or ringstack_backup_interval_seconds + 86400) + 7200
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            There is no recent backup in the location {{ $labels.location }}.
          remedy: >-
            Run `ringstack doctor` on {{ $labels.node }}. For an external copy, set backup.repository.
            Only that location holds objects and volumes, in addition to the database and the keys.
