"""Looks at each alarm once a minute, in whichever API process comes first.

Who takes alarms sets, in the same transaction, when they are due again. So a process that dies leaves them to others a minute later; one that was
frozen meanwhile finds that they have been taken anew, or changed, and leaves them as they are.

Projects take turns, and each has one alarm looked at at a time: who asks much of metrics keeps his own alarms waiting.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

import msgspec
import sqlalchemy as sa

from core.errors import Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from meterd.alarms import alarms, time_constraints
from meterd.alarms.alarms import EVERY_US, ITSELF, TABLE, TRANSITION
from meterd.alarms.definition import UNKNOWN, UNMEASURED
from meterd.alarms.evaluation import Decision, Statistics, decide
from meterd.alarms.notifier import announce
from meterd.alarms.statistics import FAILED, TIMEOUT_S, TOO_LONG, question, rules_of, statistics
from meterd.service import Service

log = logging.getLogger("ringstack.alarms")

LOOK_EVERY_S = 5.0
AT_ONCE = 100  # taken in one transaction
SIDE_BY_SIDE = 4  # projects
LOOK_S = 20.0  # after which nothing more is begun: what is left is due still
REASON_CHARS_MAX = 4000


class MetricQueryCache:
    """What one look asks of metrics, each thing once: a group's alarms for much and for little load ask the same."""

    def __init__(self, service: Service, group: asyncio.TaskGroup) -> None:
        self._service = service
        self._group = group
        self._asked: dict[bytes, asyncio.Task[Statistics]] = {}

    async def ask(self, alarm: Row, rule: Row) -> Statistics:
        """The values of a rule. Whatever goes wrong is the reason why nothing is known."""
        asked = question(rule, alarm["evaluated_us"])
        name = msgspec.json.encode((alarm["project_id"], alarm["user_id"], asked))
        if name not in self._asked:
            self._asked[name] = self._group.create_task(self._answer(alarm, rule))
        return await self._asked[name]

    async def _answer(self, alarm: Row, rule: Row) -> Statistics:
        try:
            return await statistics(self._service, alarm, rule, alarm["evaluated_us"])
        except Exception as error:
            log.exception("the statistics of alarm %s", alarm["id"])
            return Statistics((), f"{FAILED}{type(error).__name__}")


class Evaluator:
    """One process's share of the alarms."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    async def put_right(self) -> None:
        """Have those looked at that are put off for longer than anybody does: a clock was ahead, and would keep them silent until then."""
        now_us = self._service.now_us()
        ahead = TABLE.c.due_us > now_us + 2 * EVERY_US
        async with self._database.read() as db:
            if not await rows.count(db, TABLE, ahead):
                return
        async with self._database.write() as db:
            await rows.update_where(db, TABLE, {"due_us": now_us}, ahead)

    async def run_for_ever(self) -> None:
        """Look again and again until cancelled."""
        while True:
            try:
                await self.put_right()
                while await self.look():
                    pass
            except (Unavailable, sa.exc.SQLAlchemyError) as error:
                log.warning("alarms wait for the database: %s", error)
            except Exception:  # the other services run in this process, and end with it
                log.exception("alarms are not looked at for now")
            await asyncio.sleep(LOOK_EVERY_S)

    async def look(self) -> int:
        """Take some alarms that are due, and evaluate them; how many."""
        taken = await self._take()
        by_project: dict[str, list[Row]] = {}
        for alarm in taken:
            by_project.setdefault(alarm["project_id"], []).append(alarm)
        left: list[Row] = []
        places, until_s = asyncio.Semaphore(SIDE_BY_SIDE), _time_s() + LOOK_S

        async def some(waiting: list[Row], questions: MetricQueryCache) -> None:
            for alarm in waiting:
                async with places:
                    if _time_s() < until_s:
                        await self._evaluate(alarm, questions)
                    else:
                        left.append(alarm)

        async with asyncio.TaskGroup() as group:
            questions = MetricQueryCache(self._service, group)
            for waiting in by_project.values():
                group.create_task(some(waiting, questions))
        if left:
            await self._leave(left)
        return len(taken)

    async def _leave(self, left: Sequence[Row]) -> None:
        """Let alarms be due still that nobody has taken or changed meanwhile."""
        log.warning("%d alarms wait: others of their projects take long", len(left))
        async with self._database.write() as db:
            for alarm in left:
                same = (TABLE.c.id == alarm["id"], TABLE.c.due_us == alarm["due_us"])
                await rows.update_where(db, TABLE, {"due_us": alarm["evaluated_us"]}, *same)

    async def _take(self) -> list[Row]:
        async with self._database.read() as db:  # mostly there is nothing, and no writer waits
            if not await self._due(db):
                return []
        async with self._database.write() as db:
            taken = await self._due(db)
            now_us = self._service.now_us()
            times = {"due_us": now_us + EVERY_US, "evaluated_us": now_us}
            await rows.update_where(db, TABLE, times, TABLE.c.id.in_([row["id"] for row in taken]))
        return [{**row, **times} for row in taken]

    async def _due(self, db: Connection) -> list[Row]:
        order = (TABLE.c.due_us, TABLE.c.id)
        place = sa.func.row_number().over(partition_by=TABLE.c.project_id, order_by=order)
        due = sa.select(TABLE.c.id, TABLE.c.due_us, place.label("place"))
        first = due.where(TABLE.c.due_us <= self._service.now_us()).subquery()
        in_turn = sa.select(TABLE).join(first, first.c.id == TABLE.c.id)
        return await rows.fetch_all(db, in_turn.order_by(first.c.place, *order).limit(AT_ONCE))

    async def _evaluate(self, alarm: Row, questions: MetricQueryCache) -> None:
        """One alarm. What fails here is tried again with the next look, and stops no other."""
        try:
            if alarm["type"] in UNMEASURED:
                await self._tell_in_vain(alarm)
            elif time_constraints.any_open(alarm["time_constraints"], alarm["evaluated_us"]):
                until_s = _time_s() + TIMEOUT_S
                found = [
                    await questions.ask(alarm, rule) if _time_s() < until_s else TOO_LONG
                    for rule in rules_of(alarm)
                ]
                await self._conclude(alarm, found)
        except (Unavailable, sa.exc.SQLAlchemyError) as error:
            log.warning("alarm %s keeps its state for now: %s", alarm["id"], error)
        except Exception:
            log.exception("alarm %s", alarm["id"])

    async def _tell_in_vain(self, alarm: Row) -> None:
        """An alarm that asks nothing of metrics is looked at once, and only if it can never be raised."""
        columns = {"state_reason": alarms.in_vain(alarm) or alarm["state_reason"], "due_us": None}
        same = TABLE.c.id == alarm["id"], TABLE.c.due_us == alarm["due_us"]
        async with self._database.write() as db:
            await rows.update_where(
                db, TABLE, columns, *same, TABLE.c.changed_us == alarm["changed_us"]
            )

    async def _conclude(self, alarm: Row, found: Sequence[Statistics]) -> None:
        decision = decide(alarm, found)
        if decision is None:
            return
        is_news = (decision.state, decision.reason) != (alarm["state"], alarm["state_reason"])
        if (
            decision.state == alarm["state"] == UNKNOWN
            and not alarm["repeat_actions"]
            and not is_news
        ):
            return
        async with self._database.write() as db:
            now = await rows.by_id(db, TABLE, alarm["id"])
            same = ("due_us", "changed_us", "state", "state_us")
            if now is not None and all(now[name] == alarm[name] for name in same):
                await enter(db, self._service, alarm, decision)


def _time_s() -> float:
    return asyncio.get_running_loop().time()


async def enter(db: Connection, service: Service, alarm: Row, decision: Decision) -> None:
    """Put an alarm into a state, write that down, and have its actions done."""
    decision = decision._replace(reason=decision.reason[:REASON_CHARS_MAX])
    columns: Row = {"state": decision.state, "state_reason": decision.reason}
    stays = decision.state == alarm["state"]
    if not stays:
        columns["state_us"] = service.now_us()
        detail = {"state": decision.state, "transition_reason": decision.reason}
        await alarms.record(db, service, alarm, TRANSITION, detail, ITSELF)
    await rows.update(db, TABLE, alarm["id"], columns)
    if not stays or alarm["repeat_actions"]:
        await announce(db, service, alarm, decision)
