"""Servers, their disks and interfaces, as things that are measured: from Compute's rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import sqlalchemy as sa
from msgspec.structs import replace

from computed.db import servers
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from core.telemetry.batches import DISK, INTERFACE, SERVER, Reading
from meterd.collection.resource_registry import RESOURCES, MeteredResource
from networkd.contract import tap_name

GROUP = "metering.server_group"  # of a server's metadata: by it Heat's alarms know the servers of a stack
TYPES = {SERVER: "instance", DISK: "instance_disk", INTERFACE: "instance_network_interface"}


def name_of(row: Row, kind: str, part: str) -> str:
    """By which Ceilometer's users know a server, or a disk or interface of it. Pure."""
    if kind == SERVER:
        return str(row["id"])
    if kind == DISK:
        return f"{row['id']}-{part}"
    return f"instance-{row['number']:08x}-{row['id']}-{part}"


def to_resource(row: Row, kind: str, part: str) -> MeteredResource:
    """What is told of it. Pure."""
    if kind == SERVER:
        attributes = {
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
    return MeteredResource(TYPES[kind], name_of(row, kind, part), *owner, started_us, attributes)


def with_sizes(row: Row, one: Reading) -> Reading:
    """What a host has measured of a server, and what its flavor says. Pure."""
    if one.kind != SERVER:
        return one
    flavor = row["flavor"]
    sizes = {"disk.root.size": flavor["disk_gb"], "disk.ephemeral.size": flavor["ephemeral_gb"]}
    return replace(one, values={**one.values, **{name: float(gb) for name, gb in sizes.items()}})


class HostResources(NamedTuple):
    """Of which things the readings of a host are: those that it has, and those that it had then."""

    now: Sequence[tuple[MeteredResource, Reading]]
    then: Sequence[tuple[MeteredResource, Reading]]


async def parts_of(db: Connection, server_ids: Sequence[str]) -> set[tuple[str, str, str]]:
    """Devices that servers have, as (server, kind, name on the host)."""
    disks = await servers.disks_of(db, *server_ids)
    nics = await servers.nics_of(db, *server_ids)
    found = {(row["server_id"], DISK, row["device"].removeprefix("/dev/")) for row in disks}
    return found | {
        (row["server_id"], INTERFACE, tap_name(row["port_id"])) for row in nics if row["port_id"]
    }


async def owned(
    db: Connection, host: str, taken_us: int, readings: Sequence[Reading]
) -> HostResources:
    """What a host may report of. Readings of other servers, and of what is no device of theirs (config drives), are left out."""
    held = {row["id"]: row for row in await servers.of_host(db, host)}
    named = {one.server_id for one in readings}
    parts = await parts_of(db, sorted(named & held.keys()))
    now = [
        (to_resource(held[one.server_id], one.kind, one.part), with_sizes(held[one.server_id], one))
        for one in readings
        if one.server_id in held
        and (one.kind == SERVER or (one.server_id, one.kind, one.part) in parts)
    ]
    left = await _had(db, host, taken_us, sorted(named - held.keys()))
    then = [
        (to_resource(left[one.server_id], one.kind, one.part), one)
        for one in readings
        if one.server_id in left
    ]
    return HostResources(now, then)


async def _had(
    db: Connection, host: str, taken_us: int, server_ids: Sequence[str]
) -> Mapping[str, Row]:
    """Servers that were on a host at an instant, as far as their resources tell, and are elsewhere or gone."""
    if not server_ids:
        return {}
    former = await rows.fetch_all(db, sa.select(RESOURCES).where(RESOURCES.c.id.in_(server_ids)))
    were = {row["id"] for row in former if _was_on(row, host, taken_us)}
    found = await rows.filter_in(db, servers.TABLE, "id", sorted(were))
    return {row["id"]: row for row in found}


def _was_on(row: Row, host: str, taken_us: int) -> bool:
    begun = row["revision"] == 1 or row["revision_start_us"] <= taken_us
    ends = [one for one in (row["revision_end_us"], row["ended_us"]) if one is not None]
    return row["attributes"].get("host") == host and begun and all(taken_us < one for one in ends)
