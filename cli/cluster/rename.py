"""Another name or zone for a node that is alone: in its settings, the ring, the list of nodes and the services' rows. No data moves."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable

import msgspec

from apid import rename_host
from core.errors import Conflict
from core.installation import RENAMING, Config, Installation
from core.real import write_durably
from core.rpc.membership import Member, check_member
from core.rpc.mtls import ROSTER
from core.sql.database import Connection, Database
from noded import device_cluster_record, primary
from ring.device import Device
from ring.store import RingStore


def check_rename(installation: Installation, wanted: Config) -> None:
    """Raises Conflict or Refused unless the node can have the name and the zone of these settings."""
    config, store = installation.config(), RingStore(installation.ring)
    check_member(Member(wanted.node, "tls:any:1", wanted.zone, wanted.ring_region))
    roster = primary.roster_of(installation) if (installation.identity / ROSTER).exists() else None
    current = store.current()
    others = current is None or any(one.node != config.node for one in current.devices)
    if current is None or others or (roster is not None and len(roster.members) > 1):
        raise Conflict(
            "NotAlone", "other nodes know this one by its name and zone: they cannot change"
        )
    if roster is not None and wanted.node in roster.removed:
        raise Conflict("NodeRemoved", f"node {wanted.node} was removed: choose another name")
    known = device_cluster_record.known_later(installation)
    if known is not None and (known.node, known.zone) != (wanted.node, wanted.zone):
        raise Conflict("OlderCopy", device_cluster_record.older_than(installation, known))
    if current.joint or store.goal() is not None:
        raise Conflict(
            "RingChanges",
            "a change of the ring is under way: start as before, and wait for its end",
        )
    if store.draft().devices != current.devices:
        raise Conflict("Staged", "a change of the ring is staged: apply or undo it first")
    if wanted.zone != config.zone and any(one.zone != config.zone for one in current.devices):
        raise Conflict(
            "Zones", "the devices of this node have zones of their own: leave --zone out"
        )
    if wanted.node != config.node:
        _in_database(
            installation,
            wanted.database,
            lambda db: rename_host.check_rename(db, config.node, wanted.node),
        )


def rename(installation: Installation, wanted: Config) -> None:
    """After `check_rename`."""
    config = installation.config()
    write_durably(installation.data / RENAMING, msgspec.json.encode((config.node, config.zone)))
    installation.write_config(
        msgspec.structs.replace(
            config, node=wanted.node, zone=wanted.zone, database=wanted.database
        )
    )
    apply_rename(installation)


def apply_rename(installation: Installation, database: str = "") -> None:
    """Bring all else to the name and the zone that the settings have; `database`: where that has gone since. May be cut off and repeated."""
    note, config = installation.data / RENAMING, installation.config()
    name, zone = msgspec.json.decode(note.read_bytes(), type=tuple[str, int])

    def renamed(devices: tuple[Device, ...]) -> tuple[Device, ...]:
        return tuple(
            dataclasses.replace(
                one, node=config.node, zone=config.zone if one.zone == zone else one.zone
            )
            for one in devices
        )

    store = RingStore(installation.ring)
    with store.locked():
        draft, current = store.draft(), store.current()
        assert current is not None
        store.write_draft(dataclasses.replace(draft, devices=renamed(draft.devices)))
        if renamed(current.devices) != current.devices:
            store.publish(current.described(renamed(current.devices)))
        if (installation.identity / ROSTER).exists():
            primary.take_name(installation, config)
    if name != config.node:
        url = database or config.database
        _in_database(installation, url, lambda db: rename_host.rename(db, name, config.node))
    note.unlink()


def _in_database(
    installation: Installation, url: str, work: Callable[[Connection], Awaitable[None]]
) -> None:
    """One transaction, if there is a database yet. Raises Unavailable."""
    file = installation.data / "cloud.db"

    async def run() -> None:
        database = Database(url or f"sqlite+aiosqlite:///{file}")
        try:
            async with database.write() as db:
                await work(db)
        finally:
            await database.close()

    if url or file.exists():
        asyncio.run(run())
