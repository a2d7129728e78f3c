"""Queue engine tests in virtual time."""

from __future__ import annotations

from ringstack.services.queues.storage.compaction import Compactor
from tests.support import virtual_time
from tests.support.queues.queue_engine import QueueRing


def simulated(test):
    """Run a test in virtual time, and pass it a `QueueRing` and a project on that ring."""

    async def start(world):
        ring = QueueRing(world.env())
        await test(ring, ring.daemon().project("p"))

    def wrapper():
        virtual_time.run(start)

    return wrapper


async def compact(project, passes=4):
    compactor = Compactor(project)
    for _ in range(passes):
        await compactor.run_pass(force_checkpoint=True)
