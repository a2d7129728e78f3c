"""Simulated senders and receivers, which send each request to a random queue daemon."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from core.errors import Corrupt, Refused, Unavailable
from ringstack.services.queues.engine import messages, queues
from ringstack.services.queues.engine.messages import Outgoing, Received
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.storage.project import Project
from sim.cluster import SimCluster
from sim.faults import loses_records
from sim.queue.daemon import PROJECT, DaemonNode
from sim.queue.history import DEAD_LETTER_QUEUES, FIFO, Delivery, History
from sim.workload import InvariantViolation

T = TypeVar("T")

QUEUE_NAMES = (*DEAD_LETTER_QUEUES, *DEAD_LETTER_QUEUES.values())
MAX_RECEIVE_COUNT = 3
BODY_BYTES = (10, 200, 3000, 9000)
PATIENCE_S = 0.7  # After this time, a client continues without waiting for the response.
RECOVERY_S = 2.0  # Devices reopen within this time after the last fault.
DELETE_RATE, RELEASE_RATE = 0.6, 0.2  # The remaining deliveries wait for their timeout.


def payload_of(label: str) -> Payload:
    """Return the payload of a message, which depends only on its label."""
    rng = random.Random(label)
    return Payload(rng.randbytes(rng.choice(BODY_BYTES) // 2).hex())


class Clients:
    """The clients of one project. They record their requests in `history`."""

    def __init__(
        self, cluster: SimCluster, daemons: Sequence[DaemonNode], history: History
    ) -> None:
        self._loop = cluster.loop
        self._rng = cluster.fork_rng()
        self._daemons = daemons
        self._history = history
        self._tasks: list[asyncio.Task[object]] = []
        # The store reports Corrupt if one copy is unreadable and the others are unreachable.
        faults = cluster.faults
        self._has_disk_faults = loses_records(faults) or bool(
            faults.unplug_every_s or faults.write_error_every_s
        )

    async def create_queues(self) -> None:
        """Create a standard and a FIFO queue, each with a dead-letter queue."""

        def create(transaction: Transaction) -> bool:
            for name in QUEUE_NAMES:
                if queues.find(transaction, name) is None:
                    target = DEAD_LETTER_QUEUES.get(name, "")
                    queue = Queue(
                        name,
                        fifo=name.endswith(".fifo"),
                        dead_letter_queue=target,
                        max_receive_count=MAX_RECEIVE_COUNT if target else 0,
                    )
                    queues.create(transaction, queue)
            return True

        while not await self._request(lambda project: project.run(create)):
            pass

    async def send_all(self, queue_name: str, group: str, count: int) -> None:
        """Send messages in order. A FIFO send is repeated until it is acknowledged."""
        for number in range(count):
            while not await self._send(queue_name, group, number) and queue_name == FIFO:
                pass

    async def receive_forever(self) -> None:
        """Receive from all queues, and delete, release or abandon each message."""
        while True:
            name = self._rng.choice((*DEAD_LETTER_QUEUES, *QUEUE_NAMES))
            for delivery, handle in await self._receive(name, self._rng.choice((1, 3, 10))):
                draw = self._rng.random()
                if draw < DELETE_RATE:
                    await self._delete(delivery, handle)
                elif draw < DELETE_RATE + RELEASE_RATE:
                    await self._release(delivery, handle)

    async def drain(self) -> None:
        """Wait for the requests in progress, then receive and delete all remaining messages."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(RECOVERY_S)
        self._has_disk_faults = False

        def remaining(transaction: Transaction) -> list[str]:
            return [name for name in QUEUE_NAMES if transaction.index(name)]

        while (names := await self._request(lambda project: project.run(remaining))) != []:
            for name in names or ():
                received = await self._receive(name, 10, visibility_s=5)
                await asyncio.gather(*(self._delete(*pair) for pair in received))
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def unexpected_errors(self) -> list[BaseException]:
        """Return the errors of requests that no injected fault may cause."""
        errors = [task.exception() for task in self._tasks if task.done() and not task.cancelled()]
        return [e for e in errors if e is not None and not isinstance(e, Unavailable)]

    async def _request(self, work: Callable[[Project], Awaitable[T]]) -> T | None:
        """Run work on a daemon. Return None if it fails or is late, but do not cancel it."""
        await asyncio.sleep(0.05 * self._rng.random())
        daemon = self._rng.choice(self._daemons)
        if daemon.store is None:
            return None
        project = daemon.service.project(PROJECT)

        async def serve() -> T:
            try:
                result = await work(project)
            except Corrupt as error:
                if self._has_disk_faults:
                    raise Unavailable(error.code, error.message) from error
                raise
            self._history.answered += 1
            return result

        self._history.requests += 1
        task = self._loop.run_as(daemon.name, lambda: asyncio.ensure_future(serve()))
        self._tasks.append(task)
        await asyncio.wait([task], timeout=PATIENCE_S + 5 * self._rng.random() ** 4)
        if not task.done() or task.cancelled() or isinstance(task.exception(), Unavailable):
            return None
        if task.exception() is not None:
            raise InvariantViolation(f"alive: a request failed with {task.exception()!r}")
        result: T = task.result()
        return result

    async def _send(self, queue_name: str, group: str, number: int) -> bool | None:
        label = f"{group}/{number}"
        outgoing = Outgoing(encode_payload(payload_of(label)), client=label)
        if queue_name == FIFO:
            outgoing = outgoing._replace(group=group, deduplication_id=label)

        async def send(project: Project) -> bool:
            await project.run(lambda t: messages.send(t, queues.get(t, queue_name), outgoing))
            self._history.acknowledged.append(label)
            return True

        return await self._request(send)

    async def _receive(
        self, queue_name: str, limit: int, visibility_s: int = 0
    ) -> list[tuple[Delivery, str]]:
        visibility_s = visibility_s or self._rng.choice((1, 2))
        wait_s = self._rng.choice((0, 0.3))

        def operation(transaction: Transaction) -> list[Received]:
            queue = queues.get(transaction, queue_name)
            return messages.receive(transaction, queue, limit, visibility_s)

        async def receive(project: Project) -> list[tuple[Delivery, str]]:
            began_s = self._loop.now
            received = await project.poll(operation, queue_name, wait_s)
            number = len(self._history.deliveries)
            deliveries = [
                Delivery(item.message, item.message_id, number, began_s, self._loop.now)
                for item in received
            ]
            self._history.deliveries += deliveries
            payloads = await project.payloads([item.message for item in received])
            for delivery, payload in zip(deliveries, payloads, strict=True):
                if payload is None and self._has_disk_faults:
                    delivery.is_withheld = True
                elif payload is None:
                    delivery.missing_s = self._loop.now
                else:
                    delivery.is_intact = payload == payload_of(delivery.label)
            pairs = zip(deliveries, received, strict=True)
            return [(d, item.receipt_handle) for d, item in pairs if not d.is_withheld]

        return await self._request(receive) or []

    async def _delete(self, delivery: Delivery, handle: str) -> None:
        def operation(transaction: Transaction) -> bool:
            queue = queues.get(transaction, delivery.message.queue)
            exists = messages.find(transaction, queue, delivery.message.sequence) is not None
            messages.delete(transaction, queue, handle)
            return exists

        async def delete(project: Project) -> None:
            delivery.released_s, delivery.may_be_deleted = self._loop.now, True
            try:
                delivery.may_be_deleted = await project.run(operation)
            except Refused:
                delivery.may_be_deleted = False
            if delivery.may_be_deleted:
                delivery.deleted_s = self._loop.now

        await self._request(delete)

    async def _release(self, delivery: Delivery, handle: str) -> None:
        def operation(transaction: Transaction) -> None:
            queue = queues.get(transaction, delivery.message.queue)
            messages.change_visibility(transaction, queue, handle, 0)

        async def release(project: Project) -> None:
            delivery.released_s = self._loop.now
            try:
                await project.run(operation)
            except Refused:
                return  # The visibility timeout has already ended.

        await self._request(release)
