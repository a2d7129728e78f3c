"""What a project had in a month, and what it cost."""

from __future__ import annotations

import datetime as dt
from collections import defaultdict
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, NamedTuple
from urllib.parse import urlencode

from core.errors import Refused
from core.http.message import Response
from dashboard.pages.telemetry.measurements import SERVICE
from dashboard.render import show
from dashboard.request_context import PageRequest, raise_for_status

PAGES_MAX = 5  # of a thousand things each
YEARS = range(1971, 2150)  # of which the Metric API knows all days


class Line(NamedTuple):
    """All things of one product together."""

    kind: str
    product: str
    number: int
    hours: float
    cost: Decimal


def summed(items: Iterable[Mapping[str, Any]]) -> list[Line]:
    """Things by kind and product. Pure."""
    things, seconds = defaultdict[Any, set[str]](set), defaultdict[Any, Decimal](Decimal)
    costs = defaultdict[Any, Decimal](Decimal)
    for one in items:
        key = one["kind"], one["product"]
        things[key].add(one["id"])
        seconds[key] += Decimal(one["seconds"])
        costs[key] += Decimal(one["cost"])
    return [
        Line(
            kind,
            product,
            len(things[kind, product]),
            float(seconds[kind, product] / 3600),
            costs[kind, product],
        )
        for kind, product in sorted(things)
    ]


def month_of(text: str, now: dt.datetime) -> dt.datetime:
    """Its first instant; that of this month without any. Raises Refused."""
    if not text:
        return now.replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    try:
        found = dt.datetime.strptime(text, "%Y-%m").replace(tzinfo=dt.UTC)
    except ValueError:
        found = None
    if found is None or found.year not in YEARS:
        raise Refused("NoMonth", "A month is written like 2026-12.")
    return found


async def usage(visit: PageRequest) -> Response:
    """One month of the project."""
    now = dt.datetime.fromtimestamp(visit.site.env.wall_us() / 1_000_000, dt.UTC)
    start = month_of(visit.query.get("month", ""), now)
    end = (start + dt.timedelta(days=31)).replace(day=1)
    asked = {
        "start": start.isoformat(),
        "end": end.isoformat(),
        "project_id": visit.session.project_id,
    }
    items: list[Any] = []
    page: Any = {"next": ""}
    for _ in range(PAGES_MAX):
        path = f"/metric/v1/usage?{urlencode(asked | {'marker': page['next']})}"
        page = raise_for_status(SERVICE, await visit.ask("GET", path)).body
        items += page["usage"]
        if page["next"] is None:
            break
    lines = summed(items)
    return await show(
        visit,
        "usage.html",
        lines=lines,
        whole=sum((line.cost for line in lines), Decimal()),
        currency=page["currency"] or "",
        more=page["next"] is not None,
        month=start,
        before=(start - dt.timedelta(days=1)).strftime("%Y-%m"),
        after=end.strftime("%Y-%m") if end <= now else "",
    )
