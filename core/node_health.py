"""The conditions under which a node fails the health checks of both client ports.

The node daemon compares the clocks of the nodes. While this node's clock is wrong, a file holds
the difference for the processes that serve `/healthcheck`.
"""

from __future__ import annotations

import contextlib
import datetime as dt

from core.clock_skew import SKEW_MAX_S, describe_skew
from core.http.server_certificate import certificate_validity
from core.installation import Config, Installation
from core.real import write_durably

NO_QUORUM = "too few storage devices are reachable"


def record_clock_skew(installation: Installation, skew_s: float) -> None:
    """Store by how much this node's clock is ahead of the cloud's time. Raises OSError."""
    if abs(skew_s) <= SKEW_MAX_S:
        installation.clock_skew_file.unlink(missing_ok=True)
    elif abs(_recorded_skew_s(installation) - skew_s) > SKEW_MAX_S / 10:
        write_durably(installation.clock_skew_file, str(round(skew_s)).encode())


def _recorded_skew_s(installation: Installation) -> int:
    with contextlib.suppress(FileNotFoundError):
        return int(installation.clock_skew_file.read_bytes())
    return 0


def certificate_problem(config: Config, now_us: int) -> str:
    """Return the reason why clients reject the node's HTTPS certificate at present, or ""."""
    if (validity := certificate_validity(config)) is None:
        return ""
    (start, end), now = validity, dt.datetime.fromtimestamp(now_us / 1e6, dt.UTC)
    if now > end:
        return f"the HTTPS certificate expired on {end:%Y-%m-%d}"
    return f"the HTTPS certificate is not valid before {start:%Y-%m-%d %H:%M} UTC" * (now < start)


def health_problem(
    installation: Installation, config: Config, now_us: int, *, has_quorum: bool
) -> str:
    """Return the reason why this node cannot serve its clients, or ""."""
    if installation.initializing_file.exists():
        return "the initial users and buckets do not exist yet"
    if skew_s := _recorded_skew_s(installation):
        return f"the clock of this node is {describe_skew(skew_s)}"
    return certificate_problem(config, now_us) or ("" if has_quorum else NO_QUORUM)
