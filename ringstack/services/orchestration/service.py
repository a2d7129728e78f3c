"""Shared dependencies of the orchestration service.

They include the database, the policy, clients for other APIs and the worker's wake-up event.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar, TypeVarTuple
from weakref import WeakValueDictionary

from authd.assignment.owners import IsOwnerActive
from authd.identity_api import IamActions
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.service_token import on_behalf
from core.fair_lock import REQUESTER
from core.http.ssrf import Network
from core.service.base import BaseService, Component
from core.sql.database import Connection
from ringstack.services.orchestration.containers import Containers
from ringstack.services.orchestration.messaging import Messaging

T = TypeVar("T")
Args = TypeVarTuple("Args")
# Returns a user's roles in a project.
RolesOf = Callable[[Connection, str, str], Awaitable[frozenset[str]]]


@dataclass(frozen=True)
class Service(BaseService):
    """The dependencies and settings of one orchestration service instance."""

    apps: InProcessClient  # Calls the other services through their public APIs.
    roles_of: RolesOf  # `member` may modify a project, and `admin` administers it.
    is_owner_active: IsOwnerActive  # Decides whether a stack's signal URLs and users work.
    containers: Containers
    iam: IamActions
    messaging: Messaging
    region: str = "RegionOne"
    # Networks allowed for template downloads, besides the Internet.
    allow: tuple[Network, ...] = ()
    _offload_locks: WeakValueDictionary[str, asyncio.Lock] = field(
        default_factory=WeakValueDictionary
    )

    async def offload(self, function: Callable[[*Args], T], *args: *Args) -> T:
        """Run template processing in a thread, one call per project at a time.

        Processing can take seconds, and the small thread pool also verifies passwords.
        """
        lock = self._offload_locks.setdefault(REQUESTER.get(), asyncio.Lock())
        await lock.acquire()
        running = asyncio.create_task(self.env.offload(partial(function, *args)))
        # The thread keeps running even if the caller is cancelled.
        running.add_done_callback(lambda _: lock.release())
        return await asyncio.shield(running)

    def context(self, project_id: str, user_id: str, *, is_admin: bool = False) -> RequestContext:
        """Return a request context for acting on behalf of a stack's owner.

        It has member rights unless `is_admin` is set.
        """
        return RequestContext(self.policy, on_behalf(project_id, user_id, is_admin=is_admin))


Handlers = Component[Service]
