"""Quotas, queue depths and the deletion of a project, for other daemons and for metrics.

The internal API has three routes at `/usage/PROJECT_ID`. GET returns the quotas and the depths. PUT
takes limits by resource, where null restores the default. DELETE deletes the project with its log.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from typing import Any, get_args

import msgspec

from core.errors import Corrupt, RingstackError
from core.http.message import Request, Response
from core.observability import damage
from core.observability import metric_catalog as catalog
from ringstack.services.queues.engine import queues
from ringstack.services.queues.engine.message_index import MessageIndex
from ringstack.services.queues.engine.state import Table
from ringstack.services.queues.engine.transaction import Resource, Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.storage.project import Project

log = logging.getLogger("ringstack.queue")

USAGE_PATH = "/usage/"
JSON = ("Content-Type", "application/json")


class UsageApi:
    """The usage routes. The calling daemon has authorized the client and validated the limits."""

    def __init__(self, service: QueueService) -> None:
        self._service = service

    async def handle(self, request: Request, body: bytes) -> Response:
        """Apply a request, and return the project's usage afterwards."""
        project = self._service.project_for(request, request.path.removeprefix(USAGE_PATH))
        try:
            if request.method == "PUT":
                limits = msgspec.json.decode(body, type=dict[Resource, int | None])
                await project.run(partial(set_limits, limits=limits))
            elif request.method == "DELETE":
                await self._delete(project)
                project = self._service.project(project.id)
            return Response(200, [JSON], msgspec.json.encode(await project.run(usage)))
        except RingstackError as error:
            document = {"code": error.code, "message": error.message}
            return Response(503, [JSON], msgspec.json.encode(document))

    async def _delete(self, project: Project) -> None:
        try:
            # These entries stop the deliveries, also on a node that still has the project loaded.
            while await project.run(delete_everything):
                pass
        except Corrupt as error:
            log.warning("deleting the damaged log of project %s: %s", project.id, error.message)
        await self._service.delete_log(project.id)


def usage(transaction: Transaction) -> dict[str, Any]:
    """Return the limit and the usage of each resource, and the depth of each queue."""
    state = transaction.state
    in_use = {
        "queues": queues.count(transaction),
        "topics": len(state.topics),
        "subscriptions": len(state.subscriptions),
        "messages": state.message_count,
        "message_bytes": state.message_bytes,
    }
    indexes = {queue.name: transaction.index(queue.name) for queue in queues.listing(transaction)}
    return {
        "quotas": {
            resource: {"limit": transaction.limit(resource), "in_use": in_use[resource]}
            for resource in get_args(Resource)
        },
        "queues": [
            {
                "name": name,
                **index.counts._asdict(),
                "bytes": index.size_bytes,
                "oldest_age_s": _oldest_age_s(index, transaction.now_ms),
            }
            for name, index in indexes.items()
        ],
    }


def set_limits(transaction: Transaction, limits: dict[Resource, int | None]) -> None:
    """Override a project's limits. None restores the default, and -1 means unlimited."""
    for resource, limit in limits.items():
        transaction.put(transaction.state.quotas, resource, limit)


def delete_everything(transaction: Transaction) -> bool:
    """Delete a project's records and messages, and return True if some may remain."""
    state = transaction.state
    tables: tuple[Table[Any], ...] = (
        state.subscriptions,
        state.topics,
        state.deduplications,
        state.quotas,
        state.signing_keys,
    )
    for table in tables:
        for key in sorted(table.copy()):
            if transaction.is_full:
                return True
            transaction.put(table, key, None)
    for queue in list(state.queues.values()):
        if transaction.is_full:
            return True
        queues.delete(transaction, queue)
    return False


def samples(service: QueueService) -> Iterator[catalog.Sample]:
    """Yield the totals of the projects that this node owns, as of their last operations."""
    logs = [project.log for name, project in service.projects.items() if not service.owner_of(name)]
    indexes = [(index, log) for log in logs for index in log.state.indexes.values()]
    yield catalog.QUEUE_THROTTLED.sample(service.throttle.rejected)
    yield catalog.QUEUES.sample(len(indexes))
    for state in ("visible", "in_flight", "delayed"):
        count = sum(getattr(index.counts, state) for index, _ in indexes)
        yield catalog.QUEUE_MESSAGES.sample(count, state)
    yield catalog.QUEUE_BYTES.sample(sum(log.state.message_bytes for log in logs))
    for log in logs:
        if log.damage or log.unreadable_in_use():
            kind = damage.QUEUE_LOG if log.damage else damage.QUEUE_MESSAGES
            yield catalog.DAMAGED_DATA.sample(1, kind, log.project_id)
    ages_s = (_oldest_age_s(index, log.now_ms()) for index, log in indexes)
    yield catalog.QUEUE_OLDEST_AGE.sample(max(ages_s, default=0))


def _oldest_age_s(index: MessageIndex, now_ms: int) -> int:
    oldest = next(index.in_order(), None)
    return 0 if oldest is None else max(now_ms - oldest.sent_ms, 0) // 1000
