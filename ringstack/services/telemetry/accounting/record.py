"""Recording of usage rows, each covering a period of constant billable state.

A row is ended and the next begun in the transaction that changes the resource.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection

import sqlalchemy as sa

from authd.read_model import project as project_table
from core.errors import RingstackError
from core.sql import rows
from core.sql.database import Changes, Connection
from core.timestamps import SECOND_US
from ringstack.services.telemetry import periodic_lease
from ringstack.services.telemetry.accounting.billable_resources import (
    BATCH_SIZE,
    KINDS,
    BillableState,
    billable_resources,
)
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.settings import settings_of
from ringstack.services.telemetry.tables.usage import UsageRow, usage

log = logging.getLogger("ringstack.usage")

CHECK_EVERY_S = 3600
POLL_INTERVAL_S = 60.0
NAME_CHARS = 255
# Billing starts when the content arrives, which may be long after creation.
BILLED_FROM_UPLOAD = frozenset({"image"})


class UsageRecorder(Component):
    """Recorder that keeps the usage table up to date. Call `subscribe` first."""

    def subscribe(self) -> None:
        """Register the recorder as an accounting hook for all write transactions."""
        self._database.accounting_hooks.append(self.record_changes)

    async def record_changes(self, db: Connection, changes: Changes) -> None:
        """Update the usage rows of changed resources.

        If the update fails, the hourly `check` corrects the rows later.
        """
        for kind in sorted(changes.keys() & KINDS.keys()):
            await self._write(db, kind, changes[kind], begins_now=kind in BILLED_FROM_UPLOAD)

    async def _write(
        self, db: Connection, kind: str, names: Collection[str], *, begins_now: bool = False
    ) -> None:
        current = await billable_resources(db, self._database, kind, names)
        now_us = self._service.now_us()
        conditions = (usage.c.kind == kind, usage.c.resource_id.in_(sorted(names)))
        usage_rows = await rows.fetch_all(db, sa.select(usage).where(*conditions))
        open_rows = {row["resource_id"]: row for row in usage_rows if row["end_us"] is None}
        rows_by_resource: dict[str, list[UsageRow]] = {}
        for row in usage_rows:
            rows_by_resource.setdefault(row["resource_id"], []).append(row)
        for name in sorted(names):
            state = current.get(name)
            if _is_current(open_rows.get(name), state):
                continue
            for row in rows_by_resource.get(name, ()):
                # A future end time was written by a clock that was ahead.
                if row["end_us"] is None or row["end_us"] > now_us:
                    end_us = max(now_us, row["start_us"])
                    await rows.update(db, usage, row["id"], {"end_us": end_us})
            if state is not None:
                start_us = now_us if begins_now or name in rows_by_resource else state.since_us
                await rows.insert(db, usage, await self._new_row(db, kind, name, state, start_us))

    async def _new_row(
        self, db: Connection, kind: str, name: str, state: BillableState, start_us: int
    ) -> UsageRow:
        owner = await rows.by_id(db, project_table, state.project_id)
        return {
            "id": self._service.new_id(),
            "kind": kind,
            "resource_id": name,
            "name": state.name[:NAME_CHARS],
            "project_id": state.project_id,
            "project_name": "" if owner is None else owner["name"],
            "product": state.product,
            "quantity": state.quantity,
            "details": state.details,
            "start_us": start_us,
            "end_us": None,
        }

    # -- Reconciliation of pre-existing resources and missed changes ------------------------------

    async def run_forever(self) -> None:
        """Reconcile the usage table with all resources every hour, until cancelled."""
        while True:
            try:
                if await periodic_lease.try_acquire(self._service, "usage", CHECK_EVERY_S):
                    await self.check()
                    await self._purge_expired()
            except (RingstackError, sa.exc.SQLAlchemyError) as error:
                log.warning("usage reconciliation failed and will be retried: %s", error)
            except Exception:  # Do not crash: the other services share this process.
                log.exception("usage reconciliation failed and will be retried")
            await asyncio.sleep(POLL_INTERVAL_S)

    async def check(self) -> int:
        """Repair usage rows that differ from the resources, and return how many differed."""
        count = 0
        for kind in KINDS:
            async with self._database.read() as db:
                current = await billable_resources(db, self._database, kind)
                usage_rows = await rows.filter_by(db, usage, kind=kind, end_us=None)
            open_rows = {row["resource_id"]: row for row in usage_rows}
            outdated_ids = [
                name
                for name in sorted(current.keys() | open_rows.keys())
                if not _is_current(open_rows.get(name), current.get(name))
            ]
            if outdated_ids and open_rows:
                message = "usage records were out of date for %d resources of type %s"
                log.warning(message, len(outdated_ids), kind)
            for at in range(0, len(outdated_ids), BATCH_SIZE):
                async with self._database.write() as db:
                    await self._write(db, kind, outdated_ids[at : at + BATCH_SIZE])
            count += len(outdated_ids)
        return count

    async def _purge_expired(self) -> None:
        until_us = self._service.now_us() - settings_of(self._service).usage_s * SECOND_US
        async with self._database.write() as db:
            await rows.delete(db, usage, usage.c.end_us < until_us)


def _is_current(row: UsageRow | None, state: BillableState | None) -> bool:
    """Return True if an open usage row matches the resource, or both are absent."""
    if row is None or state is None:
        return row is None and state is None
    billed = row["project_id"], row["product"], row["quantity"], row["details"]
    return billed == (state.project_id, state.product, state.quantity, state.details)
