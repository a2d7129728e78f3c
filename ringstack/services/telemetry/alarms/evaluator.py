"""Evaluation of each alarm once a minute, by whichever API process claims it.

A process claims alarms by setting their next due time in one transaction. If it dies, another
process evaluates them a minute later. A process that was frozen finds them reclaimed or changed,
and discards its results.

Projects take turns, with one alarm per project evaluated at a time. Expensive queries therefore
delay only their own project's alarms.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

import msgspec
import sqlalchemy as sa

from core.errors import Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.telemetry.alarms import alarms, time_constraints
from ringstack.services.telemetry.alarms.alarms import (
    EVALUATION_INTERVAL_US,
    SERVICE_ACTOR,
    TABLE,
    TRANSITION,
)
from ringstack.services.telemetry.alarms.definition import NON_METRIC_TYPES, UNKNOWN
from ringstack.services.telemetry.alarms.evaluation import Decision, Statistics, decide
from ringstack.services.telemetry.alarms.notifier import queue_actions
from ringstack.services.telemetry.alarms.statistics import (
    FAILED_PREFIX,
    TIMED_OUT,
    TIMEOUT_S,
    build_request,
    rules_of,
    statistics,
)
from ringstack.services.telemetry.service import Component, Service
from ringstack.services.telemetry.tables.alarm import AlarmRow, AlarmRule

log = logging.getLogger("ringstack.alarms")

POLL_INTERVAL_S = 5.0
BATCH_SIZE = 100  # Alarms claimed per transaction.
CONCURRENT_PROJECTS = 4  # Projects evaluated concurrently.
PASS_TIME_LIMIT_S = 20.0  # No evaluation starts after this long; the remaining alarms stay due.
REASON_CHARS_MAX = 4000


class MetricQueryCache:
    """Deduplication of metric queries within one evaluation pass.

    For example, a scaling group's high-load and low-load alarms share a query.
    """

    def __init__(self, service: Service, group: asyncio.TaskGroup) -> None:
        self._service = service
        self._group = group
        self._queries: dict[bytes, asyncio.Task[Statistics]] = {}

    async def get(self, alarm: AlarmRow, rule: AlarmRule, now_us: int) -> Statistics:
        """Return a rule's statistics. Any error becomes the reason for missing data."""
        metric_query = build_request(rule, now_us)
        key = msgspec.json.encode((alarm["project_id"], alarm["user_id"], metric_query))
        if key not in self._queries:
            self._queries[key] = self._group.create_task(self._fetch(alarm, rule, now_us))
        return await self._queries[key]

    async def _fetch(self, alarm: AlarmRow, rule: AlarmRule, now_us: int) -> Statistics:
        try:
            return await statistics(self._service, alarm, rule, now_us)
        except Exception as error:
            log.exception("failed to read the statistics of alarm %s", alarm["id"])
            return Statistics((), f"{FAILED_PREFIX}{type(error).__name__}")


class Evaluator(Component):
    """Alarm evaluation loop of one process."""

    async def repair_schedule(self) -> None:
        """Make alarms due now if their next evaluation is more than two intervals away.

        Such a due time was written while a clock was ahead. Without this repair, the alarm would
        not be evaluated until that time.
        """
        now_us = self._service.now_us()
        ahead = TABLE.c.due_us > now_us + 2 * EVALUATION_INTERVAL_US
        async with self._database.read() as db:
            if not await rows.count(db, TABLE, ahead):
                return
        async with self._database.write() as db:
            await rows.update_where(db, TABLE, {"due_us": now_us}, ahead)

    async def run_forever(self) -> None:
        """Evaluate due alarms repeatedly until cancelled."""
        while True:
            try:
                await self.repair_schedule()
                while await self.evaluate_due():
                    pass
            except (Unavailable, sa.exc.SQLAlchemyError) as error:
                log.warning("alarm evaluation is delayed by a database error: %s", error)
            except Exception:  # Do not crash: the other services share this process.
                log.exception("alarm evaluation failed and will be retried")
            await asyncio.sleep(POLL_INTERVAL_S)

    async def evaluate_due(self) -> int:
        """Claim and evaluate a batch of due alarms, and return the number claimed."""
        claimed = await self._claim()
        by_project: dict[str, list[AlarmRow]] = {}
        for alarm in claimed:
            by_project.setdefault(alarm["project_id"], []).append(alarm)
        deferred: list[AlarmRow] = []
        slots, deadline_s = asyncio.Semaphore(CONCURRENT_PROJECTS), _time_s() + PASS_TIME_LIMIT_S

        async def evaluate_project(project_alarms: list[AlarmRow]) -> None:
            for alarm in project_alarms:
                async with slots:
                    if _time_s() < deadline_s:
                        await self._evaluate(alarm, query_cache)
                    else:
                        deferred.append(alarm)

        async with asyncio.TaskGroup() as group:
            query_cache = MetricQueryCache(self._service, group)
            for project_alarms in by_project.values():
                group.create_task(evaluate_project(project_alarms))
        if deferred:
            await self._release(deferred)
        return len(claimed)

    async def _release(self, deferred: Sequence[AlarmRow]) -> None:
        """Make alarms due again that this process claimed but did not evaluate.

        Skip an alarm if another process has claimed it or it has been changed in the meantime.
        """
        message = "%d alarms deferred: other alarms in their projects are slow to evaluate"
        log.warning(message, len(deferred))
        async with self._database.write() as db:
            for alarm in deferred:
                unchanged = (TABLE.c.id == alarm["id"], TABLE.c.due_us == alarm["due_us"])
                await rows.update_where(db, TABLE, {"due_us": alarm["evaluated_us"]}, *unchanged)

    async def _claim(self) -> list[AlarmRow]:
        # Usually nothing is due, so avoid taking the write lock.
        async with self._database.read() as db:
            if not await self._select_due(db):
                return []
        async with self._database.write() as db:
            claimed = await self._select_due(db)
            now_us = self._service.now_us()
            times: Partial[AlarmRow] = {
                "due_us": now_us + EVALUATION_INTERVAL_US,
                "evaluated_us": now_us,
            }
            is_claimed = TABLE.c.id.in_([row["id"] for row in claimed])
            await rows.update_where(db, TABLE, times, is_claimed)
        return [row | times for row in claimed]

    async def _select_due(self, db: Connection) -> list[AlarmRow]:
        order = (TABLE.c.due_us, TABLE.c.id)
        rank_in_project = sa.func.row_number().over(partition_by=TABLE.c.project_id, order_by=order)
        due = sa.select(TABLE.c.id, TABLE.c.due_us, rank_in_project.label("place"))
        first = due.where(TABLE.c.due_us <= self._service.now_us()).subquery()
        fair_query = sa.select(TABLE).join(first, first.c.id == TABLE.c.id)
        statement = fair_query.order_by(first.c.place, *order).limit(BATCH_SIZE)
        return await rows.fetch_all(db, statement)

    async def _evaluate(self, alarm: AlarmRow, query_cache: MetricQueryCache) -> None:
        """Evaluate one alarm. A failure is logged and retried at the next evaluation."""
        now_us = alarm["evaluated_us"]
        assert now_us is not None, "`_claim` sets the time of the evaluation"
        try:
            if alarm["type"] in NON_METRIC_TYPES:
                await self._record_unmatchable(alarm)
            elif time_constraints.any_open(alarm["time_constraints"], now_us):
                deadline_s = _time_s() + TIMEOUT_S
                rule_stats = [
                    await query_cache.get(alarm, rule, now_us)
                    if _time_s() < deadline_s
                    else TIMED_OUT
                    for rule in rules_of(alarm)
                ]
                await self._store_decision(alarm, rule_stats)
        except (Unavailable, sa.exc.SQLAlchemyError) as error:
            log.warning("evaluation of alarm %s failed, state unchanged: %s", alarm["id"], error)
        except Exception:
            log.exception("alarm %s", alarm["id"])

    async def _record_unmatchable(self, alarm: AlarmRow) -> None:
        """Record why an event or pool alarm can never fire, and stop evaluating it."""
        columns: Partial[AlarmRow] = {
            "state_reason": alarms.never_fires_reason(alarm) or alarm["state_reason"],
            "due_us": None,
        }
        unchanged = TABLE.c.id == alarm["id"], TABLE.c.due_us == alarm["due_us"]
        same_definition = TABLE.c.changed_us == alarm["changed_us"]
        async with self._database.write() as db:
            await rows.update_where(db, TABLE, columns, *unchanged, same_definition)

    async def _store_decision(self, alarm: AlarmRow, rule_stats: Sequence[Statistics]) -> None:
        decision = decide(alarm, rule_stats)
        if decision is None:
            return
        has_changed = (decision.state, decision.reason) != (alarm["state"], alarm["state_reason"])
        if decision.state == UNKNOWN and not has_changed and not alarm["repeat_actions"]:
            return
        async with self._database.write() as db:
            current = await rows.by_id(db, TABLE, alarm["id"])
            guard_columns: Final = ("due_us", "changed_us", "state", "state_us")
            if current is not None and all(current[name] == alarm[name] for name in guard_columns):
                await apply_decision(db, self._service, alarm, decision)


def _time_s() -> float:
    return asyncio.get_running_loop().time()


async def apply_decision(
    db: Connection, service: Service, alarm: AlarmRow, decision: Decision
) -> None:
    """Apply a decision to an alarm, record any transition and queue its actions."""
    decision = decision._replace(reason=decision.reason[:REASON_CHARS_MAX])
    columns: Partial[AlarmRow] = {"state": decision.state, "state_reason": decision.reason}
    is_unchanged = decision.state == alarm["state"]
    if not is_unchanged:
        columns["state_us"] = service.now_us()
        detail = {"state": decision.state, "transition_reason": decision.reason}
        await alarms.record(db, service, alarm, TRANSITION, detail, SERVICE_ACTOR)
    await rows.update(db, TABLE, alarm["id"], columns)
    if not is_unchanged or alarm["repeat_actions"]:
        await queue_actions(db, service, alarm, decision)
