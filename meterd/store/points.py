"""`meterd.points.Points` on the ring: see `meterd.contract` for what it promises.

What was written last is in memory and in a log, the rest in blocks. Any number of processes may work on one store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence

from core.env import Env
from core.errors import NotFound, Refused, Unavailable
from meterd.contract import Batch
from meterd.points import END_NS, START_NS, Series, between
from meterd.store import ACCOUNT
from meterd.store.compaction import HEAD_POINTS_MAX, Compactor
from meterd.store.entry import arrived_of, id_of, key_of
from meterd.store.journal import Journal, View
from meterd.store.merging import grouped, joined
from meterd.store.reader import Located, Reader, Reference, decoded
from store.contract import Store
from volume.objects import StoreObjects

READ_POINTS_MAX = 5_000_000  # in one answer: 80 MB
BEHIND_POINTS_MAX = 4 * HEAD_POINTS_MAX  # in memory when blocks cannot be written
TRIES = 5
METRICS_AT_ONCE = 64
LISTED_MAX = 10_000


class RingPoints:
    """`upkeep.run` has to be running, or what is in memory grows."""

    def __init__(self, env: Env, store: Store) -> None:
        objects = StoreObjects(store, ACCOUNT)
        self._journal = Journal(env, objects)
        self._reader = Reader(objects)
        self.upkeep = Compactor(env, objects, self._journal, self._reader)

    @property
    def recent_points(self) -> int:
        """How many are in no block yet."""
        return sum(head.points for head in self._journal.heads)

    async def write(self, batch: Batch) -> None:
        """See the contract. Raises Refused for what is no metric or no point, Unavailable, Full."""
        arrived = arrived_of(batch)
        if not arrived:
            return
        if self.recent_points >= BEHIND_POINTS_MAX:
            raise Unavailable("Behind", "more points arrive than can be stored")
        await self._journal.append((), arrived)
        if self.recent_points >= HEAD_POINTS_MAX:
            self.upkeep.woken.set()

    async def forget(self, metric_ids: Sequence[str]) -> None:
        """See the contract."""
        if metric_ids:
            await self._journal.append([key_of(one) for one in metric_ids], ())

    async def read(
        self, metric_ids: Collection[str], start_ns: int = START_NS, stop_ns: int = END_NS
    ) -> dict[str, Series]:
        """See the protocol. Raises Refused("TooManyPoints"): then ask for fewer metrics, or for less time, at once."""
        keys = _keys_of(metric_ids)
        for _ in range(TRIES):
            view = await self._journal.view(keys)
            try:
                found = await self._read(view, keys, start_ns, stop_ns)
            except NotFound:
                await self._look_anew()
                continue
            return {id_of(key): series for key, series in found.items()}
        raise _too_busy()

    async def _look_anew(self) -> None:
        """Another process has replaced blocks long ago, and nothing has come into the log since that would have told us."""
        await self._journal.current()

    async def _read(
        self, view: View, keys: Sequence[bytes], start_ns: int, stop_ns: int
    ) -> dict[bytes, Series]:
        located = await self._located(view, keys)
        wanted = [
            (key, one)
            for key, where in located.items()
            for one in where.references
            if one.chunk.first < stop_ns and one.chunk.last >= start_ns
        ]
        _check_size(reference for _, reference in wanted)
        parts: dict[bytes, list[Series]] = {key: [] for key in keys}
        for group in grouped((one, one[1].chunk.points) for one in wanted):
            columns = await self._reader.columns(reference for _, reference in group)
            for key, reference in group:
                parts[key].append(between(decoded(reference, columns), start_ns, stop_ns))
            await asyncio.sleep(0)
        for key, recent in view.recent.items():
            parts[key].append(between(recent.series, start_ns, stop_ns))
        found = {key: joined(series) for key, series in parts.items()}
        return {key: series for key, series in found.items() if len(series.timestamps)}

    async def _located(self, view: View, keys: Sequence[bytes]) -> dict[bytes, Located]:
        """What blocks have of metrics, but for what has been forgotten since."""
        old = [key for key in keys if key not in view.recent or not view.recent[key].afresh]
        found: dict[bytes, Located] = {}
        for start in range(0, len(old), METRICS_AT_ONCE):
            some = old[start : start + METRICS_AT_ONCE]
            found |= await self._reader.located(view.runs, some)
            await asyncio.sleep(0)
        return found

    async def newest(self, metric_ids: Collection[str]) -> dict[str, int]:
        """See the protocol."""
        keys = _keys_of(metric_ids)
        for _ in range(TRIES):
            view = await self._journal.view(keys)
            try:
                found = await self._newest(view, keys)
            except NotFound:
                await self._look_anew()
                continue
            return {id_of(key): found[key] for key in keys if key in found}
        raise _too_busy()

    async def _newest(self, view: View, keys: Sequence[bytes]) -> dict[bytes, int]:
        """The last timestamp of each metric that has any point."""
        found: dict[bytes, int] = {}
        for key, where in (await self._located(view, keys)).items():
            if where.references:
                found[key] = max(reference.chunk.last for reference in where.references)
        for key, recent in view.recent.items():
            if len(recent.series.timestamps):
                found[key] = max(int(recent.series.timestamps[-1]), found.get(key, START_NS))
        return found

    async def metric_ids(self, after: str = "", limit: int = 1000) -> list[str]:
        """See the protocol."""
        limit = min(limit, LISTED_MAX)
        key = key_of(after) if after else b""
        found: list[str] = []
        for _ in range(TRIES):
            try:
                while len(found) < limit:
                    keys = await self._keys_after(key, limit)
                    if not keys:
                        return found
                    view = await self._journal.view(keys)
                    newest = await self._newest(view, keys)
                    found += [id_of(one) for one in keys if one in newest]
                    key = keys[-1]
            except NotFound:
                await self._look_anew()
                continue
            return found[:limit]
        raise _too_busy()

    async def _keys_after(self, key: bytes, limit: int) -> list[bytes]:
        """The next metrics that blocks speak of, also those that were forgotten, or of which the log has points."""
        view, recent = await self._journal.keys_after(key, limit)
        old = await self._reader.keys_after(view.runs, key, limit)
        ends = [keys[-1] for keys in (recent, old) if len(keys) == limit]
        keys = {one for one in (*recent, *old) if not ends or one <= min(ends)}
        return sorted(keys)


def _keys_of(metric_ids: Iterable[str]) -> list[bytes]:
    return sorted({key_of(one) for one in metric_ids})


def _check_size(references: Iterable[Reference]) -> None:
    if sum(reference.chunk.points for reference in references) > READ_POINTS_MAX:
        raise Refused(
            "TooManyPoints",
            f"more than {READ_POINTS_MAX} points: ask for fewer metrics or a shorter time",
        )


def _too_busy() -> Unavailable:
    return Unavailable("Busy", "points are being put in order, again and again")
