"""Changes of a ring by whoever operates it: staged, planned, applied, slowed down, turned back.

What is staged lies beside the ring until it is applied; then the running cloud moves its data, epoch by epoch. All of it
happens on the node that keeps the ring. These functions read and write files and build rings, so they block.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from apid.operate.cluster_state import ClusterState, QuorumStatus, bytes_of_moves
from apid.operate.ring_facts import cannot_lose, staged_changes
from core.errors import Conflict, NotFound, Refused
from core.installation import IDENTITY, RENAMING, Installation
from core.real import check_writable, leave_to_owner, make_directory
from core.rpc.mtls import Trust
from ring.device import Device
from ring.draft import Draft
from ring.epoch import Epoch
from ring.goal import Goal, Throttle
from ring.local import devices_of
from ring.new_devices import next_address
from ring.plan import Plan, bytes_by_device, make_plan
from ring.store import RingStore

if TYPE_CHECKING:
    from ring.build import Change

WEIGHT_DEFAULT = 100.0


class NewDevice(NamedTuple):
    """A device as it is asked for; "" is the next name or address."""

    node: str
    path: str
    region: int = 1
    zone: int = 1
    weight: float = WEIGHT_DEFAULT
    name: str = ""
    address: str = ""


class Planned(NamedTuple):
    """What is wanted, and what it takes to get there from the current epoch. `moving`: data does so now."""

    draft: Draft
    current: Epoch | None
    changes: Sequence[Change]
    plan: Plan
    moving: bool = False

    @property
    def staged(self) -> list[str]:
        """A line for each difference."""
        return staged_changes(self.draft, self.current)

    @property
    def critical(self) -> list[str]:
        """Nodes without which the cloud will stop."""
        return cannot_lose(self.changes[-1].epoch if self.changes else self.current)

    def to_json(self) -> dict[str, Any]:
        """As plain data."""
        before = self.current.number if self.current else None
        return {
            "from_epoch": before,
            "to_epoch": self.changes[-1].epoch.number if self.changes else before,
            "staged": self.staged,
            "cannot_lose": self.critical,
            **self.plan.to_json(),
        }


def check_keeper(installation: Installation) -> None:
    """Refuse to change the ring anywhere but on the node that keeps it, and while that is between two names. Raises Conflict."""
    if (installation.data / RENAMING).exists():
        raise Conflict("Renaming", "a change of name or zone was cut off: `ringstack up` ends it")
    if not installation.exists or installation.config().cluster_listen is None:
        return
    keeper = Trust(installation.identity).roster().keeper
    if keeper != installation.config().node:
        raise Conflict("NotTheKeeper", f"the ring is kept on node {keeper}: change it there")


def add_device(installation: Installation, wanted: NewDevice, *, made: bool = False) -> Device:
    """Stage a new device. `made`: its directory is made if it is not there. Raises RingstackError."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        draft = store.draft()
        number = _next_id(draft, store.current())
        device = Device(
            id=number,
            name=wanted.name or f"device-{number}",
            region=wanted.region,
            zone=wanted.zone,
            node=wanted.node,
            address=wanted.address or _next_address(installation, wanted.node, draft.devices),
            path=_usable(installation, wanted, draft.devices, made=made),
            weight=wanted.weight,
        )
        store.write_draft(draft.with_device(device))
    return device


def _usable(
    installation: Installation, wanted: NewDevice, devices: tuple[Device, ...], *, made: bool
) -> str:
    """A device's directory; of this machine it must be good, so that no data is sent where none can be. Raises Refused."""
    if not installation.exists or wanted.node != installation.config().node:
        return wanted.path
    directory = Path(wanted.path).expanduser().absolute()
    for device in devices_of(devices, wanted.node):
        if installation.device_path(device.path) == directory:
            raise Refused("DeviceTwice", f"{directory} is device {device.id} already")
    if made and not directory.is_dir():
        try:
            make_directory(directory)
            leave_to_owner(directory, of=installation.data)
        except OSError:
            raise Refused(
                "NoDevice", f"{directory} is no directory and none can be made there"
            ) from None
    if not directory.is_dir() or not installation.takes_device(directory):
        raise Refused(
            "NoDevice",
            f"{directory} is no empty directory for a device of node {wanted.node}: mount a disk there first, "
            f"or have the command make one: ringstack ring add --path DIRECTORY",
        )
    check_writable(directory)
    return str(directory)


def _next_address(installation: Installation, node: str, devices: tuple[Device, ...]) -> str:
    """Where a further device of a node is served. Raises Refused for a machine that nobody knows."""
    taken = devices_of(devices, node)
    if installation.exists and node == installation.config().node:
        config = installation.config()
        return next_address(installation.listens(config), taken, config.objectd_count)
    trust = Trust(installation.identity)
    member = trust.roster().member(node) if trust.exists else None
    if member is None:
        raise Refused("AddressNeeded", f"say with --address where node {node} serves the device")
    return next_address(member.address, taken, None)


def _next_id(draft: Draft, current: Epoch | None) -> int:
    devices = (*draft.devices, *draft.lost, *(current.devices if current else ()))
    return 1 + max((device.id for device in devices), default=-1)


def device_id(draft: Draft, wanted: str) -> int:
    """The number of a device that is called by its name or its number. Raises NotFound."""
    if wanted.isdecimal():
        return int(wanted)
    found = [device.id for device in draft.devices if device.name == wanted]
    if len(found) != 1:
        raise NotFound("UnknownDevice", f"there is no device {wanted}")
    return found[0]


def set_weight(installation: Installation, device: str, weight: float) -> None:
    """Stage a new weight; 0 empties the device."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        draft = store.draft()
        store.write_draft(draft.with_weight(device_id(draft, device), weight))


def remove_device(installation: Installation, device: str) -> None:
    """Stage a removal; the next epochs empty the device first."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        draft = store.draft()
        store.write_draft(draft.without_device(device_id(draft, device)))


def replace_device(
    installation: Installation, device: str, voices: QuorumStatus, *, accept_loss: bool
) -> int:
    """Stage a new, empty device in the place of one that is lost, and return its number. Raises NotFound, Conflict."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        draft, current = store.draft(), store.current()
        wanted = device_id(draft, device)
        old = next((one for one in draft.devices if one.id == wanted), None)
        if old is None:
            raise NotFound("UnknownDevice", f"there is no device {device}")
        _check_lost(installation, old, voices)
        number = _next_id(draft, current)
        new = dataclasses.replace(old, id=number, name=f"device-{number}")
        draft = draft.without_device(wanted).with_device(new)
        gone = {wanted, *(voices.silent - {one.id for one in draft.devices})}
        named = f"device {', '.join(map(str, sorted(gone)))}"
        store.go_on_without(gone, named, doubtful=voices.doubtful, accept_loss=accept_loss)
        store.write_draft(draft)
    return number


def _check_lost(installation: Installation, device: Device, voices: QuorumStatus) -> None:
    """Its successor can begin only where it has gone; until then the change would wait. Raises Conflict."""
    other_way = f"`ringstack ring add` and `ringstack ring remove {device.id}` exchange it without losing a copy"
    if device.id in voices.serving:
        raise Conflict("NotLost", f"device {device.id} serves, so it is not lost: {other_way}")
    if installation.exists and device.node == installation.config().node:
        directory = installation.device_path(device.path)
        if os.path.exists(directory / IDENTITY):  # noqa: PTH110  (a broken disk raises nothing here)
            raise Conflict(
                "NotLost",
                f"{directory} still holds a device, and a new one needs it empty: mount the new disk there first. Or {other_way}",
            )


def staged_ring(store: RingStore) -> Draft:
    """What was staged; a ring that is in use gets its missing copies along with it.

    On nodes that do not keep the ring nothing is staged.
    """
    current = store.current()
    if current is not None and not store.has_draft():
        return Draft(current.settings, current.policies, current.devices)
    draft = store.draft()
    return draft if current is None else draft.with_all_copies()


def discard_staged(installation: Installation) -> None:
    """Want what the ring is, or is on its way to."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        draft, goal, current = store.draft(), store.goal(), store.current()
        if goal is not None:
            store.write_draft(goal.draft)
        elif current is not None:
            devices = (current.devices, draft.lost)
            store.write_draft(Draft(current.settings, current.policies, *devices))


def plan(installation: Installation, live: ClusterState | None) -> Planned:
    """What `apply` would move. `live`: what the devices hold, None for a cloud that does not run."""
    store = RingStore(installation.ring)
    draft, current = staged_ring(store), store.current()
    changes = build_changes(draft, _stable(current))
    return Planned(draft, current, changes, _sum(installation, live, current, changes))


def apply(
    installation: Installation,
    live: ClusterState | None,
    now_us: int,
    seen: Sequence[str] | None = None,
) -> Planned:
    """Set out for what was staged. May be repeated while data moves there.

    `seen`: the staged changes as they were shown; others are refused. Raises Conflict.
    """
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        found = plan(installation, live)
        if seen is not None and list(seen) != found.staged:
            raise Conflict("OtherChanges", "something else has been staged since: look again")
        current, under_way = found.current, store.goal()
        if under_way is not None and under_way.draft == found.draft:
            return found._replace(moving=True)
        store.write_draft(found.draft)
        moves = found.plan.parts or under_way is not None or _leaves_out(current, found.changes)
        if moves and current is not None and _holds_data(installation, current):
            moved = found.plan.bytes or 0
            # who turns back means the ring from before all that moves, however often it was applied
            before = current.number if under_way is None else under_way.from_epoch
            store.write_goal(Goal(found.draft, now_us, before, found.plan.parts, moved))
            return found._replace(moving=True)
        for change in found.changes:  # they move nothing that anybody holds
            if change.joint is not None:
                store.write(change.joint)
            store.write(change.epoch)
        store.end_goal()
    return found


def _leaves_out(current: Epoch | None, changes: Sequence[Change]) -> bool:
    """A device leaves the ring. Only the running cloud can tell whether it still holds something."""
    if current is None or not changes:
        return False
    left = {device.id for device in changes[-1].epoch.devices}
    return any(device.id not in left for device in current.devices)


def build_changes(draft: Draft, current: Epoch | None) -> list[Change]:
    """The epochs on the way. Raises Refused."""
    from ring.build import build_all  # numpy, which most commands do not need

    return build_all(draft, current)


def _sum(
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
    return make_plan(
        (move for change in changes for move in change.moves),
        epochs=len(changes),
        pending=changes[-1].pending if changes else 0,
        replica_bytes=replica_bytes,
    )


def _stable(current: Epoch | None) -> Epoch | None:
    """What the builder goes on from: a joint epoch is as good as settled."""
    return current.settled() if current is not None and current.joint else current


def _holds_data(installation: Installation, current: Epoch) -> bool:
    """Some device of the ring may hold data: one elsewhere of a cloud that was started, or one with a log."""
    own = installation.config().node if installation.exists else None
    return any(
        (own is not None and device.node != own) or _log_bytes(installation, device) is not None
        for device in current.devices
    )


def _log_bytes(installation: Installation, device: Device) -> int | None:
    """Bytes in the device's log segments; None when it has none on this machine."""
    segments = list((installation.device_path(device.path) / "log").glob("*.seg"))
    return sum(path.stat().st_size for path in segments) if segments else None


def set_throttle(
    installation: Installation, *, paused: bool | None = None, rate_bytes_s: int | None = None
) -> Throttle:
    """Let data move at another rate, or not at all; None leaves a setting as it is."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        old = store.throttle()
        new = Throttle(
            old.version + 1,
            old.paused if paused is None else paused,
            old.rate_bytes_s if rate_bytes_s is None else rate_bytes_s,
        )
        store.write_throttle(new)
    return new


def turn_back(installation: Installation, now_us: int) -> None:
    """The wanted devices are those from before the change, and what has moved moves back. May be repeated. Raises Conflict."""
    store = RingStore(installation.ring)
    check_keeper(installation)
    with store.locked():
        goal, current = store.goal(), store.current()
        if goal is None or current is None:
            raise Conflict("NothingMoves", "no change of the ring is under way")
        before = store.load(goal.from_epoch)
        draft = Draft(before.settings, before.policies, before.devices, store.draft().lost)
        if not current.joint:
            draft = draft.as_wide_as(current)
            build_changes(draft, current)  # refused now, or never
        store.write_draft(draft)
        store.write_goal(Goal(draft, now_us, before.number, goal.planned_parts, 0, back=True))
