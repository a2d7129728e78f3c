"""Check that the replicas of every index range agree with each other and with their statistics.

Each replica is first reduced to a digest, page by page. Only if the digests differ are the replicas
listed again, side by side, to find the names.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence

from core.ballot import ZERO
from core.errors import RingstackError
from objectd import wire
from ringstack.fsck.findings import Report
from ringstack.fsck.ranges import LagTally, ReplicaSummary, check_statistics, disputed_names
from ringstack.fsck.shard_check import is_stale
from ringstack.fsck.survey import (
    ATTEMPTS,
    READ_CONCURRENCY,
    Survey,
    fetch_stats,
    list_rows,
    row_pages,
)
from store.cluster import Target
from store.concurrent import map_concurrently

RANGE_CONCURRENCY = 8
SAMPLE_SIZE = 500  # Names per range that are rechecked individually.

Ballots = dict[int, bytes]  # A record's version (Paxos ballot) at each replica position.


class ReplicaCheck:
    """The comparison of all index ranges.

    Attributes:
        reference_devices: For each range whose replicas agree, the ID of one of its devices.
    """

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self.reference_devices: dict[bytes, int] = {}

    async def run(self) -> None:
        """Compare every range, and add the findings to the report."""
        survey = self._survey
        range_ids = sorted(survey.ranges)
        survey.report.checked["ranges"] = total = len(range_ids)
        for start in range(0, total, RANGE_CONCURRENCY):
            survey.progress("index ranges", start, total)
            batch = range_ids[start : start + RANGE_CONCURRENCY]
            for report in await asyncio.gather(*map(self._compare_with_retries, batch)):
                survey.report.merge(report)
        survey.progress("index ranges", total, total)

    async def _compare_with_retries(self, range_id: bytes) -> Report:
        """Compare a range's replicas until they agree, and return the last attempt's report."""
        for attempt in range(ATTEMPTS):
            report = await self._compare(range_id)
            if report.clean:
                break
            if await is_stale(self._survey, range_id):
                return Report()
            if attempt < ATTEMPTS - 1:
                await asyncio.sleep(self._survey.recheck_s)
        return report

    async def _compare(self, range_id: bytes) -> Report:
        survey, report = self._survey, Report()
        targets = survey.placement.index_replicas(range_id).targets
        reachable = survey.reachable_replicas(range_id)  # The others are already reported.
        results = await asyncio.gather(
            *(self._summarize(target, range_id, report) for target in reachable)
        )
        listed = [target for target, result in zip(reachable, results, strict=True) if result]
        summaries = {result for result in results if result}
        self.reference_devices.pop(range_id, None)
        if len(listed) == len(targets) and len(summaries) == 1:
            self.reference_devices[range_id] = listed[0].device
        elif await is_stale(survey, range_id):
            return Report()
        else:
            try:
                await self._find_lagging_replicas(range_id, listed, report)
            except RingstackError as error:
                report.add_finding("away", f"range {range_id.hex()}: {error.message}")
        await self._find_stray_registers(range_id, {target.device for target in targets}, report)
        if report.clean:
            report.checked["registers"] = max((summary.stored for summary in summaries), default=0)
        return report

    async def _summarize(
        self, target: Target, range_id: bytes, report: Report
    ) -> ReplicaSummary | None:
        """Summarize a replica and check its statistics. Return None if it does not respond.

        If the statistics change during the listing, it is repeated, up to `ATTEMPTS` times in all.
        """
        device = self._survey.device_names[target.device]
        try:
            for _ in range(ATTEMPTS):
                (before,) = await fetch_stats(target, [range_id])
                summary = ReplicaSummary()
                if before.stored_count:
                    async for page in row_pages(target, range_id):
                        summary = summary.including(page)
                if [before] == await fetch_stats(target, [range_id]):
                    if finding := check_statistics(device, range_id, summary, before):
                        report.add_finding(*finding)
                    return summary
        except RingstackError as error:
            report.add_finding("away", f"{device}: {error.message}")
            return None
        report.notes.append(
            f"{device}: range {range_id.hex()} is being written, so its statistics were not checked"
        )
        return summary

    async def _find_lagging_replicas(
        self, range_id: bytes, listed: Sequence[Target], report: Report
    ) -> None:
        targets, majority, _ = self._survey.placement.index_replicas(range_id)
        devices = [self._survey.device_names[target.device] for target in targets]
        tally = LagTally(range_id, devices, majority)
        batches = _disputed_batches(range_id, listed, len(targets))
        async for ballots_by_name in self._persistent_disagreements(range_id, batches):
            for name, ballots in ballots_by_name.items():
                if finding := tally.add(name, ballots):
                    report.add_finding(*finding)
        for finding in tally.lagging_replicas():
            report.add_finding(*finding)

    async def _persistent_disagreements(
        self, range_id: bytes, batches: AsyncIterator[list[str]]
    ) -> AsyncIterator[dict[str, Ballots]]:
        """Recheck the disputed names, and yield those on which the replicas still differ.

        Only the first `SAMPLE_SIZE` names are rechecked repeatedly. If all of those still differ,
        the remaining names are read once.
        """
        disputed: list[str] = []
        while len(disputed) < SAMPLE_SIZE and (batch := await anext(batches, None)):
            disputed += batch
        sample = disputed[:SAMPLE_SIZE]
        for attempt in range(ATTEMPTS):
            if attempt:
                await asyncio.sleep(self._survey.recheck_s)
            differing = await self._differing(range_id, sample)
            if not differing:
                return
            sample = list(differing)
        yield differing
        if len(differing) == SAMPLE_SIZE:
            yield await self._differing(range_id, disputed[SAMPLE_SIZE:])
            async for batch in batches:
                yield await self._differing(range_id, batch)

    async def _differing(self, range_id: bytes, names: Sequence[str]) -> dict[str, Ballots]:
        """Read records from every replica, and return those whose versions differ."""
        results = await map_concurrently(
            names, lambda name: self._ballots(range_id, name), concurrency=READ_CONCURRENCY
        )
        return {
            name: ballots
            for name, ballots in zip(names, results, strict=True)
            if len(set(ballots.values())) > 1
        }

    async def _ballots(self, range_id: bytes, name: str) -> Ballots:
        """Return a record's ballots, with ZERO for a replica that returns an error status."""
        call = wire.Read(range_id, name.encode(), wire.ANY_STAGE, wire.WANT_BALLOT, wire.ANY_CONFIG)
        head = wire.encode(call)
        targets = self._survey.placement.index_replicas(range_id).targets
        frames = await asyncio.gather(
            *(target.link.request(wire.READ, target.device, head) for target in targets)
        )
        return {
            position: wire.decode_replica_state(frame.head).ballot
            if frame.status == wire.OK
            else ZERO
            for position, frame in enumerate(frames)
        }

    async def _find_stray_registers(
        self, range_id: bytes, primaries: set[int], report: Report
    ) -> None:
        survey = self._survey
        for device in (survey.ranges[range_id] - primaries) & survey.targets.keys():
            (stats,) = await fetch_stats(survey.targets[device], [range_id])
            if stats.stored_count and not survey.placement.epoch.joint:
                name, count = survey.device_names[device], stats.stored_count
                text = f"{name} holds {count} registers of range {range_id.hex()}"
                report.add_finding("stray", text)


async def _disputed_batches(
    range_id: bytes, targets: Sequence[Target], total: int
) -> AsyncIterator[list[str]]:
    """Yield the names on which the listings of `targets` differ, in sorted, non-empty batches."""
    marker: str | None = ""
    while marker is not None:
        pages = [await list_rows(target, range_id, marker) for target in targets]
        names, marker = disputed_names(pages, total)
        if names:
            yield names
