"""What every part of orchestration works with: tables, policy, the APIs beside it, and whom to wake."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from core.api.app import uuid_text
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.env import Env
from core.http.ssrf import Network
from core.sql.database import Connection, Database
from core.sql.fair_lock import ASKER
from stackd.containers import Containers

T = TypeVar("T")
RolesOf = Callable[[Connection, str, str], Awaitable[frozenset[str]]]  # in a project, of a user
# an action with its parameters, in a project and for a user of it. Raises NotFound, Refused
Iam = Callable[[str, str, str, Mapping[str, str]], Awaitable[Mapping[str, Any]]]


@dataclass(frozen=True)
class Service:
    """One orchestration service."""

    env: Env
    database: Database
    policy: Policy
    apps: InProcessClient  # the other services, asked as a client asks them
    roles_of: RolesOf  # `member` for who may still change something in a project, `admin` for who administers it
    containers: Containers
    iam: Iam
    node: str = "localhost"
    region: str = "RegionOne"
    allow: tuple[Network, ...] = ()  # from where templates are fetched besides the Internet
    woken: asyncio.Event = field(default_factory=asyncio.Event)
    _turns: WeakValueDictionary[str, asyncio.Lock] = field(default_factory=WeakValueDictionary)

    async def offload(self, work: Callable[..., T], *given: Any) -> T:
        """Whatever works with templates: it may take seconds, so a project has one thread of the few that check passwords, too."""
        turn = self._turns.setdefault(ASKER.get(), asyncio.Lock())
        await turn.acquire()
        running = asyncio.create_task(self.env.offload(partial(work, *given)))
        running.add_done_callback(lambda _: turn.release())  # a thread goes on when nobody waits
        return await asyncio.shield(running)

    def context(self, project_id: str, user_id: str, *, is_admin: bool = False) -> RequestContext:
        """For what a stack does without its owner being there, with a member's rights unless that needs more."""
        return RequestContext(self.policy, on_behalf(project_id, user_id, is_admin=is_admin))

    def now_us(self) -> int:
        """Microseconds since 1970 UTC, by the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """A fresh UUID."""
        return uuid_text(self.env)

    def wake(self) -> None:
        """There is new work."""
        self.woken.set()
