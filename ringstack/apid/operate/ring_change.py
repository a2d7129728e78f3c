"""Ring changes by an operator: stage, plan, apply, throttle and roll back.

Staged changes are stored next to the ring until they are applied. The running cloud then moves its
data, one epoch at a time. Without high availability, all changes happen on the primary node. These
functions block, because they access files or the database, and build rings.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from core.errors import Conflict, NotFound, Refused
from core.installation import IDENTITY, RENAMING, Installation
from core.real import check_writable, chown_to_owner, make_directory
from core.rpc.mtls import Trust
from ring.device import Device
from ring.draft import Draft
from ring.epoch import Epoch
from ring.goal import Goal, Throttle
from ring.local import devices_of
from ring.new_devices import next_address, next_name
from ring.plan import Plan, bytes_by_device, summarize_moves
from ring.store import RingStore
from ringstack.apid.operate.cluster_state import ClusterState, QuorumStatus, bytes_of_moves
from ringstack.apid.operate.ring_facts import critical_nodes, staged_changes
from ringstack.noded.cluster_state import checkout

if TYPE_CHECKING:
    from ring.build import Change

WEIGHT_DEFAULT = 100.0


class NewDevice(NamedTuple):
    """A request for a new device. An empty name or address is generated automatically."""

    node: str
    path: str
    region: int = 1
    zone: int = 1
    weight: float = WEIGHT_DEFAULT
    name: str = ""
    address: str = ""


class RingPlan(NamedTuple):
    """The desired ring and the changes that lead to it from the current epoch.

    `moving` is true if data is already moving.
    """

    draft: Draft
    current: Epoch | None
    changes: Sequence[Change]
    plan: Plan
    moving: bool = False

    @property
    def staged(self) -> list[str]:
        """The staged changes, one line each."""
        return staged_changes(self.draft, self.current)

    @property
    def critical(self) -> list[str]:
        """The nodes that the cloud cannot run without."""
        return critical_nodes(self.changes[-1].epoch if self.changes else self.current)

    def to_json(self) -> dict[str, Any]:
        """Return the plan as a plain dictionary."""
        before = self.current.number if self.current else None
        return {
            "from_epoch": before,
            "to_epoch": self.changes[-1].epoch.number if self.changes else before,
            "staged": self.staged,
            "cannot_lose": self.critical,
            **self.plan.to_json(),
        }


@contextlib.contextmanager
def _changed_ring(installation: Installation) -> Iterator[RingStore]:
    """Yield the ring for a change, or raise Conflict if it cannot be changed from this node.

    Without high availability, only the primary node manages the ring. Changes are also rejected
    until an interrupted change of the node's name or zone is completed.
    """
    if (installation.data / RENAMING).exists():
        raise Conflict(
            "Renaming", "a name or zone change was interrupted: run `ringstack up` to complete it"
        )
    if installation.exists and installation.config().cluster_listen is not None:
        membership = Trust(installation.identity).membership()
        if not membership.controllers and membership.keeper != installation.config().node:
            raise Conflict(
                "NotTheKeeper",
                f"the ring is managed on primary node {membership.keeper}: change it there",
            )
    with checkout.change(installation) as state:
        yield state.rings


@checkout.retried
def add_device(installation: Installation, requested: NewDevice, *, create: bool = False) -> Device:
    """Stage a new device.

    If `create` is true, create its directory if it is missing.

    Raises:
        RingstackError: The device cannot be added.
    """
    with _changed_ring(installation) as store:
        draft = store.draft()
        known = _known_devices(draft, store.current())
        address = requested.address or _next_address(installation, requested.node, draft.devices)
        device = Device(
            id=_next_id(known),
            name=requested.name or next_name(requested.node, address, known),
            region=requested.region,
            zone=requested.zone,
            node=requested.node,
            address=address,
            path=_prepare_device_path(installation, requested, draft.devices, create=create),
            weight=requested.weight,
        )
        store.write_draft(draft.with_device(device))
    return device


def _prepare_device_path(
    installation: Installation, requested: NewDevice, devices: tuple[Device, ...], *, create: bool
) -> str:
    """Return the device's directory, validating it if it is on this machine.

    This prevents data from being sent to an unusable device.

    Raises:
        Refused: The directory is unusable.
    """
    if not installation.exists or requested.node != installation.config().node:
        return requested.path
    directory = Path(requested.path).expanduser().absolute()
    for device in devices_of(devices, requested.node):
        if installation.device_path(device.path) == directory:
            raise Refused("DeviceTwice", f"{directory} is already device {device.id}")
    if create and not directory.is_dir():
        try:
            make_directory(directory)
            chown_to_owner(directory, of=installation.data)
        except OSError:
            raise Refused(
                "NoDevice", f"{directory} is not a directory and cannot be created"
            ) from None
    if not directory.is_dir() or not installation.accepts_device(directory):
        raise Refused(
            "NoDevice",
            f"{directory} is not an empty directory on node {requested.node}: mount "
            "a disk there first, or create the directory with: ringstack ring add --path "
            "DIRECTORY",
        )
    check_writable(directory)
    return str(directory)


def _next_address(installation: Installation, node: str, devices: tuple[Device, ...]) -> str:
    """Return the address for a node's next device, or raise Refused if it is unknown."""
    node_devices = devices_of(devices, node)
    if installation.exists and node == installation.config().node:
        config = installation.config()
        return next_address(
            installation.objectd_base_address(config), node_devices, config.objectd_count
        )
    trust = Trust(installation.identity)
    member = trust.membership().member(node) if trust.exists else None
    if member is None:
        raise Refused(
            "AddressNeeded",
            f"use --address to specify the address at which node {node} serves the device",
        )
    return next_address(member.address, node_devices, None)


def _known_devices(draft: Draft, current: Epoch | None) -> tuple[Device, ...]:
    return (*draft.devices, *draft.lost, *(current.devices if current else ()))


def _next_id(devices: Sequence[Device]) -> int:
    return 1 + max((device.id for device in devices), default=-1)


def device_id(draft: Draft, name_or_id: str) -> int:
    """Resolve a device name or number to a device ID.

    Raises:
        NotFound: The name does not match exactly one device.
    """
    if name_or_id.isdecimal():
        return int(name_or_id)
    matches = [device.id for device in draft.devices if device.name == name_or_id]
    if len(matches) != 1:
        raise NotFound("UnknownDevice", f"there is no device {name_or_id}")
    return matches[0]


@checkout.retried
def set_weight(installation: Installation, device: str, weight: float) -> None:
    """Stage a new weight for a device; 0 drains it."""
    with _changed_ring(installation) as store:
        draft = store.draft()
        store.write_draft(draft.with_weight(device_id(draft, device), weight))


@checkout.retried
def remove_device(installation: Installation, device: str) -> None:
    """Stage the removal of a device, which the next epochs drain first."""
    with _changed_ring(installation) as store:
        draft = store.draft()
        store.write_draft(draft.without_device(device_id(draft, device)))


@checkout.retried
def replace_device(
    installation: Installation, device: str, quorum: QuorumStatus, *, accept_loss: bool
) -> int:
    """Stage an empty replacement for a lost device, and return the new device ID.

    Raises:
        NotFound: The device does not exist.
        Conflict: The device cannot be replaced in its current state.
    """
    with _changed_ring(installation) as store:
        draft, current = store.draft(), store.current()
        old_id = device_id(draft, device)
        old = next((candidate for candidate in draft.devices if candidate.id == old_id), None)
        if old is None:
            raise NotFound("UnknownDevice", f"there is no device {device}")
        _check_lost(installation, old, quorum)
        known = _known_devices(draft, current)
        number = _next_id(known)
        new = dataclasses.replace(old, id=number, name=next_name(old.node, old.address, known))
        draft = draft.without_device(old_id).with_device(new)
        lost_ids = {old_id, *(quorum.unresponsive - {remaining.id for remaining in draft.devices})}
        label = f"device {', '.join(map(str, sorted(lost_ids)))}"
        store.declare_lost(lost_ids, label, doubtful=quorum.resyncing, accept_loss=accept_loss)
        store.write_draft(draft)
    return number


def _check_lost(installation: Installation, device: Device, quorum: QuorumStatus) -> None:
    """Raise Conflict if the device still serves or still occupies its directory.

    The replacement cannot start until the old device is gone, so the change would stall.
    """
    alternative = (
        f"use `ringstack ring add` and `ringstack ring remove {device.id}` to replace it "
        "without losing a replica"
    )
    if device.id in quorum.serving:
        raise Conflict(
            "NotLost", f"device {device.id} still serves requests, so it is not lost: {alternative}"
        )
    if installation.exists and device.node == installation.config().node:
        directory = installation.device_path(device.path)
        if os.path.exists(directory / IDENTITY):  # noqa: PTH110  (must not raise on EIO)
            raise Conflict(
                "NotLost",
                f"{directory} still holds a device, but a new device needs an empty "
                f"directory: mount the new disk there first. Or {alternative}",
            )


def staged_ring(store: RingStore) -> Draft:
    """Return the draft of the next ring, which includes the staged changes.

    A cloud that started with one or two devices has fewer replicas than usual. If a ring already
    exists, the draft raises the replica count as far as its devices allow.

    If no draft is stored, return the current ring as a draft. Without high availability, only
    the primary node stores one.
    """
    current = store.current()
    if current is not None and not store.has_draft():
        return Draft(current.settings, current.policies, current.devices)
    draft = store.draft()
    return draft if current is None else draft.with_max_replicas()


@checkout.retried
def discard_staged(installation: Installation) -> None:
    """Discard the ring changes that are staged but not yet applied.

    The draft ring is reset to the current ring. If a rebalance is in progress, the draft is reset
    to the ring that the rebalance will produce.
    """
    with _changed_ring(installation) as store:
        draft, goal, current = store.draft(), store.goal(), store.current()
        if goal is not None:
            store.write_draft(goal.draft)
        elif current is not None:
            devices = (current.devices, draft.lost)
            store.write_draft(Draft(current.settings, current.policies, *devices))


def plan(installation: Installation, live: ClusterState | None) -> RingPlan:
    """Return the data movement that `apply` would cause.

    `live` holds the device contents, or is None if the cloud is not running.
    """
    return _plan(installation, RingStore(installation.ring), live)


def _plan(installation: Installation, store: RingStore, live: ClusterState | None) -> RingPlan:
    draft, current = staged_ring(store), store.current()
    changes = build_changes(draft, _stable(current))
    return RingPlan(
        draft, current, changes, _summarize_changes(installation, live, current, changes)
    )


@checkout.retried
def apply(
    installation: Installation,
    live: ClusterState | None,
    now_us: int,
    reviewed: Sequence[str] | None = None,
) -> RingPlan:
    """Apply the staged changes.

    The call may be repeated while data is moving.

    Raises:
        Conflict: `reviewed` is given and differs from the staged changes.
    """
    with _changed_ring(installation) as store:
        planned = _plan(installation, store, live)
        if reviewed is not None and list(reviewed) != planned.staged:
            raise Conflict(
                "OtherChanges",
                "the staged ring changes differ from the plan you reviewed: run `ringstack "
                "ring plan` again",
            )
        current, active_goal = planned.current, store.goal()
        if active_goal is not None and active_goal.draft == planned.draft:
            return planned._replace(moving=True)
        store.write_draft(planned.draft)
        moves = (
            planned.plan.parts
            or active_goal is not None
            or _removes_device(current, planned.changes)
        )
        if moves and current is not None and _holds_data(installation, current):
            planned_bytes = planned.plan.bytes or 0
            # A rollback returns to the ring from before the first of the unfinished applies.
            before = current.number if active_goal is None else active_goal.from_epoch
            store.write_goal(Goal(planned.draft, now_us, before, planned.plan.parts, planned_bytes))
            return planned._replace(moving=True)
        for change in planned.changes:  # These changes move no stored data.
            if change.joint is not None:
                store.write(change.joint)
            store.write(change.epoch)
        store.end_goal()
    return planned


def _removes_device(current: Epoch | None, changes: Sequence[Change]) -> bool:
    """Return True if `changes` remove a device of the current epoch from the ring.

    `apply` treats a removal as data movement, because only the running cloud can determine whether
    the device still holds data.
    """
    if current is None or not changes:
        return False
    remaining_ids = {device.id for device in changes[-1].epoch.devices}
    return any(device.id not in remaining_ids for device in current.devices)


def build_changes(draft: Draft, current: Epoch | None) -> list[Change]:
    """Build the epochs that lead from `current` to `draft`.

    Raises:
        Refused: The ring cannot be built.
    """
    from ring.build import build_all  # Imports numpy, which most commands do not need.

    return build_all(draft, current)


def _summarize_changes(
    installation: Installation,
    live: ClusterState | None,
    current: Epoch | None,
    changes: Sequence[Change],
) -> Plan:
    replica_bytes = None
    if live is not None:
        replica_bytes = bytes_of_moves(live.epoch, live.tables)
    elif current is not None:
        used = {device.id: _log_bytes(installation, device) or 0 for device in current.devices}
        replica_bytes = bytes_by_device(current, used)
    return summarize_moves(
        (move for change in changes for move in change.moves),
        epochs=len(changes),
        pending=changes[-1].pending if changes else 0,
        replica_bytes=replica_bytes,
    )


def _stable(current: Epoch | None) -> Epoch | None:
    """Return the ring version (epoch) on which the next ring change is built.

    During a ring change, `current` is a joint epoch, which uses both the old and the new replicas.
    In that case, return the following epoch, which uses only the new replicas.
    """
    return current.settled() if current is not None and current.joint else current


def _holds_data(installation: Installation, current: Epoch) -> bool:
    """Return True if any device of the ring may hold data.

    A local device may hold data if it has log segments. A device on another node cannot be
    inspected from here, so it is assumed to hold data.
    """
    local_node = installation.config().node if installation.exists else None
    return any(
        (local_node is not None and device.node != local_node)
        or _log_bytes(installation, device) is not None
        for device in current.devices
    )


def _log_bytes(installation: Installation, device: Device) -> int | None:
    """Return the size of the device's log segments, or None if none are local."""
    segments = list((installation.device_path(device.path) / "log").glob("*.seg"))
    return sum(path.stat().st_size for path in segments) if segments else None


@checkout.retried
def set_throttle(
    installation: Installation, *, paused: bool | None = None, rate_bytes_s: int | None = None
) -> Throttle:
    """Change the rate limit of data movement, or pause it. None leaves a setting unchanged."""
    with _changed_ring(installation) as store:
        old = store.throttle()
        new = Throttle(
            old.version + 1,
            old.paused if paused is None else paused,
            old.rate_bytes_s if rate_bytes_s is None else rate_bytes_s,
        )
        store.write_throttle(new)
    return new


@checkout.retried
def abort_change(installation: Installation, now_us: int) -> None:
    """Roll back the ring change in progress and move the data back.

    The call may be repeated.

    Raises:
        Conflict: No ring change is in progress.
    """
    with _changed_ring(installation) as store:
        goal, current = store.goal(), store.current()
        if goal is None or current is None:
            raise Conflict("NothingMoves", "no ring change is in progress")
        before = store.load(goal.from_epoch)
        draft = Draft(before.settings, before.policies, before.devices, store.draft().lost)
        if not current.joint:
            draft = draft.as_wide_as(current)
            build_changes(draft, current)  # Fail now if the ring cannot be built, not later.
        store.write_draft(draft)
        store.write_goal(Goal(draft, now_us, before.number, goal.planned_parts, 0, back=True))
