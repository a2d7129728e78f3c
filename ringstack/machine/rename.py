"""Change of the name or zone of a single-node cloud, without moving data.

The change applies to the settings, the ring, the membership list and the services' database rows.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable

import msgspec

from core.errors import Conflict
from core.installation import RENAMING, Config, Installation
from core.real import write_durably
from core.rpc.membership import Member, check_member
from core.rpc.mtls import MEMBERSHIP_FILE
from core.sql.database import Connection, Database
from ring.device import Device
from ring.store import RingStore
from ringstack.apid import rename_host
from ringstack.noded import device_cluster_record, primary


def check_rename(installation: Installation, new_config: Config) -> None:
    """Raise Conflict or Refused unless the node can take the new name and zone."""
    config, store = installation.config(), RingStore(installation.ring)
    check_member(Member(new_config.node, "tls:any:1", new_config.zone, new_config.ring_region))
    membership = (
        primary.membership_of(installation)
        if (installation.identity / MEMBERSHIP_FILE).exists()
        else None
    )
    current = store.current()
    has_other_nodes = current is None or any(
        device.node != config.node for device in current.devices
    )
    if (
        current is None
        or has_other_nodes
        or (membership is not None and len(membership.members) > 1)
    ):
        raise Conflict(
            "NotAlone", "the node name and zone cannot change, because other nodes depend on them"
        )
    if membership is not None and new_config.node in membership.removed:
        raise Conflict("NodeRemoved", f"node {new_config.node} was removed: choose another name")
    newer_record = device_cluster_record.device_in_newer_ring(installation)
    if newer_record is not None and (newer_record.node, newer_record.zone) != (
        new_config.node,
        new_config.zone,
    ):
        raise Conflict(
            "OlderCopy",
            device_cluster_record.outdated_directory_message(installation, newer_record),
        )
    if current.joint or store.goal() is not None:
        raise Conflict(
            "RingChanges",
            "a rebalance is in progress: start with the previous settings and wait for "
            "it to finish",
        )
    if store.draft().devices != current.devices:
        raise Conflict("Staged", "a ring change is staged: apply or unstage it first")
    if new_config.zone != config.zone and any(
        device.zone != config.zone for device in current.devices
    ):
        raise Conflict("Zones", "the devices of this node have individual zones: omit --zone")
    if new_config.node != config.node:
        _run_in_transaction(
            installation,
            new_config.database,
            lambda db: rename_host.check_rename(db, config.node, new_config.node),
        )


def rename(installation: Installation, new_config: Config) -> None:
    """Apply the new name and zone. Call `check_rename` first."""
    config = installation.config()
    write_durably(installation.data / RENAMING, msgspec.json.encode((config.node, config.zone)))
    installation.write_config(
        msgspec.structs.replace(
            config, node=new_config.node, zone=new_config.zone, database=new_config.database
        )
    )
    apply_rename(installation)


def apply_rename(installation: Installation, database: str = "") -> None:
    """Update the ring, membership list and database to the configured name and zone.

    `database` is the new database URL, if it has changed. The function is safe to interrupt and
    repeat.
    """
    marker, config = installation.data / RENAMING, installation.config()
    name, zone = msgspec.json.decode(marker.read_bytes(), type=tuple[str, int])

    def renamed(devices: tuple[Device, ...]) -> tuple[Device, ...]:
        return tuple(
            dataclasses.replace(
                device, node=config.node, zone=config.zone if device.zone == zone else device.zone
            )
            for device in devices
        )

    store = RingStore(installation.ring)
    with store.locked():
        draft, current = store.draft(), store.current()
        assert current is not None
        store.write_draft(dataclasses.replace(draft, devices=renamed(draft.devices)))
        if renamed(current.devices) != current.devices:
            store.publish(current.with_devices(renamed(current.devices)))
        if (installation.identity / MEMBERSHIP_FILE).exists():
            primary.rename_primary(installation, config)
    if name != config.node:
        url = database or config.database
        _run_in_transaction(installation, url, lambda db: rename_host.rename(db, name, config.node))
    marker.unlink()


def _run_in_transaction(
    installation: Installation, url: str, work: Callable[[Connection], Awaitable[None]]
) -> None:
    """Run `work` in one transaction if the database exists, or raise Unavailable."""
    file = installation.database_file

    async def run() -> None:
        database = Database(url or f"sqlite:///{file}")
        try:
            async with database.write() as db:
                await work(db)
        finally:
            await database.close()

    if url or file.exists():
        asyncio.run(run())
