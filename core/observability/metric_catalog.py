"""The declaration of every metric that Ringstack exports. Pure.

Names follow the Prometheus conventions: base units, and `_total` for counters. A label value comes
from a fixed set, or names a node, process or device. It never comes from a client.

After a change, run `python -m tools.metric_reference` to update docs/reference/metrics.md.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

Kind = Literal["counter", "gauge", "histogram"]
UNITS = ("bytes", "seconds", "ratio")


class Metric(NamedTuple):
    """A metric family. `labels` omits `node` and `process`, which the node daemon adds."""

    name: str
    kind: Kind
    help: str
    labels: tuple[str, ...]
    section: str  # The heading in the reference page.

    @property
    def unit(self) -> str:
        """The unit with which the name ends, or "" for a count or a flag."""
        suffix = self.name.removesuffix("_total").rpartition("_")[2]
        return suffix if suffix in UNITS else ""

    def sample(self, value: float, *label_values: str) -> Sample:
        """Return a sample with one value for each of `labels`."""
        return Sample(self, dict(zip(self.labels, label_values, strict=True)), float(value))


class Sample(NamedTuple):
    """The current value of one counter or gauge series."""

    metric: Metric
    labels: dict[str, str]
    value: float


METRICS: dict[str, Metric] = {}


class _Section(NamedTuple):
    title: str

    def declare(self, kind: Kind, suffix: str, help_text: str, labels: tuple[str, ...]) -> Metric:
        name = f"ringstack_{suffix}"
        METRICS[name] = Metric(name, kind, help_text, labels, self.title)
        return METRICS[name]

    def gauge(self, suffix: str, help_text: str, *labels: str) -> Metric:
        return self.declare("gauge", suffix, help_text, labels)

    def counter(self, suffix: str, help_text: str, *labels: str) -> Metric:
        return self.declare("counter", suffix, help_text, labels)


_node = _Section("Node")
BUILD_INFO = _node.gauge(
    "build_info", "Always 1. The labels identify the running release.", "version", "data_format"
)
CLOCK = _node.gauge("clock_timestamp_seconds", "Unix time on this node when the scrape began.")
PEERS = _node.gauge(
    "peers",
    "Other nodes of the cluster, by the result of the latest poll: reachable or unreachable.",
    "state",
)
PRIMARY_NODE = _node.gauge(
    "primary_node", "1 if this node performs the duties of the primary node, otherwise 0."
)
CERTIFICATE_EXPIRY = _node.gauge(
    "certificate_expiry_timestamp_seconds",
    "Unix time at which the HTTPS certificate expires. Absent without a certificate.",
)
BACKUP_TIME = _node.gauge(
    "backup_last_success_timestamp_seconds",
    "Unix time of the newest backup, or 0 if there is none. The location is store (the cloud's "
    "own object store), external, or repository (all data). Only the primary node reports it.",
    "location",
)
BACKUP_INTERVAL = _node.gauge(
    "backup_interval_seconds", "Time between scheduled backups, or 0 if they are disabled."
)

_processes = _Section("Processes")
PROCESS_UP = _processes.gauge(
    "process_up", "1 if the daemon is ready and returned its metrics in time, otherwise 0."
)
PROCESS_RESTARTS = _processes.counter(
    "process_restarts_total", "Restarts of the daemon after a crash or a hang."
)
PROCESS_CPU = _processes.counter(
    "process_cpu_seconds_total", "User and system CPU time that the daemon has used."
)
PROCESS_MEMORY = _processes.gauge(
    "process_resident_memory_bytes", "Resident memory of the daemon, including mapped files."
)

_requests = _Section("Requests")
REQUESTS = _requests.declare(
    "histogram",
    "request_seconds",
    "Time until the response headers were ready, by status class. It includes an upload's body.",
    ("api", "method", "status"),
)
RECORD_CACHE_HITS = _requests.counter(
    "record_cache_hits_total", "Object records that a proxy served from its cache."
)
RECORD_CACHE_SIZE = _requests.gauge(
    "record_cache_size_bytes", "Memory that the record cache of a proxy uses."
)
BUCKET_EVENTS_DROPPED = _requests.counter(
    "bucket_events_dropped_total",
    "Bucket events whose destination was missing or denied the bucket, or whose backlog was full.",
)
BUCKET_EVENTS_WAITING = _requests.gauge(
    "bucket_events_waiting", "Bucket events of the whole cloud that are not yet delivered."
)
BUCKET_EVENTS_DELAY = _requests.gauge(
    "bucket_events_delay_seconds", "Age of the oldest bucket event that is not yet delivered."
)
REPLICATION_FAILED = _requests.counter(
    "bucket_replication_failed_total", "Versions whose replication status became FAILED."
)
REPLICATION_WAITING = _requests.gauge(
    "bucket_replication_waiting", "Changes of the whole cloud that are not yet replicated."
)
REPLICATION_LAG = _requests.gauge(
    "bucket_replication_lag_seconds", "Age of the oldest change that is not yet replicated."
)
STORAGE_CALLS = _requests.counter(
    "storage_calls_total",
    "Calls that a storage daemon received from proxies and from background work.",
    "operation",
)

_devices = _Section("Devices")
DEVICE_UP = _devices.gauge(
    "device_up",
    "1 if this node serves the device and the device accepts writes, otherwise 0.",
    "device",
)
DEVICE_WRITABLE = _devices.gauge(
    "device_writable",
    "0 if the device became read-only after an I/O error. Absent if the device is not served.",
    "device",
)
DEVICE_RESYNCING = _devices.gauge(
    "device_resyncing",
    "1 while the device recovers possibly lost records and takes no part in quorums.",
    "device",
)
DEVICE_SIZE = _devices.gauge(
    "device_size_bytes", "Size of the device's file system, which devices may share.", "device"
)
DEVICE_FREE = _devices.gauge(
    "device_free_bytes", "Available space on the device's file system.", "device"
)
DEVICE_USED = _devices.gauge(
    "device_used_bytes",
    "Size of the device's log, including deleted data that awaits compaction.",
    "device",
)
DEVICE_LIVE = _devices.gauge(
    "device_live_bytes", "Size of the records in the device's log that are in use.", "device"
)
DEVICE_BLOBS = _devices.gauge(
    "device_blobs", "Replicas and fragments of blobs on the device.", "device"
)
DEVICE_REGISTERS = _devices.gauge(
    "device_registers", "Replicas of registers on the device.", "device"
)
DEVICE_DAMAGED = _devices.gauge(
    "device_damaged_records", "Corrupt records that repair has not replaced yet.", "device"
)
DEVICE_DAMAGE_FOUND = _devices.counter(
    "device_damage_found_total", "Corrupt records that reads and the scrub have found.", "device"
)
DAMAGED_DATA = _devices.gauge(
    "damaged_data",
    "1 for data that no replica can supply: `queue_log` or `queue_messages` of a project, a "
    "`volume`, `telemetry` or `telemetry_points`.",
    "kind",
    "id",
)
SCRUB_PROGRESS = _devices.gauge(
    "device_scrub_progress_ratio",
    "Share of the device's log that the current scrub round has verified.",
    "device",
)
SCRUB_ROUNDS = _devices.counter(
    "device_scrub_rounds_total", "Completed scrub rounds of the device.", "device"
)

_replication = _Section("Replication")
MISSING_REPLICAS = _replication.gauge(
    "missing_replicas",
    "Partition replicas that are unavailable (the device is down or has failed) or incomplete "
    "(the device lacks data), as of the latest repair pass. Add the values of all nodes.",
    "reason",
)
REPAIR_BYTES = _replication.counter(
    "repair_bytes_total",
    "Data that this node copied for repair and rebalancing, by kind: blob or register.",
    "kind",
)
RING_EPOCH = _replication.gauge("ring_epoch", "Number of the ring epoch in force on this node.")
REBALANCE_ACTIVE = _replication.gauge(
    "rebalance_active", "1 while a ring change is in progress. Only the primary node reports it."
)
REBALANCE_PAUSED = _replication.gauge(
    "rebalance_paused", "1 while the operator has paused data movement."
)
REBALANCE_BYTES = _replication.gauge(
    "rebalance_remaining_bytes",
    "Data that the current step of the ring change must still move. A change can have several "
    "steps.",
)
REBALANCE_PARTITIONS = _replication.gauge(
    "rebalance_remaining_partitions",
    "Partitions whose blobs or registers the current step of the ring change must still move.",
)
LIFECYCLE_ACTIONS = _replication.counter(
    "lifecycle_actions_total",
    "Actions of bucket lifecycle rules: expire_object, expire_version, abort_upload or transition.",
    "action",
)

_database = _Section("Database cluster")
CONTROLLER_UP = _database.gauge(
    "controller_up",
    "1 if a controller's component works: etcd with a quorum, or postgresql as the primary or a "
    "synchronous standby. Every controller reports this section, for all three controllers.",
    "controller",
    "component",
)
DATABASE_PRIMARY = _database.gauge(
    "database_primary", "1 if the controller runs the PostgreSQL primary.", "controller"
)
DATABASE_STANDBYS = _database.gauge(
    "database_synchronous_standbys",
    "Standbys that can confirm a commit. Absent while no PostgreSQL primary is reachable.",
)
DATABASE_LAG = _database.gauge(
    "database_lag_bytes", "WAL that a standby has not replayed yet.", "controller"
)
DATABASE_FREE = _database.gauge(
    "database_free_bytes", "Free space on the disk of etcd and PostgreSQL.", "controller"
)
DATABASE_SIZE = _database.gauge(
    "database_disk_size_bytes", "Size of the disk of etcd and PostgreSQL.", "controller"
)

_control_plane = _Section("Control plane")
DATABASE_UP = _control_plane.gauge(
    "database_up", "1 if the API process completed a write transaction in the last 30 seconds."
)
JOBS = _control_plane.gauge(
    "jobs", "Background jobs that are queued, running or waiting for a retry.", "queue"
)
JOB_WAIT = _control_plane.gauge(
    "job_wait_seconds",
    "Longest time that a due job has waited for a worker. Copies, backups and imports are omitted.",
    "queue",
)
BLOCK_EXPORTS = _control_plane.gauge("block_exports", "Volumes that this node exports over NBD.")
COMPUTE_MACHINES = _control_plane.gauge(
    "compute_machines", "Guests that the hypervisor of this node reports, running or not."
)
EVACUATIONS = _control_plane.counter(
    "automatic_evacuations_total",
    "Evacuations of servers from dead hosts that this process started.",
)
EVACUATION_BLOCKED = _control_plane.gauge(
    "evacuation_blocked_servers",
    "Servers with `HA_Enabled=True` that remain on a silent host after the threshold.",
    "reason",
)
NETWORK_FAULTS = _control_plane.gauge(
    "network_faults", "Network resources that the agent failed to configure in its latest pass."
)
NETWORK_STEPS = _control_plane.counter(
    "network_steps_total", "Changes that the network agent has applied to the kernel."
)
BALANCERS = _control_plane.gauge("balancers", "Load balancers on this host.")
BALANCER_FAULTS = _control_plane.gauge(
    "balancer_faults", "Load balancers whose HAProxy the agent failed to configure or to start."
)
BALANCER_RESTARTS = _control_plane.counter(
    "balancer_restarts_total", "Restarts of HAProxy after it exited or lost its interface."
)
BALANCER_CONNECTIONS = _control_plane.gauge(
    "balancer_connections", "Open client connections of this host's load balancers."
)
BALANCER_MEMBERS = _control_plane.gauge(
    "balancer_members", "Monitored pool members, by status: online, draining or error.", "status"
)
METER_RECENT_POINTS = _control_plane.gauge(
    "meter_recent_points", "Telemetry points that meterd holds in memory and has not compacted."
)

_queues = _Section("Queues")
QUEUES = _queues.gauge(
    "queues", "Queues in the projects that this node owns, including those of subscriptions."
)
QUEUE_MESSAGES = _queues.gauge(
    "queue_messages", "Stored messages that are `visible`, `in_flight` or `delayed`.", "state"
)
QUEUE_BYTES = _queues.gauge("queue_message_bytes", "Total size of the stored messages.")
QUEUE_OLDEST_AGE = _queues.gauge(
    "queue_oldest_message_age_seconds", "Age of the oldest message in any queue."
)
QUEUE_THROTTLED = _queues.counter(
    "queue_throttled_total", "Requests that were rejected because of a project's request limits."
)
QUEUE_FORWARDED = _queues.counter(
    "queue_forwarded_total", "Requests that were forwarded to the node that owns the project."
)
