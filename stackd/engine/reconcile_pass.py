"""One look at one stack: what all of them do, whatever is being done with the stack.

Everything that a look writes, it writes while the stack still is to be what the look began with; see `ReconcilePass.writing`.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeVar

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.db import stacks
from stackd.db.stacks import FAILED, RESOURCES
from stackd.fault import MALFORMED_VALUE_ERRORS, TemplateFault, reraise_programming_error
from stackd.resources.base import ResourceContext
from stackd.service import Service
from stackd.template.definition import without_secrets

T = TypeVar("T")
log = logging.getLogger("ringstack.stacks")

TIMEOUT_MIN = 60
TIME_SLICE_US = (
    1_000_000  # after which a look begins no further wave: what it has read is old by then
)
OWNER_HAS_NO_ROLE = "Who keeps this stack has no role in its project any more: a member who updates or deletes it takes it over."
ASKED = ("revision", "action", "status")
STATE = sa.select(*stacks.TABLE.c[ASKED]).where(stacks.TABLE.c.id == sa.bindparam("stack_id"))


class Superseded(Exception):
    """Something else is asked of the stack by now, or of a resource: the next look sees what."""


class ReconcilePass:
    """The base of all looks; `act` is what each of them does."""

    def __init__(self, service: Service, stack: Row) -> None:
        self._service, self._stack = service, stack
        self._done = False
        self._until_us = service.now_us() + TIME_SLICE_US

    async def at_all(self) -> bool:
        """Whether anything was done."""
        owner = self._stack["project_id"], self._stack["user_id"]
        async with self._service.database.read() as db:
            held = await stacks.resources_of(db, self._stack["id"])
            roles = await self._service.roles_of(db, *owner)
        try:
            if not roles:
                await self._conclude(FAILED, OWNER_HAS_NO_ROLE)
                return self._done
            try:
                await self.act(held)
            except TemplateFault as error:  # an older version took it, perhaps
                secrets = self._stack["wanted"].get("secrets") or ()
                await self.give_up(without_secrets(error.message, secrets))
            except MALFORMED_VALUE_ERRORS as error:
                reraise_programming_error(error)
                log.warning("%s of %s: %r", self._stack["action"], self._stack["id"], error)
                await self.give_up(f"its template cannot be worked with ({type(error).__name__})")
        except Superseded:
            return True
        return self._done

    async def give_up(self, reason: str) -> None:
        """No later look would come further."""
        await self._conclude(FAILED, reason)

    async def act(self, held: list[Row]) -> None:
        """Do what can be done now with these resources. Raises Superseded."""
        raise NotImplementedError

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[Connection]:
        """A transaction, also with other services, in which the stack is to be what it was to be when the look began. Raises Superseded."""
        async with self._service.database.together() as db:
            now = await rows.fetch_one(db, STATE, {"stack_id": self._stack["id"]})
            if now != {name: self._stack[name] for name in ASKED}:
                raise Superseded
            yield db

    async def current(self, db: Connection, row: Row) -> Row:
        """A resource with what it has been told since it was read. Raises Superseded when somebody has changed what is done with it."""
        now = await rows.by_id(db, RESOURCES, row["id"])
        if now is None or any(now[name] != row[name] for name in ASKED):
            raise Superseded
        return now

    async def offload(self, work: Callable[..., T], *given: Any) -> T:
        """Whatever works with templates: it may take seconds, and others are answered meanwhile."""
        return await self._service.offload(work, *given)

    def _task(self, row: Row) -> ResourceContext:
        return ResourceContext(self._service, self._stack, row, row["properties"])

    def _is_tired(self) -> bool:
        """Whether the next wave is left to the next look."""
        return self._done and self._service.now_us() > self._until_us

    def _is_late(self) -> bool:
        minutes = self._stack["timeout_min"] or TIMEOUT_MIN
        return bool(self._service.now_us() > self._stack["begun_us"] + minutes * 60_000_000)

    async def _settle(self, row: Row, **columns: Any) -> None:
        """What has come of something that had begun."""
        if "reason" in columns:
            columns["reason"] = await self.offload(
                stacks.without_hidden, self._stack, columns["reason"]
            )
        async with self.writing() as db:
            await self._record(db, row, **columns)

    async def _record(
        self, db: Connection, row: Row, *, more: Row | None = None, **columns: Any
    ) -> None:
        """The same while `writing`; `more` is added to its data."""
        if more:
            columns["data"] = {**(await self.current(db, row))["data"], **more}
        columns["updated_us"] = self._service.now_us()
        row |= columns
        await rows.update(db, RESOURCES, row["id"], columns)
        await stacks.note(db, self._service, self._stack, row)
        self._done = True

    async def _conclude(self, status: str, reason: str, **columns: Any) -> None:
        """The stack rests."""
        async with self.writing() as db:
            await stacks.change(
                db, self._service, self._stack, status=status, reason=reason, **columns
            )
        self._done = True


def failure(action: str, row: Row, reason: str) -> str:
    """The path to what failed, and why."""
    return f"Resource {action} failed: resources.{row['name']}: {reason}"
