"""Consistency check of a whole cluster through its device links, running or not.

The check compares the replicas of each range with each other and with their statistics. It looks up
every record's blobs among the pieces that the devices list, and recounts the partition tables.

Data changes in a live cluster, so an apparent problem is rechecked several times before it is
reported. Memory use does not depend on the number of objects or blobs.
"""

from __future__ import annotations

import contextlib

from core.errors import Unavailable
from objectd import maintenance_wire, wire
from ringstack.fsck.blob_check import BlobCheck
from ringstack.fsck.deep_check import read_everything
from ringstack.fsck.findings import Report
from ringstack.fsck.ledger import Ledger
from ringstack.fsck.page_check import check_pages
from ringstack.fsck.replica_check import ReplicaCheck
from ringstack.fsck.shard_check import check_shards
from ringstack.fsck.survey import PAGE_SIZE, Progress, Survey
from store.cluster import Cluster, Target
from store.repair.peers import call_device, call_for_body

RECHECK_S = 0.7


class Checker:
    """One run of the consistency check, which reports its progress to `progress`.

    `down` means that only this process serves the devices, so they are read-only and unchanging.
    """

    def __init__(
        self,
        cluster: Cluster,
        progress: Progress,
        *,
        deep: bool,
        down: bool = False,
        again_s: float = RECHECK_S,
    ) -> None:
        self._report = Report()
        self._survey = Survey(cluster, self._report, progress, 0.0 if down else again_s)
        self._deep = deep
        self._offline = down
        self._sweeps: list[maintenance_wire.GenerationState] = []

    async def run(self) -> Report:
        """Run all checks and return the report."""
        survey = self._survey
        await self._check_devices()
        await survey.on_each_device(self._list_ranges)
        replicas = ReplicaCheck(survey)
        await replicas.run()
        await check_shards(survey)
        with contextlib.closing(Ledger()) as ledger:
            await BlobCheck(survey, ledger, replicas.reference_devices, self._sweeps).run()
            await check_pages(survey, ledger)
            if self._deep:
                await read_everything(survey, ledger)
        return self._report

    async def _check_devices(self) -> None:
        survey, report = self._survey, self._report
        epoch = survey.placement.epoch.number
        for target in survey.placement.targets.values():
            name = survey.device_names[target.device]
            try:
                frame = await call_device(target.link, wire.GENERATION, target.device, b"")
                body = await call_for_body(target.link, wire.STATUS, target.device, b"")
            except Unavailable:
                report.add_finding("away", f"{name} is unreachable")
                continue
            survey.targets[target.device] = target
            self._sweeps.append(maintenance_wire.decode_generation(frame.head))
            if frame.epoch != epoch:
                report.notes.append(f"{name} uses ring epoch {frame.epoch}, not {epoch}")
            for status in wire.decode_status(body):
                if status.device == target.device:
                    self._check_status(name, status)
        report.checked["devices"] = len(survey.targets)
        if survey.placement.epoch.joint:
            report.notes.append(f"a rebalance is in progress: epoch {epoch} is a joint epoch")

    def _check_status(self, name: str, status: wire.DeviceStatus) -> None:
        if not (self._offline or status.writable):
            self._report.add_finding("read-only", f"{name} rejects writes")
        if status.doubt:
            self._report.add_finding(
                "away", f"{name} may have lost records and is recovering them from other replicas"
            )
        if status.damaged:
            self._report.add_finding("bad", f"{name}: {status.damaged} corrupt records")

    async def _list_ranges(self, target: Target) -> None:
        after = b""
        while True:
            head = wire.encode(maintenance_wire.RangesCall(after, PAGE_SIZE))
            page = maintenance_wire.decode_ranges(
                await call_for_body(target.link, wire.RANGES, target.device, head)
            )
            for row in page:
                self._survey.ranges[row.range_id].add(target.device)
            if len(page) < PAGE_SIZE:
                return
            after = page[-1].range_id
