"""The reconciler of job runs. It stores its progress only in rows, so any process can resume it."""

from __future__ import annotations

import asyncio
import logging

import sqlalchemy as sa

from core.api.fault import Fault
from core.aws.principal import ACCOUNT_PREFIX
from core.errors import Refused, Unavailable
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.spark import capacity, tables
from ringstack.services.spark.decisions import Facts, Step, decide, failure
from ringstack.services.spark.service import Service
from ringstack.services.spark.steps import Transaction
from store import upload_journal

log = logging.getLogger("ringstack.spark")

STORE_TIMEOUT_S = 20.0  # An interrupted cleanup continues in the next pass.


async def advance(service: Service, run_id: str, watched_since_us: int) -> bool:
    """Perform the next step of a run in one transaction, and return False if there is none.

    Raises:
        Unavailable: The database or the object store is unavailable.
    """
    async with service.database.read() as db:
        facts = await _read_facts(service, db, run_id, watched_since_us)
    if facts is None or (step := decide(facts)) is None:
        return False
    try:
        if await _prepare_store(service, facts.run, step):
            await _commit(service, facts, step, step)
    except (Refused, Unavailable) as error:
        # The start deadline limits the retries of `launch`. A queued run holds nothing.
        is_retried = isinstance(error, Unavailable) and (
            step.action != "admit" or facts.now_us < facts.run["deadline_us"]
        )
        if is_retried or step.action not in {"admit", "launch"}:
            raise
        log.warning("job run %s could not start: %s", run_id, error.message)
        await _commit(service, facts, step, failure(f"The job could not start: {error.message}"))
    return True


async def _commit(service: Service, earlier: Facts, decided: Step, step: Step) -> None:
    """Apply `step`, unless a request or another process has made the decision obsolete."""
    async with service.database.shared_transaction() as db:
        facts = await _read_facts(service, db, earlier.run["id"], earlier.watched_since_us)
        if facts is not None and decide(facts) == decided:
            await Transaction(service, db, facts, step).apply()


async def _prepare_store(service: Service, run: tables.RunRow, step: Step) -> bool:
    """Do the idempotent work in the object store that precedes a step; False if some remains."""
    if (store := service.store) is None or service.abort_uploads is None:
        return True
    try:
        async with asyncio.timeout(STORE_TIMEOUT_S):
            if step.action == "admit":
                await upload_journal.create(store, run["grant_id"])
                if bucket := run["plan"]["default_log_bucket"]:
                    account = ACCOUNT_PREFIX + run["project_id"]
                    await store.create_container(account, bucket, policy=None, change={})
            elif step.action == "abort_uploads":
                return await service.abort_uploads(run["grant_id"])
    except TimeoutError:
        raise Unavailable("Timeout", "the object store did not finish in time") from None
    return True


async def _read_facts(
    service: Service, db: Connection, run_id: str, watched_since_us: int
) -> Facts | None:
    run = await rows.by_id(db, tables.job_run, run_id)
    if run is None:
        return None
    guest_ids = [server["guest_id"] for server in run["plan"]["servers"][: run["launched_count"]]]
    guests = await service.guests.get(db, guest_ids) if guest_ids else {}
    obstacle = await _obstacle(db, run) if run["phase"] == "queued" and not run["outcome"] else ""
    return Facts(run, guests, obstacle, service.now_us(), watched_since_us)


async def _obstacle(db: Connection, run: tables.RunRow) -> str:
    """Return the reason why a queued run cannot start now, or ""."""
    columns = tables.job_run.c
    is_sibling = columns.application_id == run["application_id"]
    queue = sa.select(columns.id).where(
        is_sibling, columns.phase == "queued", columns.outcome == ""
    )
    first = await rows.fetch_values(db, queue.order_by(columns.created_us, columns.id).limit(1))
    if first != [run["id"]]:
        return "Waiting for earlier job runs of the application."
    parent = await rows.by_id(db, tables.application, run["application_id"])
    assert parent is not None, "the runs of a deleted application have an outcome"
    started = await tables.held_sizes(db, is_sibling)
    if len(started) >= capacity.scheduler_setting(parent["settings"], "maxConcurrentRuns"):
        return "Waiting because of the application's maxConcurrentRuns."
    if exceeded := capacity.exceeded_capacity(parent["settings"], tables.size_of(run, *started)):
        return f"Waiting because of {exceeded}."
    try:
        await tables.QUOTA.check(db, run["project_id"], tables.size_of(run))
    except Fault as fault:
        return f"Waiting because of the project's quota. {fault.message}"
    return ""
