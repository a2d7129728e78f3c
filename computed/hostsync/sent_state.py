"""Record of the servers and devices sent to each host, which makes removal explicit.

A row is written before a server or device is first sent to a host, and stays until the host reports
it gone. A database restored from an older backup has no rows for anything created since, so it
never requests their removal.

A server's latest removed devices stay in the record. The hypervisor can complete an attach call
late, after the agent that made it has died, and the next agent must then detach the device again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from computed.contract import ABSENT, DesiredHostState, DesiredServer, HostReport
from computed.service import Service
from computed.tables import host as tables
from computed.tables.host import SentStateRow
from core.sql import rows
from core.sql.database import Connection

TABLE = tables.sent_state
SentState = Mapping[str, set[str]]  # Attachment and port IDs by server ID.
REMOVED_DEVICES_MAX = 8  # Per server, to keep the desired state small.


async def load_for_host(db: Connection, host: str) -> dict[str, set[str]]:
    """Return the device IDs of each server that was included in a host's desired state.

    The result is keyed by server ID. A server or device stays in it at least until the host's
    report shows that it was removed.
    """
    sent_rows = await rows.filter_by(db, TABLE, host=host)
    return {row["server_id"]: set(row["devices"]) for row in sent_rows}


def with_removals(desired: Sequence[DesiredServer], sent: SentState) -> tuple[DesiredServer, ...]:
    """Return `desired` with explicit removal orders for servers and devices that it no longer has.

    `sent` holds the servers and devices that were sent to the host earlier. A device to remove is
    listed in its server's `gone` field. A server to remove gets an entry whose `domain` is None.
    """
    desired_ids = {server.server_id for server in desired}
    retained = [
        msgspec.structs.replace(server, gone=tuple(sorted(gone)))
        if (gone := sent.get(server.server_id, set()) - server.device_ids)
        else server
        for server in desired
    ]
    return (
        *retained,
        *(
            DesiredServer(server_id, None, ABSENT)
            for server_id in sorted(sent.keys() - desired_ids)
        ),
    )


def _unrecorded_servers(desired: DesiredHostState, sent: SentState) -> list[DesiredServer]:
    return [
        server
        for server in desired.servers
        if server.domain
        and (server.server_id not in sent or server.device_ids - sent[server.server_id])
    ]


async def has_unsent_items(db: Connection, desired: DesiredHostState) -> bool:
    """Return True if the desired state has a server or device not yet sent."""
    return bool(_unrecorded_servers(desired, await load_for_host(db, desired.host)))


async def record_sent(db: Connection, service: Service, desired: DesiredHostState) -> None:
    """Record new servers and devices as sent. Call this before sending them to the host."""
    sent_rows = await rows.filter_by(db, TABLE, host=desired.host)
    recorded = {sent_row["server_id"]: sent_row["devices"] for sent_row in sent_rows}
    sent = {server_id: set(devices) for server_id, devices in recorded.items()}
    for server in _unrecorded_servers(desired, sent):
        # Devices are stored in the order in which they were first sent.
        new_devices = server.device_ids - sent.get(server.server_id, set())
        devices = [*recorded.get(server.server_id, ()), *sorted(new_devices)]
        if server.server_id in sent:
            conditions = (TABLE.c.host == desired.host, TABLE.c.server_id == server.server_id)
            await rows.update_where(db, TABLE, {"devices": devices}, *conditions)
        else:
            row: SentStateRow = {
                "id": service.new_id(),
                "host": desired.host,
                "server_id": server.server_id,
                "devices": devices,
            }
            await rows.insert(db, TABLE, row)
    # Clear the version of the host's last idle report, so that the next one is processed.
    # `prepare_to_send` also relies on this write, because an empty commit waits for no standby.
    await rows.update_where(db, tables.host, {"version": ""}, tables.host.c.name == desired.host)


async def order_removal(db: Connection, service: Service, host: str, server_id: str) -> None:
    """Record a deleted server as sent to a host, so that its desired state orders the removal."""
    row: SentStateRow = {
        "id": service.new_id(),
        "host": host,
        "server_id": server_id,
        "devices": [],
    }
    await rows.insert(db, TABLE, row)
    await rows.update_where(db, tables.host, {"version": ""}, tables.host.c.name == host)


async def purge_removed(db: Connection, desired: DesiredHostState, report: HostReport) -> None:
    """Remove servers and devices from the record of those sent to a host, once the host drops them.

    An entry is removed if neither `desired` wants it nor `report` lists it, except for the latest
    `REMOVED_DEVICES_MAX` such devices of a server. The host must be idle and have applied the
    current desired state.
    """
    desired_by_id = {server.server_id: server for server in desired.servers}
    present_devices = {
        observed.server_id: {*observed.disks, *observed.interfaces}
        for observed in report.servers
        if observed.power != ABSENT
    }
    for row in await rows.filter_by(db, TABLE, host=desired.host):
        server_id, devices = row["server_id"], row["devices"]
        desired_server = desired_by_id.get(server_id)
        if server_id not in present_devices and (
            desired_server is None or desired_server.domain is None
        ):
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])
            continue
        in_use = present_devices.get(server_id, set()) | (
            desired_server.device_ids if desired_server else set()
        )
        removed = [device for device in devices if device not in in_use]
        if oldest := removed[:-REMOVED_DEVICES_MAX]:
            remaining = [device for device in devices if device not in oldest]
            await rows.update(db, TABLE, row["id"], {"devices": remaining})
