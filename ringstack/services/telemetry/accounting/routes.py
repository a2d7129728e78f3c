"""`/v1/usage`: resource usage and cost for a period, with microsecond precision."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal, localcontext
from fractions import Fraction
from typing import Final

import msgspec
import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.api.route import Route
from core.errors import Refused
from core.json_types import JsonObject
from core.sql.paging import PageRequest, SortKey, fetch_page
from core.timestamps import format_with_offset
from ringstack.services.telemetry.accounting import prices
from ringstack.services.telemetry.accounting.current_usage import current_usage
from ringstack.services.telemetry.accounting.prices import UNITS, Prices
from ringstack.services.telemetry.metrics.arguments import instant
from ringstack.services.telemetry.metrics.fault import MetricFault, invalid_argument
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.usage import UsageRow, usage

RULE = "ringstack:metric:usage"
ROWS_MAX = 1000
DECIMAL_PLACES = 12


def decimal_text(value: Fraction) -> str:
    """Format a fraction as a decimal with at most `DECIMAL_PLACES` decimal places."""
    with localcontext() as context:
        context.prec = 60
        quotient = Decimal(value.numerator) / Decimal(value.denominator)
        return f"{quotient.quantize(Decimal(1).scaleb(-DECIMAL_PLACES)).normalize():f}"


def render_charges(
    row: UsageRow, start_us: int, end_us: int, price_table: Prices
) -> Iterator[JsonObject]:
    """Yield a usage row's API representation once for each price in effect."""
    names: Final = "kind", "name", "project_id", "project_name", "product", "quantity", "details"
    for charge in prices.charges(row, start_us, end_us, price_table):
        yield {
            "id": row["resource_id"],
            **{name: row[name] for name in names},
            "start": format_with_offset(charge.start_us),
            "end": format_with_offset(charge.end_us),
            "seconds": decimal_text(Fraction(charge.end_us - charge.start_us, 1_000_000)),
            "unit": UNITS[row["kind"]][0],
            "price": None if charge.price is None else decimal_text(charge.price),
            "cost": decimal_text(charge.cost),
        }


def _authorized_project(call: ApiRequest) -> str | None:
    """Return the requested project, or None for all projects, or raise Fault 403."""
    project_id = call.query.get("project_id")
    if project_id is None and not call.is_allowed(RULE, {"project_id": ""}):
        project_id = call.identity.project_id
    call.allow(of={"project_id": project_id or ""})
    if project_id is not None and not project_id:
        raise forbidden()
    return project_id


class Usage(Component):
    """Handler for the usage API."""

    def routes(self) -> list[Route]:
        return [
            Route("GET", "/v1/usage", RULE, self.index),
            Route("GET", "/v1/usage/current", RULE, self.current),
        ]

    async def current(self, call: ApiRequest) -> JsonObject:
        """List the current usage of a project, or of all projects for an administrator."""
        project_id = _authorized_project(call)
        call.query.reject_unknown("project_id")
        return {"projects": msgspec.to_builtins(await current_usage(self._service, project_id))}

    async def index(self, call: ApiRequest) -> JsonObject:
        """List usage for a project, or for all projects if the caller is an administrator.

        `next` is the marker for the next page.
        """
        start_us, end_us = self._parse_period(call)
        conditions = [
            usage.c.start_us < end_us,
            usage.c.end_us.is_(None) | (usage.c.end_us > start_us),
            usage.c.id > (call.query.get("marker") or ""),
        ]
        if (project_id := _authorized_project(call)) is not None:
            conditions.append(usage.c.project_id == project_id)
        try:
            price_table = prices.load(self._service.policy_dir)
        except Refused as error:
            raise MetricFault(503, f"Prices cannot be read: {error.message}") from None
        request = PageRequest([SortKey(usage.c.id)], ROWS_MAX)
        page = await fetch_page(self._database, sa.select(usage).where(*conditions), request)
        return {
            "start": format_with_offset(start_us),
            "end": format_with_offset(end_us),
            "currency": price_table.currency or None,
            "usage": [
                charge
                for row in page.rows
                for charge in render_charges(row, start_us, end_us, price_table)
            ],
            "next": page.rows[-1]["id"] if page.is_full else None,
        }

    def _parse_period(self, call: ApiRequest) -> tuple[int, int]:
        """Return the requested period in microseconds, capped at now, or raise Fault 400."""
        now_us = self._service.now_us()
        start_ns, end_ns = (instant(call, name, now_us * 1000) for name in ("start", "end"))
        if start_ns is None:
            raise invalid_argument("start", "Must be a datetime or a timestamp")
        end_us = now_us if end_ns is None else min(now_us, end_ns // 1000)
        return start_ns // 1000, end_us
