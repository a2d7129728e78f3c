"""The background tasks that drain outboxes: one for each subscription with waiting messages."""

from __future__ import annotations

import asyncio
import contextlib
import logging

from core.aws.authenticator import Authenticator
from core.errors import RingstackError
from core.outside_effects import OutsideEffects
from ringstack.services.queues.delivery import outbox
from ringstack.services.queues.delivery.courier import Courier, Post
from ringstack.services.queues.delivery.slots import Slots
from ringstack.services.queues.engine.records import HIDDEN_PREFIX, Entry, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sns.subscribing import delivery_policy_of
from ringstack.services.queues.storage.project import Project

log = logging.getLogger("ringstack.queue")

CONCURRENT_PER_SUBSCRIPTION = 8


class DeliveryWorker:
    """A `Worker` that delivers to subscribers. `post` replaces the HTTP client in tests."""

    def __init__(
        self, service: QueueService, authenticator: Authenticator, post: Post | None = None
    ) -> None:
        self._service = service
        self._courier = Courier(service, authenticator, post)
        # Queues have their own slots, so that they never wait for an HTTP endpoint.
        self._http_slots, self._queue_slots = Slots(), Slots()
        self._drains: dict[tuple[str, str], tuple[asyncio.Task[None], asyncio.Event]] = {}
        self._is_closed = False
        self.outside_effects = OutsideEffects()

    def on_commit(self, project: Project, entry: Entry) -> None:
        """Wake the outboxes that have a new message, or that were purged or deleted."""
        for name in {message.queue for message in entry.messages if not message.hold}:
            if name.startswith(HIDDEN_PREFIX):
                self._wake(project.id, name)
        for name in entry.purged:
            if (project.id, name) in self._drains:
                self._wake(project.id, name)

    async def maintain(self, project: Project) -> None:
        """Resume the deliveries of other processes."""

        def waiting(transaction: Transaction) -> list[str]:
            outboxes = transaction.state.queues.values(HIDDEN_PREFIX)
            return [queue.name for queue in outboxes if transaction.index(queue.name)]

        if project.log.state.subscriptions:
            for name in await project.run(waiting):
                self._wake(project.id, name)

    def close(self) -> None:
        """Cancel all deliveries. They are repeated when their leases expire."""
        self._is_closed = True
        for task, _ in self._drains.values():
            task.cancel()

    def _wake(self, project_id: str, name: str) -> None:
        if (drain := self._drains.get((project_id, name))) is not None:
            drain[1].set()
        elif not self._is_closed:
            wakeup = asyncio.Event()
            task = asyncio.create_task(self._drain(project_id, name, wakeup))
            self._drains[project_id, name] = task, wakeup

    async def _drain(self, project_id: str, name: str, wakeup: asyncio.Event) -> None:
        """Deliver until the outbox is empty. After an error, `maintain` starts a new task."""
        is_healthy = True
        try:
            while True:
                wakeup.clear()
                project = self._service.project(project_id)
                backlog = await project.run(lambda t: outbox.backlog(t, name))
                is_webhook = backlog is not None and "http" in backlog.subscription.protocol
                if is_webhook and self.outside_effects.are_held():
                    return  # The messages stay in the outbox until the restore is confirmed.
                if backlog is not None and backlog.visible:
                    is_healthy = await self._deliver(project, name, backlog, is_healthy=is_healthy)
                elif wakeup.is_set():
                    continue
                elif backlog is None or self._service.owner_of(project_id):
                    return
                else:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(backlog.wait_s):
                            await wakeup.wait()
        except RingstackError as error:
            log.warning("deliveries of project %s are paused: %s", project_id, error.message)
        except Exception:
            log.exception("deliveries of project %s failed unexpectedly", project_id)
        finally:
            del self._drains[project_id, name]

    async def _deliver(
        self, project: Project, name: str, backlog: outbox.Backlog, *, is_healthy: bool
    ) -> bool:
        """Deliver some messages concurrently, and return True if all deliveries succeeded."""
        is_http = backlog.subscription.protocol.startswith("http")
        slots = self._http_slots if is_http else self._queue_slots
        rate = _rate_limit(backlog)
        count_max = min(backlog.visible, CONCURRENT_PER_SUBSCRIPTION, rate or backlog.visible)
        count = await slots.acquire(project.id, count_max, is_healthy=is_healthy)
        started_s = asyncio.get_running_loop().time()
        try:
            leased = await project.run(lambda t: outbox.lease(t, name, count))
            attempts = (self._courier.deliver(project, delivery) for delivery in leased)
            results = await asyncio.gather(*attempts, return_exceptions=True)
        finally:
            slots.release(project.id, count)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        if rate:
            await asyncio.sleep(started_s + len(leased) / rate - asyncio.get_running_loop().time())
        return all(results)


def _rate_limit(backlog: outbox.Backlog) -> int | None:
    if isinstance(backlog.source, Queue) or backlog.subscription.protocol == "sqs":
        return None
    throttle = delivery_policy_of(backlog.source, backlog.subscription).throttle_policy
    return throttle.max_receives_per_second if throttle else None
