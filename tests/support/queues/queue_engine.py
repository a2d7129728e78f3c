"""Queue daemons that share an in-memory store, for tests in virtual or real time."""

from __future__ import annotations

from typing import Any

from core.env import Env
from core.settings.queue import QueueSettings
from ringstack.services.queues.engine import messages, queues
from ringstack.services.queues.engine.messages import Outgoing, Received, Sent
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.storage.project import Project
from ringstack.services.queues.storage.project_log import ACCOUNT
from store.log_objects import StoreObjects
from store.master_keys import FixedMasterKeys
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES


class QueueRing:
    """An in-memory store on which any number of daemons can be started."""

    def __init__(self, env: Env) -> None:
        self.env = env
        self.store = MemoryStore(env.wall_us, POLICIES)
        self.objects = StoreObjects(self.store, ACCOUNT)
        self.masters = FixedMasterKeys(b"k" * 32)

    def daemon(self, **settings: Any) -> QueueService:
        """Start a daemon with no cached state. The arguments are fields of `QueueSettings`."""
        return QueueService(self.env, self.objects, self.masters, QueueSettings(**settings))

    async def stored_bytes(self, project_id: str) -> int:
        """Return the size of a project's log and checkpoint."""
        names = await self.objects.names(project_id, "", "", 10_000)
        return sum([(await self.objects.find(project_id, name)).size for name in names])


async def create_queue(project: Project, name: str, **settings: Any) -> Queue:
    return await project.run(lambda t: queues.create(t, Queue(name, **settings)))


async def send(project: Project, name: str, body: str, **options: Any) -> Sent:
    outgoing = Outgoing(encode_payload(Payload(body)), **options)
    return await project.run(lambda t: messages.send(t, queues.get(t, name), outgoing))


async def receive(
    project: Project,
    name: str,
    limit: int = 10,
    visibility_s: int = 30,
    wait_s: float = 0,
    attempt_id: str = "",
) -> list[Received]:
    def operation(t: Transaction) -> list[Received]:
        return messages.receive(t, queues.get(t, name), limit, visibility_s, attempt_id)

    return await project.poll(operation, name, wait_s)


async def delete(project: Project, name: str, received: Received) -> None:
    await project.run(lambda t: messages.delete(t, queues.get(t, name), received.receipt_handle))


async def payloads(project: Project, received: list[Received]) -> list[Payload]:
    stored = await project.payloads([item.message for item in received])
    assert None not in stored
    return [payload for payload in stored if payload is not None]


async def bodies(project: Project, received: list[Received]) -> list[str]:
    return [payload.body for payload in await payloads(project, received)]
