"""Selection and availability checks of the TCP ports on which the cloud listens."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from core.errors import Conflict
from core.real import RealEnv
from ringstack.machine.listener import listener_at

EPHEMERAL_PORT_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
PORTS_MIN, PORTS_MAX = 10_000, 32_768
_allocated_ports: set[int] = set()


def free_port(listen: str) -> int:
    """Return an unused port that no earlier call has returned.

    The port is below the kernel's ephemeral range, so that no outgoing connection takes it while
    the cloud is down.
    """
    end = (
        int(EPHEMERAL_PORT_RANGE.read_text().split()[0])
        if EPHEMERAL_PORT_RANGE.exists()
        else PORTS_MAX
    )
    count = (end if end > 2 * PORTS_MIN else PORTS_MAX) - PORTS_MIN
    while True:
        port = PORTS_MIN + int.from_bytes(RealEnv().random_bytes(4), "big") % count
        try:
            listener_at(listen, port).close()
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            continue
        if port not in _allocated_ports:
            _allocated_ports.add(port)
            return port


def check_ports_free(listen: str, object_port: int, api_port: int) -> None:
    """Raise Conflict if another program uses a port.

    Call this before anything is changed or started.
    """
    if object_port == api_port != 0:
        raise Conflict("PortTaken", f"--object-port and --api-port are both {api_port}")
    for option, port in (("--object-port", object_port), ("--api-port", api_port)):
        try:
            listener_at(listen, port).close()
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno else str(error)
            raise Conflict(
                "PortTaken",
                (
                    f"cannot listen on {listen}:{port} ({reason}): free the port, or choose "
                    f"another with {option}"
                ),
            ) from None
