"""Usage page: a project's current usage, and its monthly usage and cost."""

from __future__ import annotations

import datetime as dt
from collections import defaultdict
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, NamedTuple
from urllib.parse import urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard.pages.telemetry.project_usage import COLUMNS, fetch_current_usage
from ringstack.dashboard.pages.telemetry.range_queries import SERVICE
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, raise_for_status

PAGES_MAX = 5  # Each page holds 1,000 items.
# The quantity that makes up one GiB, for the kinds of resources that have a size.
QUANTITY_PER_GIB = {"volume": 1, "snapshot": 1, "image": 1 << 30}
YEARS = range(1971, 2150)  # Years that the Metric API can represent in full.


class Line(NamedTuple):
    """Totals for all resources of one product. `gib_hours` is None if they have no size."""

    kind: str
    product: str
    number: int
    hours: float
    gib_hours: float | None
    cost: Decimal


def sum_by_product(items: Iterable[Mapping[str, Any]]) -> list[Line]:
    """Sum usage items by resource type and product."""
    resource_ids, seconds = defaultdict[Any, set[str]](set), defaultdict[Any, Decimal](Decimal)
    costs, quantity_s = defaultdict[Any, Decimal](Decimal), defaultdict[Any, Decimal](Decimal)
    for item in items:
        key = item["kind"], item["product"]
        resource_ids[key].add(item["id"])
        seconds[key] += Decimal(item["seconds"])
        quantity_s[key] += Decimal(item["seconds"]) * item["quantity"]
        costs[key] += Decimal(item["cost"])
    return [
        Line(
            kind,
            product,
            len(resource_ids[kind, product]),
            float(seconds[kind, product] / 3600),
            float(quantity_s[kind, product] / 3600 / QUANTITY_PER_GIB[kind])
            if kind in QUANTITY_PER_GIB
            else None,
            costs[kind, product],
        )
        for kind, product in sorted(resource_ids)
    ]


def month_of(text: str, now: dt.datetime) -> dt.datetime:
    """Return the start of a YYYY-MM month, or of the current month if `text` is empty.

    Raises:
        Refused: The month is malformed or outside `YEARS`.
    """
    if not text:
        return now.replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    try:
        month_start = dt.datetime.strptime(text, "%Y-%m").replace(tzinfo=dt.UTC)
    except ValueError:
        month_start = None
    if month_start is None or month_start.year not in YEARS:
        raise Refused("NoMonth", "Enter the month as YYYY-MM, such as 2026-12.")
    return month_start


async def usage(context: PageRequest) -> Response:
    """Render the project's usage and cost for one month."""
    now = dt.datetime.fromtimestamp(context.console.env.wall_us() / 1_000_000, dt.UTC)
    start = month_of(context.query.get("month", ""), now)
    end = (start + dt.timedelta(days=31)).replace(day=1)
    params = {
        "start": start.isoformat(),
        "end": end.isoformat(),
        "project_id": context.session.project_id,
    }
    items: list[Any] = []
    page: Any = {"next": ""}
    for _ in range(PAGES_MAX):
        path = f"/metric/v1/usage?{urlencode(params | {'marker': page['next']})}"
        page = raise_for_status(SERVICE, await context.call_api("GET", path)).body
        items += page["usage"]
        if page["next"] is None:
            break
    lines = sum_by_product(items)
    current = await fetch_current_usage(context, context.session.project_id) if end > now else []
    return await show(
        context,
        "usage.html",
        current=current[0] if current else None,
        columns=COLUMNS,
        lines=lines,
        total_cost=sum((line.cost for line in lines), Decimal()),
        currency=page["currency"] or "",
        more=page["next"] is not None,
        month=start,
        before=(start - dt.timedelta(days=1)).strftime("%Y-%m"),
        after=end.strftime("%Y-%m") if end <= now else "",
    )
