"""Queue daemon for console tests, which runs in the harness's process."""

from __future__ import annotations

from typing import Any, cast

from core.env import Env
from core.rpc import queue_wire as wire
from core.rpc.queue_client import QueueClient
from core.settings.queue import QueueSettings
from ringstack.services.queues.main import create_apis
from ringstack.services.queues.server import QueueServer
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sqs.move_tasks import MoveWorker
from store.log_objects import StoreObjects
from store.master_keys import FixedMasterKeys
from tests.support.services.console_objects import ConsoleObjectStore


class ConsoleQueues(QueueClient):
    """A client whose first call starts the daemon, as in a real cloud.

    `service` is None while the daemon is not running.
    """

    def __init__(self, env: Env, store: ConsoleObjectStore, region: str) -> None:
        super().__init__(cast("Any", None))
        self._env, self._store, self._region = env, store, region
        self.service: QueueService | None = None

    async def exchange(
        self, head: wire.CallHead, body: bytes, timeout_s: float = 0
    ) -> tuple[wire.ReplyHead, bytes]:
        if self.service is None:
            objects = StoreObjects(self._store.model, wire.ACCOUNT)
            masters = FixedMasterKeys(b"m" * 32)
            self.service = QueueService(self._env, objects, masters, QueueSettings())
            arguments = self.service, self._store.authenticator, self._region
            self.service.workers.append(MoveWorker())
            self._server = QueueServer(self.service, create_apis(*arguments), cast("Any", None))
        return await self._server.handle(head, body)

    def close(self) -> None:
        """Stop the daemon. The next call starts it again, with the state in the store."""
        if self.service is not None:
            self.service.close()
            self.service = None
