"""The choice of the port at which Prometheus scrapes a node.

An automatic port is chosen at the first start and stored. It never prevents a start.
"""

from __future__ import annotations

import errno
import logging
import os
import socket

import msgspec

from core.errors import Conflict
from core.installation import Config, Installation
from core.settings.metrics import DEFAULT_PORT
from ringstack.machine.listener import listener_at
from ringstack.machine.ports import free_port

log = logging.getLogger("ringstack.supervisor")

DEFAULT_CLIENT_PORTS = (8080, 5000)
CLUSTER_PORT_COUNT = 256


def metrics_address(config: Config) -> tuple[str, int]:
    """Return the bind address and the port of `/metrics`. The port is 0 until one is chosen."""
    return config.metrics.listen or config.listen, config.metrics.port or config.chosen_metrics_port


def check_metrics_address(config: Config) -> None:
    """Raise Conflict if the operator has configured an address or a port that cannot be used."""
    settings = config.metrics
    if settings.port in {config.object_port, config.api_port} - {0}:
        raise Conflict(
            "PortTaken", f"metrics.port {settings.port} is also a client port: choose another"
        )
    if not settings.port and not settings.listen:
        return
    host, _ = metrics_address(config)
    try:
        listener_at(host, settings.port).close()
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
        raise Conflict(
            "PortTaken",
            f"cannot serve /metrics on {host}:{settings.port} ({reason}): free the port, or change "
            "metrics.port or metrics.listen with `ringstack config set`",
        ) from None


def open_metrics_listener(installation: Installation) -> socket.socket:
    """Open the listening socket of `/metrics`, choosing and storing its port if necessary.

    If another program has the stored port, a temporary port is used until the next start.

    Raises:
        OSError: The configured address or port cannot be used.
    """
    config = installation.config()
    host, port = metrics_address(config)
    if config.metrics.port:
        return listener_at(host, port)
    if port:
        if (listener := _try_listen(host, port)) is None:
            log.warning("port %d is in use, so /metrics has a temporary port", port)
        return listener or listener_at(host, 0)
    # A cloud on other ports leaves the default to the machine's main cloud, which may be stopped.
    is_default = (config.object_port, config.api_port) == DEFAULT_CLIENT_PORTS
    port = DEFAULT_PORT if is_default else free_port(host)
    while port in _cluster_ports(config) or (listener := _try_listen(host, port)) is None:
        port = free_port(host)
    chosen = msgspec.structs.replace(config, chosen_metrics_port=port)
    try:
        installation.write_config(chosen)
    except OSError as error:  # A full disk must not prevent the start.
        log.warning("the port of /metrics could not be stored: %s", error)
    return listener


def _cluster_ports(config: Config) -> range:
    """Return the ports that the node daemon and the storage daemons may open later."""
    if config.cluster_listen is None:
        return range(0)
    first = int(config.cluster_listen.rpartition(":")[2])
    return range(first, first + CLUSTER_PORT_COUNT)


def _try_listen(host: str, port: int) -> socket.socket | None:
    try:
        return listener_at(host, port)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return None
