"""A node's description of itself, with which commands and the console compare the nodes."""

from __future__ import annotations

import contextlib
import hmac
import shutil

import msgspec

from core.auth.identity_address import locate_identity_service
from core.format_record import read_formats
from core.installation import Installation
from core.node_health import certificate_problem
from core.runtime.daemon_state import DaemonState
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.cluster_state.settings import items, local_copy

ON, OFF = "on", "off"
DIGEST_CHARS = 8


class NodeReport(msgspec.Struct, frozen=True):
    """The reply to `wire.REPORT`.

    Attributes:
        wall_us: The node's clock.
        release: The release that started the node, with the newest shared format that it supports.
        settings: The applied value of each item that nodes should have in common, by its label.
            A switch is `ON`, and any other value is a keyed digest. A default has no entry.
        certificate_problem: The reason why clients reject the HTTPS certificate, or "".
        api_problem: The reason why the API process does not serve, "" if it does, or None if the
            node runs none.
        free_bytes: The free space on the disk of the data directory.
    """

    wall_us: int
    release: str
    settings: dict[str, str]
    certificate_problem: str = ""
    api_problem: str | None = None
    free_bytes: int = 0


def build_report(installation: Installation, now_us: int) -> NodeReport:
    """Return this node's report. Raises OSError, and Corrupt for a damaged file."""
    config, release = installation.config(), read_formats(installation).release
    runs_apis = locate_identity_service(installation, config).here
    return NodeReport(
        now_us,
        f"{release.version} (format {release.newest})",
        _compared_settings(installation),
        certificate_problem(config, now_us),
        _api_problem(installation) if runs_apis else None,
        shutil.disk_usage(installation.data).free,
    )


def _compared_settings(installation: Installation) -> dict[str, str]:
    config, key = installation.config(), installation.secrets().cluster_key
    values = items.setting_values(config) | local_copy.scan(installation).contents
    for name in () if has_controllers(installation) else items.DATABASE_ITEMS:
        values.pop(name, None)
    # `compute` in `without` only means that one machine runs no guests.
    values["without"] = ",".join(sorted(set(config.without) - {"compute"})).encode() or None
    values["plain_links"] = b"true" if config.plain_links else None

    def describe(value: bytes) -> str:
        digest = hmac.new(key, b"compared setting " + value, "sha256").hexdigest()
        return ON if value == b"true" else digest[:DIGEST_CHARS]

    return {items.label(name): describe(v) for name, v in values.items() if v is not None}


def _api_problem(installation: Installation) -> str:
    states: list[DaemonState] = []
    with contextlib.suppress(FileNotFoundError):  # The supervisor has not finished its start.
        states = msgspec.json.decode(installation.state_file.read_bytes(), type=list[DaemonState])
    for state in states:
        if state.name == "apid" and state.waiting_for:
            return f"apid is waiting for {state.waiting_for}"
        if state.name == "apid" and state.ready:
            return "apid does not respond" if state.silent else ""
    return "apid is not running" if states else ""
