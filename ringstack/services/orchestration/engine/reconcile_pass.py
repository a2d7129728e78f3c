"""Base class for reconcile passes over one stack.

A pass writes only while the stack's revision, action and status are those that it started with. See
`ReconcilePass.transaction`.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Final, Unpack

import sqlalchemy as sa

from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration import fault
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.stacks import FAILED, RESOURCES
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.hidden_values import without_secrets

DEFAULT_TIMEOUT_MINUTES = 60
# After this time, a pass starts no further batch, because its data is stale.
TIME_SLICE_US = 1_000_000
OWNER_HAS_NO_ROLE = (
    "The stack owner no longer has a role in this project. Update or delete the stack as a "
    "project member to take ownership."
)
STATE_COLUMNS: Final = ("revision", "action", "status")
SELECT_STATE = sa.select(*stacks.TABLE.c[STATE_COLUMNS]).where(
    stacks.TABLE.c.id == sa.bindparam("stack_id")
)


class Superseded(Exception):
    """Exception that ends a reconcile pass because its stack or a resource changed concurrently.

    The next pass starts from the new state.
    """


class ReconcilePass:
    """Base class of all reconcile passes. Subclasses implement `reconcile`."""

    def __init__(self, service: Service, stack: StackRow) -> None:
        self.service, self.stack = service, stack
        self.made_progress = False
        self._slice_end_us = service.now_us() + TIME_SLICE_US

    async def run_once(self) -> bool:
        """Run the pass and return True if it made progress."""
        owner = self.stack["project_id"], self.stack["user_id"]
        async with self.service.database.read() as db:
            resource_rows = await stacks.list_resources(db, self.stack["id"])
            roles = await self.service.roles_of(db, *owner)
        try:
            if not roles:
                await self._set_stack_status(FAILED, OWNER_HAS_NO_ROLE)
                return self.made_progress
            try:
                await self.reconcile(resource_rows)
            # An older release may have accepted this template.
            except fault.TemplateFault as error:
                secrets = self.stack["definition"].get("secrets") or ()
                await self.abort(without_secrets(error.message, secrets))
            except fault.PROGRAMMING_ERRORS as error:
                await self.abort(fault.report_internal_error(error, self.stack["id"]))
        except Superseded:
            return True
        return self.made_progress

    async def abort(self, reason: str) -> None:
        """Fail the stack, because no later pass could make progress."""
        await self._set_stack_status(FAILED, reason)

    async def reconcile(self, resource_rows: list[ResourceRow]) -> None:
        """Perform all work that is possible now on these resources. Raises Superseded."""
        raise NotImplementedError

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[Connection]:
        """Open a database transaction that calls to other services in this process can join.

        Raises:
            Superseded: The stack's revision, action or status has changed since the pass began.
        """
        async with self.service.database.shared_transaction() as db:
            latest = (await db.execute(SELECT_STATE, {"stack_id": self.stack["id"]})).first()
            if latest is None or tuple(latest) != tuple(self.stack[name] for name in STATE_COLUMNS):
                raise Superseded
            yield db

    async def reload(self, db: Connection, row: ResourceRow) -> ResourceRow:
        """Re-read a resource's row, including signals received since it was loaded.

        Raises:
            Superseded: The resource's revision, action or status has changed.
        """
        latest = await rows.by_id(db, RESOURCES, row["id"])
        if latest is None or any(latest[name] != row[name] for name in STATE_COLUMNS):
            raise Superseded
        return latest

    def context_for(self, row: ResourceRow) -> ResourceContext:
        """Return the context in which a resource type acts on the stored resource `row`."""
        return ResourceContext(self.service, self.stack, row, row["properties"])

    def _time_slice_expired(self) -> bool:
        """Return True if this pass has made progress and used its time slice."""
        return self.made_progress and self.service.now_us() > self._slice_end_us

    def _timed_out(self) -> bool:
        minutes = self.stack["timeout_min"] or DEFAULT_TIMEOUT_MINUTES
        return bool(self.service.now_us() > self.stack["started_us"] + minutes * 60_000_000)

    async def set_resource_status(
        self,
        row: ResourceRow,
        *,
        extra_data: JsonObject | None = None,
        **columns: Unpack[Partial[ResourceRow]],
    ) -> None:
        """Record the result of a resource operation, masking hidden values in the reason."""
        if "reason" in columns:
            columns["reason"] = await self.service.offload(
                stacks.without_hidden, self.stack, columns["reason"]
            )
        async with self.transaction() as db:
            await self._record(db, row, extra_data=extra_data, **columns)

    async def _record(
        self,
        db: Connection,
        row: ResourceRow,
        *,
        extra_data: JsonObject | None = None,
        **columns: Unpack[Partial[ResourceRow]],
    ) -> None:
        """Record a result in an open transaction, merging `extra_data` into the resource data."""
        if extra_data:
            columns["data"] = {**(await self.reload(db, row))["data"], **extra_data}
        columns["updated_us"] = self.service.now_us()
        row |= columns
        await rows.update(db, RESOURCES, row["id"], columns)
        await stacks.record_event(db, self.service, self.stack, row)
        self.made_progress = True

    async def _set_stack_status(
        self, status: str, reason: str, columns: Partial[StackRow] | None = None
    ) -> None:
        """Set the stack's status and reason at the end of an operation."""
        changes: Partial[StackRow] = {"status": status, "reason": reason}
        async with self.transaction() as db:
            await stacks.update_stack(db, self.service, self.stack, **changes | (columns or {}))
        self.made_progress = True


def failure_message(action: str, row: ResourceRow, reason: str) -> str:
    """Return a failure reason that names the failed resource."""
    return f"Resource {action} failed: resources.{row['name']}: {reason}"
