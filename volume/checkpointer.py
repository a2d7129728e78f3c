"""Writer of a log's checkpoints, which tracks the contents of the latest one."""

from __future__ import annotations

from volume.context import VolumeContext
from volume.format.checkpoint import (
    LeafAddress,
    Root,
    encode_delta,
    encode_root,
    pack_leaf_addresses,
)
from volume.format.entry import Entry, encode_footer
from volume.format.log_state import LogState
from volume.format.state import Checkpoint, CheckpointPart
from volume.recovery import RecoveredLog

MAP_PREFIX = "map/"
MARK = "map"
LEAF_BYTES_FOR_RUN = (
    # A base is written if its leaves cost at most this many bytes per run that it saves replaying.
    64
)


class Checkpointer:
    """Checkpoint writer for one attachment, or for a volume being rewritten."""

    def __init__(
        self, context: VolumeContext, volume: str, recovered: RecoveredLog, checkpoint: Checkpoint
    ) -> None:
        self._context = context
        self._volume = volume
        self._progress: LogState = recovered.progress
        self._leaves = dict(recovered.leaves)
        self._base_runs = recovered.base_runs
        # Footers in the last delta.
        self._tail = [encode_footer(entry) for entry in recovered.tail]
        self.last = checkpoint

    async def store(self, fresh: list[Entry], *, base: bool = False) -> Checkpoint:
        """Store a checkpoint that covers `fresh`, the entries since the last one.

        The checkpoint is durable, but nothing references it yet. On failure, the map's leaves stay
        dirty.
        """
        dirty = set(self._progress.map.dirty)
        try:
            if base or self._base_due(fresh):
                self.last = await self._store_base()
            elif fresh:
                self.last = await self._store_delta(fresh)
        except BaseException:
            self._progress.map.dirty |= dirty
            raise
        return self.last

    def _base_due(self, fresh: list[Entry]) -> bool:
        """Return True if the next checkpoint should store the extent map instead of a delta.

        A base checkpoint stores the changed sections (leaves) of the extent map. A delta stores
        only the block runs of recent log entries, which recovery must replay. `fresh` holds the
        entries since the last checkpoint. If `fresh` is not empty, a base is due in any of these
        cases:

        - Recovery would replay too many block runs.
        - The last checkpoint consists of more than `parts_max` objects.
        - The changed leaves take at most `LEAF_BYTES_FOR_RUN` bytes per block run to replay.
        """
        if not fresh:
            return False
        tuning, extents = self._context.tuning, self._progress.map
        runs = self._base_runs + sum(len(entry.runs) for entry in fresh)
        leaf_bytes = sum(extents.leaves[number].memory_bytes for number in extents.dirty)
        limit = max(tuning.delta_runs, extents.memory_bytes // 512)
        too_many_parts = len(self.last.parts) > tuning.parts_max
        return runs > limit or too_many_parts or leaf_bytes <= LEAF_BYTES_FOR_RUN * runs

    def _new_part(self, position: int) -> CheckpointPart:
        """Return a unique name for a new checkpoint object at log position `position`."""
        suffix = self._context.env.random_bytes(4).hex()
        return CheckpointPart(self._volume, f"{MAP_PREFIX}{position:012x}-{suffix}")

    async def _store_base(self) -> Checkpoint:
        """Store a base checkpoint: the changed extent map leaves and an index of all leaves."""
        progress, extents = self._progress, self._progress.map
        extents.coarsen()
        if (
            len({address.part for address in self._leaves.values()})
            >= self._context.tuning.parts_max // 2
        ):
            extents.dirty = set(extents.leaves)
        part = self._new_part(progress.position)
        addresses, raws, at = dict(self._leaves), [], 0
        for number in sorted(extents.dirty):
            raw = extents.leaves[number].encode()
            addresses[number] = LeafAddress(part, at, len(raw))
            raws.append(raw)
            at += len(raw)
        leaf_parts, rows = pack_leaf_addresses(addresses)
        position, size, time_us = progress.position, progress.size, progress.time_us
        ledger = progress.ledger.encode()
        root = Root(position, size, time_us, extents.leaf_blocks, leaf_parts, rows, ledger)
        extents.dirty = set()
        body = b"".join((*raws, encode_root(root)))
        await self._context.objects.add(part.volume, part.name, body, MARK)
        self._leaves, self._base_runs, self._tail = addresses, 0, []
        return Checkpoint(position, time_us, part, (), tuple({*leaf_parts, part}))

    async def _store_delta(self, fresh: list[Entry]) -> Checkpoint:
        """Store a delta checkpoint with the footers of the entries since the last checkpoint.

        If the previous delta is short, the new delta includes its footers and replaces it.
        """
        old, tail = self.last, list(self._tail)
        deltas = list(old.deltas)
        if deltas and sum(map(len, tail)) < self._context.tuning.delta_bytes:
            deltas.pop()
        else:
            tail = []
        tail += [encode_footer(entry) for entry in fresh]
        position = fresh[-1].sequence
        part = self._new_part(position)
        await self._context.objects.add(part.volume, part.name, encode_delta(tail), MARK)
        self._base_runs += sum(len(entry.runs) for entry in fresh)
        self._tail = tail
        deltas.append(part)
        remaining_parts = [
            old_part for old_part in old.parts if old_part not in old.deltas or old_part in deltas
        ]
        return Checkpoint(
            position, fresh[-1].time_us, old.base, tuple(deltas), (*remaining_parts, part)
        )
