"""What every part of telemetry works with: tables, policies, the numbers, the APIs beside it, and whom to wake."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from core.api.app import uuid_text
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.env import Env
from core.sql.database import Connection, Database
from meterd.contract import Measures
from meterd.query_runner import Searches

BUCKETS_MAX = 1000  # of a project, that are measured one by one
RolesOf = Callable[[Connection, str, str], Awaitable[frozenset[str]]]  # in a project, of a user


class Account(NamedTuple):
    """What a project keeps in the object store."""

    containers: int
    objects: int
    bytes: int
    buckets: Mapping[str, tuple[int, int]]  # objects and bytes of the first `BUCKETS_MAX`, by name


AccountOf = Callable[[str], Awaitable[Account]]  # of a project; raises Unavailable


@dataclass(frozen=True)
class Service:
    """One telemetry service."""

    env: Env
    database: Database
    metric_policy: Policy
    alarm_policy: Policy
    series_policy: Policy
    measures: Measures
    apps: InProcessClient  # the other services, asked as a client asks them
    roles_of: RolesOf  # none for who may change nothing in a project any more
    node: str = "localhost"
    choices: Path | None = None  # where operators say what is measured; None: nowhere
    account_of: AccountOf | None = None  # None: there is no object store to be asked
    woken: asyncio.Event = field(default_factory=asyncio.Event)
    searches: Searches = field(default_factory=Searches)

    def context(self, project_id: str, user_id: str) -> RequestContext:
        """For what an alarm does without its owner being there, with a member's rights."""
        return RequestContext(self.alarm_policy, on_behalf(project_id, user_id))

    def now_us(self) -> int:
        """Microseconds since 1970 UTC, by the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """A fresh UUID."""
        return uuid_text(self.env)

    def wake(self) -> None:
        """There is new work."""
        self.woken.set()
