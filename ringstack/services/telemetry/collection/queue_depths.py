"""Measurement of the depths of all queues."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping

import msgspec

from core.errors import RingstackError, Unavailable
from core.rpc import queue_wire
from core.rpc.queue_client import QueueClient
from ringstack.services.telemetry.service import QueueDepths
from store.concurrent import map_concurrently
from store.contract import Store
from store.record import ListQuery

log = logging.getLogger("ringstack.metering")

CONCURRENT_PROJECTS = 4
LIST_PAGE_SIZE = 1000
TIMEOUT_S = 10.0
# The field of the daemon's usage document that holds each meter's value.
FIELDS = {
    "queue.messages.visible": "visible",
    "queue.messages.in_flight": "in_flight",
    "queue.messages.delayed": "delayed",
    "queue.oldest_message.age": "oldest_age_s",
}


async def read_queue_depths(
    store: Store, client: QueueClient, project_ids: Collection[str]
) -> QueueDepths:
    """Return the meter values of the given projects' queues.

    The queue daemon is called only for projects that have a queue log, so this never starts the
    daemon in a cloud that has no queues.

    Raises:
        Unavailable: The projects that have a log cannot be listed.
    """
    depths = QueueDepths({}, set())

    async def read_project(project_id: str) -> None:
        try:
            for name, values in (await _read_project(client, project_id)).items():
                depths.values[project_id, name] = values
        except RingstackError as error:
            log.warning("failed to measure the queues of project %s: %s", project_id, error)
            depths.unreadable.add(project_id)

    logged = sorted(await _projects_with_log(store) & set(project_ids))
    await map_concurrently(logged, read_project, concurrency=CONCURRENT_PROJECTS)
    return depths


async def _projects_with_log(store: Store) -> set[str]:
    project_ids: list[str] = []
    while True:
        query = ListQuery(marker=project_ids[-1] if project_ids else "", limit=LIST_PAGE_SIZE)
        page = await store.list_container_records(queue_wire.ACCOUNT, query)
        project_ids += page.records
        if len(page.records) < LIST_PAGE_SIZE:
            return set(project_ids)


async def _read_project(client: QueueClient, project_id: str) -> dict[str, Mapping[str, float]]:
    reply = await client.call(f"/usage/{project_id}", method="GET", timeout_s=TIMEOUT_S)
    document = msgspec.json.decode(reply.body)
    if reply.status != 200:
        raise Unavailable(document["code"], document["message"])
    return {
        queue["name"]: {meter: queue[field] for meter, field in FIELDS.items()}
        for queue in document["queues"]
    }
