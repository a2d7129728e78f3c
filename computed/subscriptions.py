"""Reactions of servers to changes in ports, volumes and attachments.

The callbacks run in the transaction that makes the change (`core.sql.callbacks`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import sqlalchemy as sa

from computed.bare_metal import is_bare_metal
from computed.db import servers
from computed.db.servers import DISKS, ActionStart, notify_host
from computed.jobs.devices import address_entries, get_ports
from computed.service import Service
from core.api.fault import conflict
from core.sql import rows
from core.sql.callbacks import Callbacks, Event
from core.sql.database import Connection


def subscribe(service: Service, callbacks: Callbacks) -> None:
    """Register the compute service's callbacks for ports, volumes and attachments."""
    for event in (Event.AFTER_UPDATE, Event.AFTER_DELETE):
        callbacks.subscribe(partial(on_ports_changed, service), "port", event)
    callbacks.subscribe(partial(on_volumes_extended, service), "volume", Event.AFTER_UPDATE)
    callbacks.subscribe(reject_delete_in_use, "attachment", Event.BEFORE_DELETE)


async def on_ports_changed(service: Service, db: Connection, port_ids: Sequence[str]) -> None:
    """Update the addresses of the interfaces whose ports changed.

    An interface whose port is gone is deleted and removed from the guest.
    """
    nics = servers.NICS
    nic_rows = await rows.fetch_all(db, sa.select(nics).where(nics.c.port_id.in_(port_ids)))
    ports_by_id = await get_ports(db, service, nic_rows)
    server = servers.TABLE
    hosts_query = sa.select(server.c.host).where(
        server.c.id.in_([nic["server_id"] for nic in nic_rows])
    )
    for host in (await db.execute(hosts_query)).scalars() if nic_rows else ():
        notify_host(db, service, host)
    for nic in nic_rows:
        port = ports_by_id.get(nic["port_id"] or "")
        if port is None:
            await rows.delete(db, nics, nics.c.id == nic["id"])
        else:
            await rows.update(db, nics, nic["id"], {"addresses": address_entries(port)})


async def on_volumes_extended(service: Service, db: Connection, volume_ids: Sequence[str]) -> None:
    """Record the new sizes of extended volumes and start jobs to notify the guests."""
    attached = (DISKS.c.volume_id.in_(volume_ids), DISKS.c.attachment_id.is_not(None))
    for disk in await rows.fetch_all(db, sa.select(DISKS).where(*attached)):
        row = await rows.by_id(db, servers.TABLE, disk["server_id"])
        if row is None or row["task_state"] == "deleting":
            continue
        volume = await service.volumes.volume(db, service.context(), servers.volume_id_of(disk))
        await rows.update(db, DISKS, disk["id"], {"size_gb": volume.size_gb})
        # Local disks grow only while the guest is off. A bare-metal node has no agent to notify.
        if disk["hidden"] or is_bare_metal(row["flavor"]):
            continue
        columns = servers.power_request_columns(
            row, row["power"], "resize_disk", servers.attachment_id_of(disk)
        )
        owner = service.context(row["project_id"], row["user_id"])
        action = ActionStart("extend_volume", "disk.grow", row["task_state"])
        number = columns["command_number"]
        await servers.start_action(db, service, owner, row, action, columns, number=number)


async def reject_delete_in_use(db: Connection, attachment_ids: Sequence[str]) -> None:
    """Raise Fault 409 if a server uses an attachment that is about to be deleted.

    Such a volume must be detached through the Compute API (CVE-2023-2088).
    """
    used = await rows.fetch_one(
        db, sa.select(DISKS).where(DISKS.c.attachment_id.in_(attachment_ids))
    )
    if used is not None:
        raise conflict(f"Detach volume from instance {used['server_id']} using the Compute API")
