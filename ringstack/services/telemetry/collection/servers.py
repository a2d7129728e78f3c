"""Metered resources for servers, disks and interfaces, from Compute's rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import sqlalchemy as sa
from msgspec.structs import replace

from computed.read_model import ServerRow, get_disks, get_nics, servers_on_host
from computed.read_model import server as server_table
from core.sql import rows
from core.sql.database import Connection
from core.telemetry.batches import DISK, INTERFACE, SERVER, Reading
from networkd.contract import tap_name
from ringstack.services.telemetry.collection.resource_registry import RESOURCES, MeteredResource
from ringstack.services.telemetry.tables.metric import AttributeValues, ResourceRow

# Server metadata key by which Heat's alarms select a stack's servers.
GROUP = "metering.server_group"
TYPES = {SERVER: "instance", DISK: "instance_disk", INTERFACE: "instance_network_interface"}


def name_of(server_id: str, number: int, kind: str, part: str) -> str:
    """Return Ceilometer's resource name for a server, disk or interface."""
    if kind == SERVER:
        return server_id
    if kind == DISK:
        return f"{server_id}-{part}"
    return f"instance-{number:08x}-{server_id}-{part}"


def to_resource(row: ServerRow, kind: str, part: str) -> MeteredResource:
    """Return the metered resource for a server or one of its devices."""
    if kind == SERVER:
        attributes: AttributeValues = {
            "display_name": row["name"],
            "flavor_id": row["flavor_id"],
            "flavor_name": row["flavor"]["name"],
            "image_ref": row["image_id"] or None,
            "host": row["host"],
            "server_group": row["metadata"].get(GROUP),
            "availability_zone": row["availability_zone"] or None,
            "created_at": row["created_us"],
            "launched_at": row["launched_us"],
        }
    else:
        attributes = {"name": part, "instance_id": row["id"]}
    owner = row["project_id"], row["user_id"]
    started_us = row["launched_us"] or row["created_us"]
    name = name_of(row["id"], row["number"], kind, part)
    return MeteredResource(TYPES[kind], name, *owner, started_us, attributes)


def with_sizes(row: ServerRow, reading: Reading) -> Reading:
    """Add the flavor's disk sizes to a server's reading."""
    if reading.kind != SERVER:
        return reading
    flavor = row["flavor"]
    sizes = {"disk.root.size": flavor["disk_gb"], "disk.ephemeral.size": flavor["ephemeral_gb"]}
    values = {**reading.values, **{name: float(gb) for name, gb in sizes.items()}}
    return replace(reading, values=values)


class HostResources(NamedTuple):
    """A host's readings paired with their resources.

    `current` covers servers still on the host. `former` covers servers that left after the
    measurement.
    """

    current: Sequence[tuple[MeteredResource, Reading]]
    former: Sequence[tuple[MeteredResource, Reading]]


async def parts_of(db: Connection, server_ids: Sequence[str]) -> set[tuple[str, str, str]]:
    """Return the servers' devices as (server ID, kind, name on the host)."""
    disks = await get_disks(db, *server_ids)
    nics = await get_nics(db, *server_ids)
    disk_parts = {(row["server_id"], DISK, row["device"].removeprefix("/dev/")) for row in disks}
    return disk_parts | {
        (row["server_id"], INTERFACE, tap_name(row["port_id"])) for row in nics if row["port_id"]
    }


async def match_readings(
    db: Connection, host: str, taken_us: int, readings: Sequence[Reading]
) -> HostResources:
    """Pair each of a host's readings with the server, disk or interface that it measures.

    Readings of other hosts' servers and of unknown devices, such as config drives, are dropped.
    """
    host_servers = {row["id"]: row for row in await servers_on_host(db, host)}
    reported_ids = {reading.server_id for reading in readings}
    parts = await parts_of(db, sorted(reported_ids & host_servers.keys()))
    current = [
        (to_resource(row, reading.kind, reading.part), with_sizes(row, reading))
        for reading in readings
        if (row := host_servers.get(reading.server_id))
        and (reading.kind == SERVER or (reading.server_id, reading.kind, reading.part) in parts)
    ]
    absent_ids = sorted(reported_ids - host_servers.keys())
    former_servers = await _previously_hosted(db, host, taken_us, absent_ids)
    former = [
        (to_resource(former_servers[reading.server_id], reading.kind, reading.part), reading)
        for reading in readings
        if reading.server_id in former_servers
    ]
    return HostResources(current, former)


async def _previously_hosted(
    db: Connection, host: str, taken_us: int, server_ids: Sequence[str]
) -> Mapping[str, ServerRow]:
    """Return the rows of the given servers that were on `host` at `taken_us`, by ID.

    The servers have since moved or been deleted, so their resource history is used to decide.
    """
    if not server_ids:
        return {}
    former = await rows.fetch_all(db, sa.select(RESOURCES).where(RESOURCES.c.id.in_(server_ids)))
    hosted_ids = {row["id"] for row in former if _was_on(row, host, taken_us)}
    server_rows = await rows.filter_in(db, server_table, "id", sorted(hosted_ids))
    return {row["id"]: row for row in server_rows}


def _was_on(row: ResourceRow, host: str, taken_us: int) -> bool:
    has_started = row["revision"] == 1 or row["revision_start_us"] <= taken_us
    ends = [end_us for end_us in (row["revision_end_us"], row["ended_us"]) if end_us is not None]
    has_ended = any(end_us <= taken_us for end_us in ends)
    return row["attributes"].get("host") == host and has_started and not has_ended
