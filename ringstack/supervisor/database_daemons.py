"""The daemons of the managed database cluster that a node runs. Only cluster nodes import this."""

from __future__ import annotations

import contextlib

from core.errors import Corrupt
from core.installation import CONFIG, Config, Installation
from core.rpc.mtls import MEMBERSHIP_FILE, Trust
from ringstack.noded.database_cluster.api_pause import is_paused
from ringstack.noded.database_cluster.layout import ETCD, HAPROXY, PATRONI, controllers_of
from ringstack.noded.database_cluster.record import is_managed, read_record, record_path
from ringstack.supervisor.daemon import DaemonSpec

STOP_TIMEOUT_S = 40.0  # Allows for a switchover, or for PostgreSQL's shutdown checkpoint.


def database_specs(installation: Installation, config: Config) -> list[DaemonSpec]:
    """Return the specs of HAProxy, etcd and Patroni, as far as this node runs them."""
    arguments = ("ringstack.noded.database_cluster.main", "--data", str(installation.data))
    return [
        DaemonSpec(
            name,
            0,
            (*arguments, name),
            low_memory=True,
            stop_order=position,
            is_optional=True,
            stop_timeout_s=STOP_TIMEOUT_S,
        )
        for position, name in enumerate(_daemon_names(installation, config))
    ]


def _daemon_names(installation: Installation, config: Config) -> list[str]:
    """Return the daemons in their stop order, which `database_cluster.programs` explains."""
    try:
        record = read_record(installation)
    except (Corrupt, OSError):  # Storage must start. Each daemon reports the error and waits.
        is_controller = config.node in Trust(installation.identity).membership().controllers
        return [HAPROXY, ETCD, PATRONI] if is_controller else [HAPROXY]
    if record and record.seat:
        membership = Trust(installation.identity).membership()
        # A controller that was replaced while it was down still has its seat.
        if config.node in controllers_of(record.cluster, membership):
            return [HAPROXY, ETCD, PATRONI]
    return [HAPROXY] if record or is_managed(config.database) else []


def settings_stamp(installation: Installation) -> list[object]:
    """Return a value that changes whenever `ringstack ha` may have changed the node's daemons."""
    stamp: list[object] = [is_paused(installation)]
    membership = installation.identity / MEMBERSHIP_FILE
    for path in (installation.data / CONFIG, record_path(installation), membership):
        with contextlib.suppress(FileNotFoundError):
            status = path.stat()
            stamp.append((status.st_ino, status.st_mtime_ns))
    return stamp
