"""Implementation of `telemetry.points.Points` on the ring.

See `telemetry.contract` for the guarantees. Recent points are in memory and in a log, and older
points are in blocks. Any number of processes may share one store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from contextlib import nullcontext

from core.env import Env
from core.errors import NotFound, Refused, Unavailable
from ringstack.services.telemetry.contract import Batch
from ringstack.services.telemetry.points import END_NS, START_NS, Series, between
from ringstack.services.telemetry.store import ACCOUNT
from ringstack.services.telemetry.store.compaction import HEAD_POINTS_MAX, Compactor
from ringstack.services.telemetry.store.entry import id_of, key_of, metric_points_of
from ringstack.services.telemetry.store.journal import Journal, View
from ringstack.services.telemetry.store.merging import batch_by_points, merge_series
from ringstack.services.telemetry.store.reader import (
    BlockReader,
    ChunkRef,
    MetricLocation,
    decode_chunk,
)
from store.contract import Store
from store.log_objects import StoreObjects

READ_POINTS_MAX = 5_000_000  # Per read: 80 MB.
# Limit on points in memory while blocks cannot be written.
BACKLOG_POINTS_MAX = 4 * HEAD_POINTS_MAX
ATTEMPTS_MAX = 5
LARGE_BATCH_METRICS = 2000  # The default size of Prometheus's remote writes.
METRICS_PER_BATCH = 64
LISTED_MAX = 10_000


class RingPoints:
    """Point store on the ring. `compactor.run` must be running, or memory use grows."""

    def __init__(self, env: Env, store: Store) -> None:
        objects = StoreObjects(store, ACCOUNT)
        self._journal = Journal(env, objects)
        self._large_batch = asyncio.Lock()
        self._reader = BlockReader(objects)
        self.compactor = Compactor(env, objects, self._journal, self._reader)

    @property
    def recent_points(self) -> int:
        """The number of points that are not yet in a block."""
        return sum(head.points for head in self._journal.heads)

    async def write(self, batch: Batch) -> None:
        """Store a batch of points durably.

        Raises:
            Refused: A metric ID or point is invalid.
            Unavailable: The store is unreachable or compaction is behind.
            Full: The store has no free space.
        """
        # Large batches take turns, so that a query waits for at most one of them.
        async with self._large_batch if len(batch) > LARGE_BATCH_METRICS else nullcontext():
            await self._append(batch)

    async def _append(self, batch: Batch) -> None:
        items = list(batch.items())
        written = metric_points_of(dict(items[:LARGE_BATCH_METRICS]))
        for start in range(LARGE_BATCH_METRICS, len(items), LARGE_BATCH_METRICS):
            await asyncio.sleep(0)
            written += metric_points_of(dict(items[start : start + LARGE_BATCH_METRICS]))
        if not written:
            return
        if self.recent_points >= BACKLOG_POINTS_MAX:
            raise Unavailable("Behind", "points are arriving faster than they can be stored")
        await self._journal.append((), written)
        if self.recent_points >= HEAD_POINTS_MAX:
            self.compactor.woken.set()

    async def delete(self, metric_ids: Sequence[str]) -> None:
        if metric_ids:
            await self._journal.append([key_of(metric_id) for metric_id in metric_ids], ())

    async def read(
        self, metric_ids: Collection[str], start_ns: int = START_NS, stop_ns: int = END_NS
    ) -> dict[str, Series]:
        """Return the points with start_ns <= timestamp < stop_ns, by metric ID.

        Raises:
            Refused: "TooManyPoints". Request fewer metrics or a shorter range per call.
        """
        keys = _keys_of(metric_ids)
        for _ in range(ATTEMPTS_MAX):
            view = await self._journal.view(keys)
            try:
                series_by_key = await self._read(view, keys, start_ns, stop_ns)
            except NotFound:
                await self._reload_manifest()
                continue
            return {id_of(key): series for key, series in series_by_key.items()}
        raise _too_busy()

    async def _reload_manifest(self) -> None:
        """Reload the manifest after a read found a block missing.

        This process's copy of the manifest can be outdated if no new log entry has triggered a
        reload. Another process may have replaced and deleted the block in the meantime.
        """
        await self._journal.current()

    async def _read(
        self, view: View, keys: Sequence[bytes], start_ns: int, stop_ns: int
    ) -> dict[bytes, Series]:
        located = await self._locate(view, keys)
        needed = [
            (key, chunk_ref)
            for key, location in located.items()
            for chunk_ref in location.references
            if chunk_ref.chunk.first < stop_ns and chunk_ref.chunk.last >= start_ns
        ]
        _check_size(reference for _, reference in needed)
        parts: dict[bytes, list[Series]] = {key: [] for key in keys}
        for group in batch_by_points((pair, pair[1].chunk.points) for pair in needed):
            columns = await self._reader.columns(reference for _, reference in group)
            for key, reference in group:
                parts[key].append(between(decode_chunk(reference, columns), start_ns, stop_ns))
            await asyncio.sleep(0)
        for key, recent in view.recent.items():
            parts[key].append(between(recent.series, start_ns, stop_ns))
        series_by_key = {key: merge_series(series) for key, series in parts.items()}
        return {key: series for key, series in series_by_key.items() if len(series.timestamps)}

    async def _locate(self, view: View, keys: Sequence[bytes]) -> dict[bytes, MetricLocation]:
        """Locate metrics in the blocks, skipping those for which the log records a deletion."""
        old = [key for key in keys if key not in view.recent or not view.recent[key].is_reset]
        locations: dict[bytes, MetricLocation] = {}
        for start in range(0, len(old), METRICS_PER_BATCH):
            batch = old[start : start + METRICS_PER_BATCH]
            locations |= await self._reader.locate(view.runs, batch)
            await asyncio.sleep(0)
        return locations

    async def newest(self, metric_ids: Collection[str]) -> dict[str, int]:
        keys = _keys_of(metric_ids)
        for _ in range(ATTEMPTS_MAX):
            view = await self._journal.view(keys)
            try:
                last_by_key = await self._newest(view, keys)
            except NotFound:
                await self._reload_manifest()
                continue
            return {id_of(key): last_by_key[key] for key in keys if key in last_by_key}
        raise _too_busy()

    async def _newest(self, view: View, keys: Sequence[bytes]) -> dict[bytes, int]:
        """Return the last timestamp of each metric that has points."""
        last_by_key: dict[bytes, int] = {}
        for key, location in (await self._locate(view, keys)).items():
            if location.references:
                last_by_key[key] = max(reference.chunk.last for reference in location.references)
        for key, recent in view.recent.items():
            if len(recent.series.timestamps):
                last_by_key[key] = max(
                    int(recent.series.timestamps[-1]), last_by_key.get(key, START_NS)
                )
        return last_by_key

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        limit = min(limit, LISTED_MAX)
        key = key_of(after) if after else b""
        ids: list[str] = []
        for _ in range(ATTEMPTS_MAX):
            try:
                while len(ids) < limit:
                    keys = await self._keys_after(key, limit)
                    if not keys:
                        return ids
                    view = await self._journal.view(keys)
                    newest = await self._newest(view, keys)
                    ids += [id_of(metric_key) for metric_key in keys if metric_key in newest]
                    key = keys[-1]
            except NotFound:
                await self._reload_manifest()
                continue
            return ids[:limit]
        raise _too_busy()

    async def _keys_after(self, key: bytes, limit: int) -> list[bytes]:
        """Return the next metric keys from the blocks and the log.

        Keys from blocks include deleted metrics.
        """
        view, recent = await self._journal.keys_after(key, limit)
        old = await self._reader.keys_after(view.runs, key, limit)
        ends = [keys[-1] for keys in (recent, old) if len(keys) == limit]
        keys = {metric_key for metric_key in (*recent, *old) if not ends or metric_key <= min(ends)}
        return sorted(keys)


def _keys_of(metric_ids: Iterable[str]) -> list[bytes]:
    return sorted({key_of(metric_id) for metric_id in metric_ids})


def _check_size(references: Iterable[ChunkRef]) -> None:
    if sum(reference.chunk.points for reference in references) > READ_POINTS_MAX:
        raise Refused(
            "TooManyPoints",
            f"more than {READ_POINTS_MAX} points: request fewer metrics or a shorter time range",
        )


def _too_busy() -> Unavailable:
    return Unavailable("Busy", "the operation was repeatedly interrupted by compaction")
