"""The real Zaqar, SQS and SNS APIs on an in-memory store, for orchestration's queue resources."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from core.aws.caller import Identity
from core.env import Env
from core.http.client import Reply
from core.http.message import Request, Response
from core.rpc.queue_client import QueueClient
from ringstack.services.orchestration.messaging import DaemonClient
from ringstack.services.queues.sns.api import SnsApi
from ringstack.services.queues.sqs.api import SqsApi
from ringstack.services.queues.zaqar.api import ZaqarApi
from tests.support.queues.queue_engine import QueueRing
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator


class MessagingPort:
    """An in-process queue daemon with the `call` method of `core.http.client.Client`.

    `after_call` receives each request after it has taken effect, and may raise to simulate a crash.
    """

    def __init__(self, env: Env) -> None:
        root = RootCredentials("A" * 20, "S" * 40, "admin:admin", "key", "AUTH_admin", b"k" * 32)
        self._env = env
        self._authenticator = StaticAuthenticator(env, root)
        self._apis: dict[str, ZaqarApi | SqsApi | SnsApi] = {}
        self.after_call: Callable[[object], None] = lambda _: None

    def reset(self) -> None:
        """Discard all queues and topics."""
        if self._apis:
            self._service.close()
        self._apis = {}
        self.after_call = lambda _: None

    async def account_of(self, project_id: str) -> str:
        """Return a project's account number, assigning one if needed."""
        numbers = self._authenticator.numbers
        return numbers.setdefault(f"AUTH_{project_id}", str(10**11 + len(numbers)))

    async def token_for(self, project_id: str, user_id: str) -> str:
        """Return a token for a member of a project."""
        await self.account_of(project_id)
        token = f"{project_id}/{user_id}"
        self._authenticator.callers[token] = Identity(user_id, f"AUTH_{project_id}")
        return token

    async def call(
        self, method: str, path: str, body: Any = None, *, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send one request to the API that the first part of the path selects."""
        client = DaemonClient(cast("QueueClient", self), "https://cloud.test:5000")
        reply = await client.call(method, path, body, headers=headers)
        self.after_call((method, path.partition("?")[0], (headers or {}).get("X-Amz-Target"), body))
        return reply

    async def relay(self, api: str, request: Request, body: bytes, prefix: str) -> Response:
        """Serve a request, like `core.rpc.queue_client.QueueClient.relay`."""
        if not self._apis:
            self._service = QueueRing(self._env).daemon()
            classes: dict[str, type[ZaqarApi | SqsApi | SnsApi]] = {
                "zaqar": ZaqarApi,
                "sqs": SqsApi,
                "sns": SnsApi,
            }
            self._apis = {
                name: api_class(self._service, self._authenticator, "RegionOne")
                for name, api_class in classes.items()
            }
        request.context["prefix"] = prefix
        return await self._apis[api].handle(request, body)

    def queue(self, project_id: str, name: str) -> Any:
        """Return the stored record of a queue, or None."""
        return self._service.project(project_id).log.state.queues.get(name)

    def subscriptions(self, project_id: str) -> list[Any]:
        """Return the stored subscriptions of a project."""
        return list(self._service.project(project_id).log.state.subscriptions.values())
