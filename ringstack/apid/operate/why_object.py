"""Explanation of an object's placement.

It covers the partition, the devices that hold the register and the blob pieces, and the next
expected step.
"""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple

from core.errors import NotFound, RingstackError
from objectd import maintenance_wire, wire
from ring.device import Device
from store.cluster import Cluster, Placement, Target
from store.cluster_store import ClusterStore
from store.container.containers import ContainerHandle
from store.layout import layout_of
from store.record import Extent, ObjectName
from store.repair.peers import call_for_body

RESPONSE_TIMEOUT_S = 3.0
BLOBS_SHOWN_MAX = 20


class Copy(NamedTuple):
    """The state of one device's copy: "good", "older", "absent", "bad" or "silent"."""

    device: Device
    role: str
    state: str

    def to_json(self) -> dict[str, Any]:
        """Return the copy as plain data."""
        device = self.device
        return {
            "device": device.id,
            "name": device.name,
            "node": device.node,
            "zone": device.zone,
            "role": self.role,
            "state": self.state,
        }


async def explain(cluster: Cluster, where: ObjectName, *, paused: bool) -> dict[str, Any]:
    """Return an object's placement as plain data.

    `paused` is whether data movement is paused.

    Raises:
        NotFound: The container does not exist.
    """
    store = ClusterStore(cluster)
    record = await store.get_container(where.account, where.container)
    range_id = ContainerHandle(record, b"").register(where.name.encode(), where.space).range_id
    placement = cluster.placement  # The ring may change during the queries.
    epoch = placement.epoch
    partition = epoch.partition(range_id)
    version, size = b"", 0
    extents: dict[Extent, None] = {}
    try:
        stored = await store.get_object(where)
        version, size = stored.version, stored.record.size
        extents = dict.fromkeys(stored.record.blobs())
    except NotFound:
        pass
    copies = await _register_copies(placement, range_id, where.name.encode(), version)
    blobs = [
        await _explain_blob(placement, extent, paused=paused)
        for extent in list(extents)[:BLOBS_SHOWN_MAX]
    ]
    return {
        "object": f"{where.container}/{where.name}",
        "exists": bool(version),
        "size": size,
        "policy": placement.policies[next(iter(extents), record).policy].name,
        "epoch": epoch.number,
        "joint": len(epoch.index_sets(partition)) > 1,
        "register": {
            "range": range_id.hex(),
            "partition": partition,
            "since_epoch": epoch.since[partition],
            "copies": [copy.to_json() for copy in copies],
            "next": _next_register_step(copies),
        },
        "inline": bool(version) and not extents,
        "blobs": blobs,
        "blobs_left_out": max(0, len(extents) - BLOBS_SHOWN_MAX),
    }


async def _register_copies(
    placement: Placement, range_id: bytes, name: bytes, version: bytes
) -> list[Copy]:
    targets, majority, _ = placement.index_replicas(range_id)
    read = wire.Read(range_id, name, wire.ANY_STAGE, wire.WANT_BALLOT, wire.ANY_CONFIG)
    copies = []
    for position, target in enumerate(targets):
        try:
            reply = await asyncio.wait_for(
                target.link.request(wire.READ, target.device, wire.encode(read)), RESPONSE_TIMEOUT_S
            )
        except TimeoutError:
            state = "silent"
        else:
            state = _register_state(reply.status, reply.head, version)
        role = "replica"
        if not majority.in_all_sets(position):
            role = "joining" if position in majority.sets[0] else "leaving"
        copies.append(Copy(placement.epoch.device(target.device), role, state))
    return copies


def _register_state(status: int, head: bytes, version: bytes) -> str:
    if status == wire.CORRUPT:
        return "bad"
    if status != wire.OK:
        return "silent"
    register = wire.decode_replica_state(head)
    if register.ballot == version or not (version or register.flags & wire.LIVE):
        return "good"
    return "older" if any(register.ballot) else "absent"


def _next_register_step(copies: list[Copy]) -> str:
    if any(copy.role == "joining" and copy.state != "good" for copy in copies):
        return "the joining device catches up; until then both replica sets decide"
    if any(copy.state in {"older", "absent", "bad"} for copy in copies):
        return "repair brings the lagging copies up to date within a pass"
    if any(copy.state == "silent" for copy in copies):
        return "the unresponsive device catches up when it responds again"
    return "nothing: all replicas agree"


async def _explain_blob(placement: Placement, extent: Extent, *, paused: bool) -> dict[str, Any]:
    """Return the devices that hold each piece of a blob, and their states."""
    policy = placement.policies[extent.policy]
    epoch = placement.epoch
    partition = epoch.partition(extent.blob)
    layout = layout_of(policy, extent.blob_size)
    primaries = epoch.primaries(partition, policy.width)
    targets = placement.targets
    copies = []
    for device, piece in zip(primaries, layout.pieces, strict=False):
        state = await _piece_state(targets[device.id], extent.blob, piece)
        role = f"fragment {piece}" if layout.coded else "replica"
        copies.append(Copy(device, role, state))
    missing = [copy for copy in copies if copy.state != "good"]
    source = epoch.source(partition, policy.width)
    if missing and source is not None:
        state = await _piece_state(
            targets[source.device.id],
            extent.blob,
            layout.pieces[min(source.replica, len(layout.pieces) - 1)],
        )
        copies.append(Copy(source.device, "leaving", state))
    return {
        "blob": extent.blob.hex(),
        "length": extent.blob_size,
        "policy": policy.name,
        "partition": partition,
        "enough": layout.enough,
        "copies": [copy.to_json() for copy in copies],
        "next": _next_blob_step(missing, moving=source is not None, paused=paused),
    }


async def _piece_state(target: Target, blob: bytes, piece: int) -> str:
    head = wire.encode(maintenance_wire.HaveCall([(blob, piece)]))
    try:
        (is_present,) = maintenance_wire.decode_have(
            await call_for_body(target.link, wire.HAVE, target.device, head)
        )
    except RingstackError:
        return "silent"
    return "good" if is_present else "absent"


def _next_blob_step(missing: list[Copy], *, moving: bool, paused: bool) -> str:
    if not missing:
        return "nothing: the blob is complete"
    if any(copy.state == "silent" for copy in missing):
        return (
            "a device does not respond; repair completes the blob when the device responds or "
            "is replaced"
        )
    if moving:
        return "it moves when the rebalance resumes" if paused else "it is about to move here"
    return "repair restores the missing copy within a pass"
