"""The rows of the shared items without high availability: a file on the primary node.

Only the primary node's daemon writes the file. Other nodes read and change it through that daemon.
"""

from __future__ import annotations

import contextlib
import hashlib
from pathlib import Path

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, Unavailable
from core.installation import Installation, identity_url
from core.real import RealEnv
from core.rpc.link import Link
from core.rpc.mtls import Trust
from ringstack.noded import wire
from ringstack.noded.cluster_state.settings import items, local_copy
from ringstack.noded.cluster_state.settings.merge import Entry
from ringstack.noded.cluster_state.settings.state import locked, write_if_changed
from ringstack.noded.gossip import call_node

CONNECT_S = 3.0
Entries = dict[str, Entry]


class Snapshot(msgspec.Struct, frozen=True):
    """The reply to `wire.READ_SETTINGS`.

    Attributes:
        digest: Identifies the rows.
        rows: None if the caller already has the rows with that digest.
        identity: The URL of the primary node's identity API, which changes with `tls`.
    """

    digest: bytes
    rows: Entries | None
    identity: str


def rows_path(installation: Installation) -> Path:
    """Return the file that holds the rows on the primary node."""
    return installation.shared_settings / "rows.json"


def read_rows(installation: Installation) -> Entries:
    """Return the primary node's rows, which are empty before `seed`. Raises Corrupt."""
    path = rows_path(installation)
    try:
        return msgspec.json.decode(path.read_bytes(), type=Entries)
    except FileNotFoundError:
        return {}
    except DECODE_ERRORS as error:
        raise Corrupt("BadFile", f"{path}: {error}: delete the file to rebuild it") from None


def snapshot(installation: Installation, known_digest: bytes) -> Snapshot:
    """Return the primary node's rows for a node that has those with `known_digest`."""
    rows = read_rows(installation)
    digest = hashlib.sha256(msgspec.msgpack.encode(rows)).digest()
    url = identity_url(installation.config())
    return Snapshot(digest, None if digest == known_digest else rows, url)


def write_rows(installation: Installation, values: items.Values, base: Entries) -> Entries:
    """Write values and return their entries, or raise Conflict if a row differs from `base`."""
    rows, entries = read_rows(installation), {}
    for name, value in values.items():
        row = rows.get(name, Entry())
        if not rows or not items.is_known(name) or row != base.get(name, Entry()):
            raise Conflict("ConcurrentChange", f"another node changed {name} at the same time")
        entries[name] = Entry(row.version + 1, value)
    write_if_changed(rows_path(installation), msgspec.json.encode(rows | entries))
    return entries


def seed(installation: Installation) -> None:
    """Create the rows from the primary node's values, unless they exist. Raises OSError."""
    with locked(installation):
        if read_rows(installation):
            return
        scope = local_copy.scope_of(installation, has_database=False)
        values, files = local_copy.first_values(installation, scope)
        rows = {name: Entry(1, value) for name, value in values.items()}
        write_if_changed(rows_path(installation), msgspec.json.encode(rows))
        local_copy.store_seeded(installation, scope, files, rows)


class PrimaryRows:
    """The `synchronizer.RowStore` of any node in a cluster without high availability."""

    has_database = False

    def __init__(self, installation: Installation) -> None:
        self._installation = installation
        self._digest = b""
        self._rows: Entries = {}
        self._link: Link | None = None  # None on the primary node.
        trust = Trust(installation.identity)
        name = trust.membership().keeper
        if name != installation.config().node and (member := trust.membership().member(name)):
            key = installation.secrets().cluster_key
            self._link = Link(RealEnv(), member.address, key, trust=trust, node=name)

    async def read(self) -> Entries:
        if self._link is None:
            return read_rows(self._installation)
        reply = wire.decode(await self._call(wire.READ_SETTINGS, self._digest), Snapshot)
        if reply.rows is not None:
            self._digest, self._rows = reply.digest, reply.rows
        config = self._installation.config()
        if config.identity not in {"", reply.identity}:
            changed = msgspec.structs.replace(config, identity=reply.identity)
            self._installation.write_config(changed)
        return dict(self._rows)

    async def write(self, values: items.Values, base: Entries) -> Entries:
        if self._link is None:
            return write_rows(self._installation, values, base)
        compared = {name: base[name] for name in values if name in base}
        return wire.decode(await self._call(wire.WRITE_SETTINGS, (values, compared)), Entries)

    async def seed(self) -> None:
        seed(self._installation)

    def close(self) -> None:
        """Close the connection to the primary node."""
        if self._link is not None:
            self._link.close()

    async def _call(self, operation: int, request: object) -> bytes:
        assert self._link is not None
        if not await self._link.wait_up(CONNECT_S):
            raise Unavailable("NoPrimary", "the primary node does not respond")
        try:
            return await call_node(self._link, operation, wire.encode(request))
        except Conflict as error:
            if error.code == "ConcurrentChange":
                raise
            raise Unavailable(error.code, f"the primary node: {error.message}") from None


async def check_primary(installation: Installation) -> None:
    """Raise Unavailable unless this node can read the rows."""
    with contextlib.closing(PrimaryRows(installation)) as rows:
        await rows.read()
