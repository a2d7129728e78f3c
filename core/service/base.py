"""The state that every control-plane service has."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from core.api.app import uuid_text
from core.auth.policy import Policy
from core.env import Env
from core.sql.database import Database


@dataclass(frozen=True)
class BaseService:
    """The base of each service's `Service` class, which adds the service's own dependencies.

    Attributes:
        node: The name of the machine on which this API process runs.
        woken: The event on which the service's job worker waits.
    """

    env: Env
    database: Database
    policy: Policy
    node: str
    woken: asyncio.Event = field(default_factory=asyncio.Event, kw_only=True)

    def now_us(self) -> int:
        """Return microseconds since the Unix epoch, on the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """Return a new random UUID."""
        return uuid_text(self.env)

    def wake(self) -> None:
        """Wake the job worker. Call this after the commit of a transaction that queued a job."""
        self.woken.set()


S_co = TypeVar("S_co", bound=BaseService, covariant=True)


class Component(Generic[S_co]):
    """The base of a service's groups of request handlers, and of its background loops."""

    def __init__(self, service: S_co) -> None:
        self._service = service
        self._database = service.database
