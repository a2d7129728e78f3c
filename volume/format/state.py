"""The state record of a volume: its identity, log branches and retained data. Pure.

The record is one object, replaced only by compare-and-swap. Every change is an idempotent function
from one state to the next, so it can be repeated after an unknown outcome.

The log is authoritative for content. The state references checkpoints of the log, and pins for
positions that snapshots, clones and views rely on.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, NotFound
from volume.contract import Overtaken, SnapshotInfo, VolumeInfo
from volume.format.branch import BranchRow
from volume.format.space_accounting import RetainedPosition

SNAPSHOT, CLONE, VIEW = "snapshot", "clone", "view"
VERSION = 1


class CheckpointPart(msgspec.Struct, array_like=True, frozen=True):
    """The name of one object of a checkpoint."""

    volume: str
    name: str


class Checkpoint(msgspec.Struct, array_like=True, frozen=True):
    """The base and ordered deltas that reproduce the map at `position`.

    `parts` lists every object needed, including leaves of earlier bases. Without a base, the
    initial map is empty.
    """

    position: int
    time_us: int
    base: CheckpointPart | None = None
    deltas: tuple[CheckpointPart, ...] = ()
    parts: tuple[CheckpointPart, ...] = ()


class Pin(msgspec.Struct, array_like=True, frozen=True):
    """A log position kept readable for a snapshot, a clone or a view.

    A clone's pin has the clone's ID. A view's pin lasts until `expires_us`.
    """

    kind: str
    id: str
    position: int
    size: int
    created_us: int
    checkpoint: Checkpoint
    expires_us: int = 0


class Origin(msgspec.Struct, array_like=True, frozen=True):
    """The source volume, snapshot and log position of a clone."""

    volume: str
    snapshot: str
    position: int


class Revert(msgspec.Struct, array_like=True, frozen=True):
    """A revert that undid the entries after `target` up to `end`."""

    target: int
    end: int


class VolumeState(msgspec.Struct, array_like=True, frozen=True):
    """The complete state of a volume.

    Attributes:
        horizon: Log objects that died up to this position may have been deleted, unless pinned.
        checkpoints: Oldest first. There are several only within a retention window.
        parent: The volume whose objects this one still reads, or None once flattened.
        turn: Counter of state changes.
    """

    id: str
    first_size: int
    size: int
    created_us: int
    policy: str
    rows: tuple[BranchRow, ...]
    checkpoints: tuple[Checkpoint, ...]
    turn: int = 0
    position: int = 0
    stored_bytes: int = 0
    pins: tuple[Pin, ...] = ()
    origin: Origin | None = None
    parent: str | None = None
    horizon: int = 0
    retention_s: int = 0
    key_id: str = ""
    deleted: bool = False
    # Position at which the clone was flattened, or 0. Earlier positions still need the parent.
    flattened: int = 0
    reverts: tuple[Revert, ...] = ()
    owner: str = ""
    version: int = VERSION
    # The service that created the volume. It is empty for older volumes, which every service sees.
    service: str = ""
    # The size of the history (see `volume.history`) at the newest checkpoint, and its limit.
    history_bytes: int = 0
    history_limit_bytes: int | None = None

    @property
    def newest(self) -> Checkpoint:
        """The checkpoint from which the end of the log is recovered."""
        return self.checkpoints[-1]

    @property
    def first(self) -> int:
        """Number of the first entry stored in this volume rather than a parent."""
        return min(row.first for row in self.rows if row.volume == self.id)

    @property
    def writer(self) -> str:
        """The ID of the log branch that accepts writes, which identifies the current writer.

        The ID changes whenever a new writer takes over the volume.
        """
        return self.rows[-1].branch

    def check_writer(self, after: str) -> None:
        """Raise Overtaken if the expected writer ID, `after`, is set and differs from `writer`."""
        if after and after != self.writer:
            raise Overtaken(self.id)

    def is_visible_to(self, service: str) -> bool:
        """Return True if `service` sees the volume. The operator, "", sees all volumes."""
        return not service or self.service in {"", service}

    def pin(self, kind: str, pin_id: str) -> Pin | None:
        """Return the pin with the given kind and ID, or None."""
        return next((pin for pin in self.pins if (pin.kind, pin.id) == (kind, pin_id)), None)

    def snapshot(self, snapshot_id: str) -> Pin:
        """Return a snapshot's pin, or raise NotFound("NoSuchSnapshot")."""
        snapshot_pin = self.pin(SNAPSHOT, snapshot_id)
        if snapshot_pin is None:
            raise NotFound("NoSuchSnapshot", f"volume {self.id} has no snapshot {snapshot_id}")
        return snapshot_pin

    def info(self) -> VolumeInfo:
        """Return the public description of the volume."""
        return VolumeInfo(
            self.id,
            self.size,
            self.created_us,
            self.position,
            self.stored_bytes,
            self.policy,
            self.parent,
            bool(self.key_id),
            self.retention_s,
            tuple(snapshot_info(pin) for pin in self.pins if pin.kind == SNAPSHOT),
            self.owner,
            self.writer,
            self.service,
            self.history_bytes,
            self.checkpoints[0].time_us,
            self.history_limit_bytes,
        )


def snapshot_info(pin: Pin) -> SnapshotInfo:
    """Return the public description of a snapshot pin."""
    return SnapshotInfo(pin.id, pin.position, pin.size, pin.created_us)


def encode_state(state: VolumeState) -> bytes:
    """Encode a state as msgpack."""
    return msgspec.msgpack.encode(state)


_decoder = msgspec.msgpack.Decoder(VolumeState)


def decode_state(raw: bytes | memoryview) -> VolumeState:
    """Decode and validate a state, or raise Corrupt("BadState")."""
    try:
        state = _decoder.decode(raw)
    except DECODE_ERRORS as error:
        raise Corrupt("BadState", f"cannot decode the state of a volume: {error}") from None
    firsts = [row.first for row in state.rows]
    has_local_branch = any(row.volume == state.id for row in state.rows)
    if state.version != VERSION or not state.checkpoints or not has_local_branch:
        raise Corrupt("BadState", "the state of a volume is inconsistent")
    if firsts != sorted(set(firsts)) or not firsts or firsts[0] < 1:
        raise Corrupt("BadState", "the branches of a volume are not in order")
    return state


# -- State changes --------------------------------------------------------------------------------


def next_state(state: VolumeState, **fields: object) -> VolumeState:
    """Return the next state, with `fields` replaced and `turn` incremented."""
    return msgspec.structs.replace(state, turn=state.turn + 1, **fields)


def with_pin(state: VolumeState, pin: Pin) -> VolumeState:
    """Return the state with a pin added.

    Adding the same pin ID again does nothing.

    Raises:
        Conflict: The position's data may already have been deleted (Passed).
    """
    if state.pin(pin.kind, pin.id) is not None:
        return state
    is_already_pinned = any(existing.position == pin.position for existing in state.pins)
    if pin.position < state.horizon and not is_already_pinned:
        raise Conflict(
            "Passed", f"position {pin.position} of volume {state.id} is no longer retained"
        )
    return next_state(state, pins=(*state.pins, pin), position=max(state.position, pin.position))


def without_pin(state: VolumeState, kind: str, pin_id: str) -> VolumeState:
    """Return the state without the given pin."""
    remaining = tuple(pin for pin in state.pins if (pin.kind, pin.id) != (kind, pin_id))
    return state if len(remaining) == len(state.pins) else next_state(state, pins=remaining)


def without_expired(state: VolumeState, now_us: int) -> VolumeState:
    """Return the state without the pins of expired views."""
    remaining = tuple(pin for pin in state.pins if not pin.expires_us or pin.expires_us > now_us)
    return state if len(remaining) == len(state.pins) else next_state(state, pins=remaining)


def with_size(state: VolumeState, size: int) -> VolumeState:
    """Return the state with a new size. A smaller one raises Conflict("Shrink")."""
    if size < state.size:
        raise Conflict(
            "Shrink",
            f"volume {state.id} cannot shrink below its current size of {state.size} bytes",
        )
    return state if size == state.size else next_state(state, size=size)


def retained_positions(state: VolumeState) -> list[RetainedPosition]:
    """Return the pinned positions, which object deletion must keep readable."""
    return [RetainedPosition(pin.position, pin.checkpoint.position) for pin in state.pins]


def needs_parent(state: VolumeState) -> bool:
    """Return True if the volume or one of its pins still reads parent objects."""
    if state.parent is None:
        return False
    if not state.flattened or any(pin.position < state.flattened for pin in state.pins):
        return True
    return any(part.volume != state.id for part in parts_of([state]))


def parts_of(states: Iterable[VolumeState]) -> set[CheckpointPart]:
    """Return every checkpoint object that the given states need."""
    needed: set[CheckpointPart] = set()
    for state in states:
        for checkpoint in [*state.checkpoints, *(pin.checkpoint for pin in state.pins)]:
            needed.update(checkpoint.parts)
    return needed
