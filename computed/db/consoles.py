"""Serial console output, and ten-minute tokens for VNC and serial consoles."""

from __future__ import annotations

import base64
import hashlib
from urllib.parse import quote

import msgspec

from computed.access import get_authorized_server
from computed.contract import SERIAL, VNC
from computed.db import servers
from computed.service import Service
from computed.tables import server as tables
from computed.tables.server import ConsoleRow, ServerRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.errors import NotFound, Unavailable
from core.sql import rows

PATH = "/screen"  # Where `computed.console_proxy` is served, next to the APIs.
PREFIX = "rsc1."  # Lets log redaction recognize tokens (core/observability/redaction.py).
TOKEN_BYTES = 24
TOKEN_LIFETIME_US = 600_000_000
KINDS = {("vnc", "novnc"): VNC, ("serial", "serial"): SERIAL}
UNSUPPORTED_TYPES = {
    ("vnc", "xvpvnc"),
    ("spice", "spice-html5"),
    ("rdp", "rdp-html5"),
    ("mks", "webmks"),
}
UNSUPPORTED_TYPES |= {("spice", "spice-direct")}


async def get_output(service: Service, row: ServerRow) -> str:
    """Return a server's serial console output.

    Raises:
        Fault: 404 if the host is unreachable, or 409 if the server is not ready.
    """
    host = servers.check_on_host(row)
    try:
        log_bytes = await service.agents.log(host, row["id"])
    except NotFound:
        return ""
    except Unavailable as error:
        raise Fault(404, f"Unable to get console log of the server: {error.message}") from None
    return log_bytes.decode("utf-8", "replace")


def kind_of(protocol: str, console_type: str) -> str:
    """Return the internal console kind for a protocol and type, or raise Fault 400."""
    kind = KINDS.get((protocol, console_type))
    if kind is None:
        label = f"{protocol}/{console_type}"[:80]
        raise bad_request(
            f"Unavailable console type {label}."
            if (protocol, console_type) in UNSUPPORTED_TYPES
            else f"Invalid console type {label}"
        )
    return kind


async def open_console(service: Service, call: ApiRequest, protocol: str, console_type: str) -> str:
    """Create a token and return a console URL for the server in the path.

    Raises:
        Fault: 400 for an unsupported type, 404 for an unknown server, or 409 if it is not active.
    """
    kind = kind_of(protocol, console_type)
    async with service.database.read() as db:
        row = await get_authorized_server(db, call)
        if row["vm_state"] != "active" or not row["host"]:
            raise conflict("Instance not yet ready")
    token = PREFIX + base64.urlsafe_b64encode(service.env.random_bytes(TOKEN_BYTES)).decode()
    entry: ConsoleRow = {
        "id": hashlib.sha256(token.encode()).hexdigest(),
        "server_id": row["id"],
        "kind": kind,
        "host": row["host"],
        "port": 0,
        "identity": msgspec.to_builtins(call.identity),
        "expires_us": service.now_us() + TOKEN_LIFETIME_US,
    }
    async with service.database.write() as db:
        await rows.insert(db, tables.console, entry)
    base_url = call.base.rpartition("/")[0] + PATH
    if kind == SERIAL:
        return f"ws{base_url.removeprefix('http')}/{SERIAL}?token={token}"
    return f"{base_url}/vnc_lite.html?path={quote(f'{PATH}/{VNC}?token={token}', safe='')}"


async def get_by_token(service: Service, token: str) -> ConsoleRow | None:
    """Return a token's console entry with the server's current host.

    Return None if the token is unknown or expired, has no identity (from an earlier release), or
    its server is gone.
    """
    async with service.database.read() as db:
        token_hash = hashlib.sha256(token.encode()).hexdigest()
        row = await rows.by_id(db, tables.console, token_hash)
        server = None if row is None else await rows.by_id(db, servers.TABLE, row["server_id"])
    if row is None or row["expires_us"] < service.now_us() or not row["identity"]:
        return None
    if server is None or server["deleted_us"] or not server["host"]:
        return None
    return {**row, "host": server["host"]}
