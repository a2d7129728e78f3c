"""The job that conducts a live migration (see `computed.migration_protocol`).

The migration's row holds all state, so any worker can continue the job at any point.
"""

from __future__ import annotations

import asyncio
import logging
from typing import cast

from computed import migration_protocol as protocol
from computed.db import live_migrations, migration_records, servers
from computed.db.live_migrations import hosts_of, state_of
from computed.jobs import live_migration_steps as steps
from computed.jobs.server_job import Finish, JobHandler, ServerJob
from computed.migration_protocol import Decision, Facts
from computed.service import Service
from computed.tables.host import MigrationRow, sent_state
from computed.tables.job import JobRow
from computed.tables.server_json import DiskConnection
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.jobs.worker import Reschedule
from core.sql import rows
from core.sql.database import Connection

log = logging.getLogger("ringstack.compute")

CONCURRENT_PER_SOURCE = 2
PREPARE_TIMEOUT_S = 120.0
REMOVAL_TIMEOUT_S = 10.0  # Time allowed for the target to remove its guest after a rollback.
WAIT_S = 1.0
PORT_POLL_S = 0.1  # Reports of network agents do not wake the job.


class LiveMigrationJob(ServerJob):
    """One attempt at a live migration's job."""

    def __init__(self, service: Service, job_row: JobRow) -> None:
        super().__init__(service, job_row)
        self._feed = service.observed_state_changed.of(self.server_id)
        self._prepare_deadline_s: float | None = None
        self._has_relays = False

    async def _migration(self, db: Connection) -> MigrationRow:
        row = await rows.by_id(db, migration_records.TABLE, self.parameters["migration_id"])
        if row is None or not live_migrations.is_in_progress(row):
            raise Unavailable("Ended", "the migration has ended")  # So has this job.
        return row

    async def _read(self) -> tuple[MigrationRow, Facts]:
        async with self.service.database.read() as db:
            migration = await self._migration(db)
            return migration, await live_migrations.facts_of(db, self.service, migration)

    async def run(self) -> Finish:
        """Advance the migration until it has completed or rolled back."""
        while True:
            mark = self._feed.mark
            migration, facts = await self._read()
            if facts.phase == protocol.ROLLING_BACK:
                return await self._clean_up_target(migration, facts)
            if facts.phase == protocol.SWITCHED:
                if await self._try_move_writers(migration, facts):
                    return self._complete
            else:
                await self._advance(migration, facts)
            await self._feed.wait(
                PORT_POLL_S if facts.phase == protocol.PREPARING else WAIT_S, mark
            )

    async def _advance(self, migration: MigrationRow, facts: Facts) -> None:
        decision = protocol.decide(facts)
        try:
            if facts.phase == protocol.PREPARING and decision != Decision.ROLL_BACK:
                if not await self._is_prepared(migration, facts):
                    return
            elif decision == Decision.PREPARE and not await self._has_slot(migration):
                raise Reschedule(WAIT_S)  # Earlier migrations may need this job's worker slot.
            if decision != Decision.WAIT:
                await self._apply(decision)
        except Refused as error:
            if facts.phase == protocol.COPYING:
                raise Unavailable(error.code, error.message) from None
            async with self.transaction() as db:
                await steps.roll_back(db, self.service, await self._migration(db), error.message)

    async def _has_slot(self, migration: MigrationRow) -> bool:
        source, _ = hosts_of(migration)
        async with self.service.database.read() as db:
            outgoing = [
                row["id"]
                for row in await live_migrations.list_on_host(db, source)
                if row["source"] == source and state_of(row)["phase"] != protocol.SWITCHED
            ]
        return migration["id"] in outgoing[:CONCURRENT_PER_SOURCE]

    async def _is_prepared(self, migration: MigrationRow, facts: Facts) -> bool:
        """Connect the disks to the target, and return True once all hosts are ready.

        Raises:
            Refused: The preparation has failed or timed out.
        """
        now_s, (_, target) = asyncio.get_running_loop().time(), hosts_of(migration)
        if self._prepare_deadline_s is None:
            self._prepare_deadline_s = now_s + PREPARE_TIMEOUT_S
        obstacle = await self._connect_disks()
        async with self.service.database.read() as db:
            port_ids = await steps.port_ids_of(db, self.server_id)
            lagging = await self.service.networks.migration.lagging_hosts(db, port_ids)
        if lagging:
            obstacle = f"the network agent of {', '.join(lagging)} has not set up the ports"
        elif facts.target_state != protocol.READY:
            obstacle = f"host {target} has not defined the guest"
        if obstacle and now_s > self._prepare_deadline_s:
            raise Refused("NotPrepared", obstacle)
        return not obstacle

    async def _attachment_ids(self) -> list[str]:
        async with self.service.database.read() as db:
            disks = await steps.connected_disks(db, self.server_id)
        return [servers.attachment_id_of(disk) for disk in disks]

    async def _connect_disks(self) -> str:
        """Open the relays on the target, or return the reason for a retry."""
        try:
            for attachment_id in () if self._has_relays else await self._attachment_ids():
                await self.service.volumes.migration.connect_target(attachment_id)
        except Unavailable as error:
            await asyncio.sleep(WAIT_S)
            return error.message
        self._has_relays = True
        return ""

    async def _apply(self, decision: Decision) -> None:
        """Carry out a decision, unless a report or an abort has changed it meanwhile."""
        service = self.service
        async with self.transaction() as db:
            migration = await self._migration(db)
            facts = await live_migrations.facts_of(db, service, migration)
            if protocol.decide(facts) != decision:
                return
            reason = state_of(migration)["reason"] or _failure_reason(migration, facts)
            match decision:
                case Decision.PREPARE:
                    await steps.prepare(db, service, migration)
                case Decision.COPY:
                    await live_migrations.update(db, service, migration, phase=protocol.COPYING)
                case Decision.ABORT:
                    await live_migrations.update(db, service, migration, abort=True, reason=reason)
                case Decision.REFUSE:
                    await live_migrations.update(db, service, migration, refuse=True, reason=reason)
                case Decision.SWITCH:
                    await steps.switch(db, service, migration)
                case Decision.ROLL_BACK:
                    await steps.roll_back(db, service, migration, reason)

    async def _try_move_writers(self, migration: MigrationRow, facts: Facts) -> bool:
        """Move the writers of the guest's volumes to the target; return True when all is done.

        The guest's disks must first be able to reconnect. If the source is down, the disks are
        already unusable, and can be prepared only after the move.
        """
        is_settled = facts.target_state == protocol.SETTLED
        if not facts.target_up or (facts.source_up and not is_settled):
            return False
        results = await asyncio.gather(
            *map(self._move_writer, await self._attachment_ids()), return_exceptions=True
        )
        errors = [result for result in results if result is not None]
        for error in errors:
            if not isinstance(error, RingstackError):
                raise error
            log.warning("live migration %s cannot move a volume yet: %s", migration["id"], error)
        return is_settled and not errors

    async def _move_writer(self, attachment_id: str) -> None:
        volumes = self.service.volumes.migration
        try:
            export = await volumes.move_writer(attachment_id)
        except NotFound as error:  # An administrator has force-deleted the volume.
            log.warning("server %s has lost a disk: %s", self.server_id, error.message)
            return
        if export is None:
            return
        async with self.transaction() as db:
            info = await volumes.complete(db, attachment_id, export)
            for disk in await steps.connected_disks(db, self.server_id):
                if disk["attachment_id"] == attachment_id:
                    connection = cast("DiskConnection", {**(disk["connection"] or {}), **info})
                    await rows.update(db, servers.DISKS, disk["id"], {"connection": connection})

    async def _complete(self, db: Connection) -> None:
        await steps.end(db, self.service, await self._migration(db), "completed")

    async def _clean_up_target(self, migration: MigrationRow, facts: Facts) -> Finish:
        if facts.target_up:
            await self._wait_for_removal(hosts_of(migration)[1])
        volumes, attachment_ids = self.service.volumes.migration, await self._attachment_ids()
        await asyncio.gather(*map(volumes.disconnect_target, attachment_ids))

        async def finish(db: Connection) -> None:
            state = state_of(await self._migration(db))
            for attachment_id in attachment_ids:
                await volumes.cancel(db, attachment_id)
            status = "cancelled" if state["cancelled"] else "error"
            await steps.end(db, self.service, migration, status, state["reason"])

        return finish

    async def _wait_for_removal(self, target: str) -> None:
        """Wait until the target has removed the guest, because a relay in use stays open."""
        for _ in range(int(REMOVAL_TIMEOUT_S / PORT_POLL_S)):
            async with self.service.database.read() as db:
                if not await rows.first_by(db, sent_state, host=target, server_id=self.server_id):
                    return
            await asyncio.sleep(PORT_POLL_S)


def _failure_reason(migration: MigrationRow, facts: Facts) -> str:
    source, target = hosts_of(migration)
    if not (facts.source_up and facts.target_up):
        return f"host {target if facts.source_up else source} is down"
    return f"the guest has stopped on host {source}"


async def live_migrate(service: Service, job_row: JobRow) -> Finish:
    """Move a running guest to another host, or leave it running on its source."""
    return await LiveMigrationJob(service, job_row).run()


HANDLERS = {steps.JOB_KIND: JobHandler(live_migrate)}
