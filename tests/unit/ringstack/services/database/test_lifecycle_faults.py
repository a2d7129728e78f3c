"""Crashes of the API process, and random operations on a replica set with unreliable guests."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from ringstack.services.database import tables
from tests.support.services.compute_harness import Killed
from tests.support.services.database_lifecycle import LifecycleHarness

pytestmark = pytest.mark.long


class CrashAfterEachCommit(LifecycleHarness):
    """A cloud whose API process crashes after every transaction of the reconciler."""

    crash_count = 0

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.loop.set_exception_handler(lambda *_: None)
        self.database.commit_hooks.append(self._crash)

    async def _crash(self) -> None:
        task = asyncio.current_task()
        if task in self._tasks and "services/database/" in task.get_coro().cr_code.co_filename:  # type: ignore[union-attr]
            raise Killed

    def wait(self, seconds: float) -> None:
        try:
            super().wait(min(seconds, 0.5))
        except Killed:
            self.crash_count += 1
            self.databases.pending_ids.clear()
            self.restart()


class CrashAtRandom(LifecycleHarness):
    """A cloud whose API process crashes at random writes of all services, also before a commit."""

    crash_count = 0

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._random = random.Random(1)

    def wait(self, seconds: float) -> None:
        self.crash_count += self.crash_at(self._random.randint(1, 25), max(3, seconds))
        self.databases.pending_ids.clear()
        assert self.violations == []


@pytest.mark.parametrize("harness_class", [CrashAfterEachCommit, CrashAtRandom])
def test_every_operation_ends_and_nothing_leaks_despite_crashes(
    tmp_path: Path, harness_class: Callable[[Path], CrashAfterEachCommit | CrashAtRandom]
) -> None:
    with closing(harness_class(tmp_path)) as cloud:
        cloud.add_router()
        cloud.is_writing = True
        first = cloud.create(access={"is_public": True}, locality="affinity")
        second = cloud.create(replica_of=first)
        assert cloud.perform(second, "promote_to_replica_source")["status"] == "ACTIVE"
        assert cloud.engines[second].log == cloud.acknowledged
        assert cloud.perform(second, "resize", {"volume": {"size": 2}})["size_gb"] == 2
        assert cloud.perform(first, "resize", {"flavorRef": "2"})["flavor_id"] == "2"
        assert cloud.perform(first, "restart")["status"] == "ACTIVE"
        third = cloud.create(replica_of=second, volume={"size": 2})
        cloud.send("PUT", f"/instances/{third}", {"instance": {"replica_of": ""}})
        cloud.settle()
        assert (cloud.row(third)["status"], cloud.row(third)["replica_of"]) == ("ACTIVE", "")
        cloud.back_up(second)
        cloud.back_up(second, storage_driver="cinder")
        backup_id = cloud.back_up(second, incremental=1)
        for point in {"backupRef": backup_id}, {"instanceRef": second}:
            copy = cloud.create(restorePoint=point, volume={"size": 2})
            cloud.send("DELETE", f"/instances/{copy}")
        cloud.engines[second].is_silent = True
        cloud.wait_until(lambda: cloud.action(second, "eject_replica_source").status == 202)
        cloud.settle()
        assert (cloud.row(first)["status"], cloud.row(first)["is_public"]) == ("ACTIVE", True)
        cloud.send("POST", "/backups", {"backup": {"name": "unfinished", "instance": first}})
        cloud.delete_project("demo")
        cloud.assert_nothing_remains()
        assert cloud.crash_count > 30


@pytest.mark.parametrize("seed", range(6))
def test_replica_set_never_has_two_writable_primaries(tmp_path: Path, seed: int) -> None:
    """The harness checks the invariant whenever an engine applies a desired state."""
    choices = random.Random(seed)
    with closing(LifecycleHarness(tmp_path)) as cloud:
        cloud.is_writing = True
        primary = cloud.create()
        members = [primary, *(cloud.create(replica_of=primary) for _ in range(2))]
        # An ejection may lose commits, so only the odd seeds use it.
        actions = ["promote_to_replica_source"] * 4 + ["reset_status", "restart"]
        actions += ["eject_replica_source"] * (seed % 2 * 3)
        for _ in range(40):
            engine = cloud.engines[choices.choice(members)]
            engine.is_silent, engine.is_stalled = choices.random() < 0.25, choices.random() < 0.25
            reply = cloud.action(choices.choice(members), choices.choice(actions))
            assert reply.status in {202, 400, 422}, reply
            if choices.random() < 0.2:
                cloud.crash_at(choices.randint(1, 10), 2)
            cloud.wait(choices.choice([0, 0.5, 1, 2, 5, 10, 100 if engine.is_silent else 3]))
        for engine in cloud.engines.values():
            engine.is_silent = engine.is_stalled = False
        cloud.settle(4000)
        cloud.wait(5)
        primaries = [e for e in cloud.running_engines().values() if e.desired["role"] == "primary"]
        if seed % 2 == 0:
            assert [engine.log for engine in primaries] == [cloud.acknowledged]
            assert {row["status"] for row in cloud.table(tables.instance)} == {"ACTIVE"}
        cloud.delete_project("demo")
        cloud.assert_nothing_remains()
