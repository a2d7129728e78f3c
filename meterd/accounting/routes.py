"""`/v1/usage`: who had what between two instants, to the microsecond, and what it cost."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal, localcontext
from fractions import Fraction
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.api.route import Route
from core.errors import Refused
from core.sql import rows
from core.sql.rows import Row
from meterd.accounting import prices
from meterd.accounting.prices import UNITS, Prices
from meterd.metrics.arguments import instant
from meterd.metrics.fault import MetricFault, wrong_argument
from meterd.metrics.times import instant_text
from meterd.service import Service
from meterd.tables.usage import usage

RULE = "ringstack:metric:usage"
ROWS_MAX = 1000
PLACES = 12


def decimal_text(value: Fraction) -> str:
    """A sum with all its digits, or as many as anybody counts. Pure."""
    with localcontext() as context:
        context.prec = 60
        found = Decimal(value.numerator) / Decimal(value.denominator)
        return f"{found.quantize(Decimal(1).scaleb(-PLACES)).normalize():f}"


def shown(row: Row, start_us: int, end_us: int, known: Prices) -> Iterator[dict[str, Any]]:
    """A row as clients read it, once for each price that it had. Pure."""
    names = "kind", "name", "project_id", "project_name", "product", "quantity", "details"
    for one in prices.charges(row, start_us, end_us, known):
        yield {
            "id": row["thing_id"],
            **{name: row[name] for name in names},
            "start": instant_text(one.start_us),
            "end": instant_text(one.end_us),
            "seconds": decimal_text(Fraction(one.end_us - one.start_us, 1_000_000)),
            "unit": UNITS[row["kind"]][0],
            "price": None if one.price is None else decimal_text(one.price),
            "cost": decimal_text(one.cost),
        }


class Usage:
    """What is told of it."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        """What is served."""
        return [Route("GET", "/v1/usage", RULE, self.index)]

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """Of a project, or for administrators of all; `next` is the marker of what follows."""
        start_us, end_us = self._span(call)
        wanted = [
            usage.c.start_us < end_us,
            usage.c.end_us.is_(None) | (usage.c.end_us > start_us),
            usage.c.id > (call.query.get("marker") or ""),
        ]
        project_id = call.query.get("project_id")
        if project_id is None and not call.may(RULE, {"project_id": ""}):
            project_id = call.identity.project_id
        call.allow(of={"project_id": project_id or ""})
        if project_id is not None:
            if not project_id:
                raise forbidden()
            wanted.append(usage.c.project_id == project_id)
        try:
            known = prices.load(self._service.choices)
        except Refused as error:
            raise MetricFault(503, f"Prices cannot be read: {error.message}") from None
        async with self._service.database.read() as db:
            some = sa.select(usage).where(*wanted).order_by(usage.c.id).limit(ROWS_MAX)
            found = await rows.fetch_all(db, some)
        return {
            "start": instant_text(start_us),
            "end": instant_text(end_us),
            "currency": known.currency or None,
            "usage": [one for row in found for one in shown(row, start_us, end_us, known)],
            "next": found[-1]["id"] if len(found) == ROWS_MAX else None,
        }

    def _span(self, call: ApiRequest) -> tuple[int, int]:
        """From when to when, at most until now. Raises 400."""
        now_us = self._service.now_us()
        start_ns, end_ns = (instant(call, name, now_us * 1000) for name in ("start", "end"))
        if start_ns is None:
            raise wrong_argument("start", "Must be a datetime or a timestamp")
        end_us = now_us if end_ns is None else min(now_us, end_ns // 1000)
        return start_ns // 1000, end_us
