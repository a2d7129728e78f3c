"""Serial console output, and ten-minute tokens for VNC and serial consoles."""

from __future__ import annotations

import base64
import hashlib
from urllib.parse import quote

import msgspec

from computed import bare_metal
from computed.contract import SERIAL, VNC
from computed.db import servers
from computed.errors import conflict, invalid, not_found
from computed.service import Service
from computed.tables import server as tables
from computed.tables.server import ConsoleRow, ServerRow
from core.auth.identity import Identity
from core.errors import NotFound, Unavailable
from core.sql import rows
from core.sql.database import Connection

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
        NotFound: The host is unreachable.
        Conflict: The server is not ready.
    """
    bare_metal.check_action(row, "os-getConsoleOutput")
    host = servers.check_on_host(row)
    try:
        log_bytes = await service.agents.log(host, row["id"])
    except NotFound:
        return ""
    except Unavailable as error:
        raise not_found(f"Unable to get console log of the server: {error.message}") from None
    return log_bytes.decode("utf-8", "replace")


def kind_of(protocol: str, console_type: str) -> str:
    """Return the internal console kind for a protocol and type, or raise Refused."""
    kind = KINDS.get((protocol, console_type))
    if kind is None:
        label = f"{protocol}/{console_type}"[:80]
        raise invalid(
            f"Unavailable console type {label}."
            if (protocol, console_type) in UNSUPPORTED_TYPES
            else f"Invalid console type {label}"
        )
    return kind


async def create_token(
    db: Connection, service: Service, identity: Identity, row: ServerRow, kind: str
) -> str:
    """Return a new token for a server's console, or raise Conflict if the server is not active."""
    bare_metal.check_action(row, "open a console of")
    if row["vm_state"] != "active" or not row["host"]:
        raise conflict("Instance not yet ready")
    token = PREFIX + base64.urlsafe_b64encode(service.env.random_bytes(TOKEN_BYTES)).decode()
    entry: ConsoleRow = {
        "id": hashlib.sha256(token.encode()).hexdigest(),
        "server_id": row["id"],
        "kind": kind,
        "host": row["host"],
        "port": 0,
        "identity": msgspec.to_builtins(identity),
        "expires_us": service.now_us() + TOKEN_LIFETIME_US,
    }
    await rows.insert(db, tables.console, entry)
    return token


def url_of(api_url: str, kind: str, token: str) -> str:
    """Return the URL of a console, given the public URL of the Compute API."""
    base_url = api_url.rpartition("/")[0] + PATH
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
