"""A node's report of its readiness for the database cluster. Nothing here changes the node."""

from __future__ import annotations

import os
import shutil
import socket

import msgspec

from core import node_ports
from core.errors import describe
from core.format_record import read_formats
from core.installation import Config, Installation
from core.node_ports import node_port
from core.runtime.daemon_state import DaemonState
from ringstack.noded.database_cluster import packages
from ringstack.noded.database_cluster.layout import Record, host_of, loopback_host
from ringstack.noded.database_cluster.messages import EXTERNAL, MANAGED, NodeReport
from ringstack.noded.database_cluster.record import is_managed, read_record
from ringstack.noded.database_cluster.seat_files import parent_directory, remaining_files


def inspect_node(
    installation: Installation, config: Config, wall_us: int, *, is_controller: bool
) -> NodeReport:
    """Return the report of this node. `config` is the configuration that the node daemon uses."""
    record, daemons = read_record(installation), supervised_daemons(installation)
    directory = parent_directory(installation)
    existing = next(path for path in (directory, *directory.parents) if path.exists())
    ports = _required_ports(installation.config(), record, is_controller=is_controller)
    return NodeReport(
        wall_us,
        read_formats(installation).active,
        is_root=not os.geteuid(),
        missing_packages=tuple(packages.missing_packages(is_controller=is_controller)),
        postgresql_versions=tuple(packages.postgresql_versions()),
        port_problems=tuple(filter(None, (_port_problem(*port) for port in ports))),
        directory=str(directory),
        free_bytes=shutil.disk_usage(existing).free,
        without=config.without,
        cluster_id="" if record is None else record.cluster.id,
        seat=None if record is None else record.seat,
        database=config.database and (MANAGED if is_managed(config.database) else EXTERNAL),
        daemons=daemons,
        seat_files=remaining_files(installation, record),
    )


def supervised_daemons(installation: Installation) -> dict[str, str]:
    """Return the supervisor's daemons, each with "" if it is ready, or else the reason."""
    try:
        states = msgspec.json.decode(installation.state_file.read_bytes(), type=list[DaemonState])
    except FileNotFoundError:
        return {}
    return {state.name: "" if state.ready else _delay_of(state) for state in states}


def _delay_of(state: DaemonState) -> str:
    return f"waiting for {state.waiting_for}" if state.waiting_for else "starting"


def _required_ports(
    config: Config, record: Record | None, *, is_controller: bool
) -> list[tuple[str, str, int]]:
    """Return the purpose, host and number of each port that the node does not use yet."""
    address = config.cluster_listen
    assert address is not None
    host, loopback = host_of(address), loopback_host(address)
    offsets = [] if record else [("HAProxy", loopback, node_ports.DATABASE_PROXY)]
    if is_controller and not (record and record.seat):
        offsets += [
            ("etcd", loopback, node_ports.ETCD_CLIENT),
            ("etcd", host, node_ports.ETCD_PEER),
            ("Patroni", host, node_ports.PATRONI),
            ("PostgreSQL", host, node_ports.POSTGRESQL),
        ]
    ports = [(name, bind_host, node_port(address, offset)) for name, bind_host, offset in offsets]
    if config.identity:
        ports.append(("the APIs", config.listen, config.api_port))
    return ports


def _port_problem(purpose: str, host: str, port: int) -> str:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.create_server((host.strip("[]"), port), family=family).close()
    except (OSError, OverflowError) as error:
        reason = os.strerror(number) if (number := getattr(error, "errno", 0)) else describe(error)
        return f"{purpose} cannot listen on {host}:{port} ({reason})"
    return ""
