"""`ringstack usage`: who had what in a month, and what it cost, for people, for spreadsheets and for tools that read FOCUS."""

from __future__ import annotations

import asyncio
import csv
import datetime as dt
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import click
from rich.console import Console
from rich.table import Table

from cli.api_client import OpenStack
from cli.options import credentials_option
from core.errors import NotFound, Refused
from core.installation import Installation
from meterd.accounting.focus import focus_row, quantity_of

COLUMNS = (
    *("project_id", "project_name", "kind", "id", "name", "product", "quantity", "start", "end"),
    *("seconds", "unit", "price", "cost"),
)
FORMULAS = ("=", "+", "-", "@", "\t", "\r")  # with which a spreadsheet would begin to calculate


@click.command()
@credentials_option
@click.option("--month", metavar="YYYY-MM", help="[default: this one, until now]")
@click.option("--project", help="Its name or id. [default: all]")
@click.option("--csv", "as_csv", is_flag=True, help="Every item, as CSV.")
@click.option("--focus", is_flag=True, help="The same in the columns of FOCUS 1.0.")
def usage(data: Path, *, month: str | None, project: str | None, as_csv: bool, focus: bool) -> None:
    """Who had what, from when to when, and what it cost (prices: DATA/policy/prices.yaml)."""
    if as_csv and focus:
        raise click.UsageError("--csv and --focus are two forms of the same: choose one")
    installation = Installation(data)
    start, end = month_of(month or f"{dt.datetime.now(dt.UTC):%Y-%m}")
    found = asyncio.run(_ask(installation, start, end, project))
    items, currency = found["usage"], found["currency"] or ""
    if focus:
        period = start.isoformat(), end.isoformat()
        region = installation.config().region
        write([focus_row(one, currency=currency, period=period, region=region) for one in items])
    elif as_csv:
        write([row_of(one, currency) for one in items], [*COLUMNS, "currency"])
    else:
        Console().print(_table(items, currency, f"{start:%B %Y}"))


def month_of(written: str) -> tuple[dt.datetime, dt.datetime]:
    """The first instant of a month, and that of the next, in UTC. Raises Refused."""
    try:
        start = dt.datetime.strptime(written, "%Y-%m").replace(tzinfo=dt.UTC)
        return start, (start + dt.timedelta(days=31)).replace(day=1)
    except (ValueError, OverflowError):
        raise Refused("BadMonth", f"{written!r} is no month: 2026-12 is one") from None


async def _ask(
    installation: Installation, start: dt.datetime, end: dt.datetime, project: str | None
) -> dict[str, Any]:
    """All pages in one."""
    cloud = OpenStack(installation)
    await cloud.log_in()
    query = {"start": start.isoformat(), "end": end.isoformat()}
    if project is not None:
        known = (await cloud.call("GET", "/identity/v3/projects"))["projects"]
        same = [one["id"] for one in known if project in {one["id"], one["name"]}]
        if len(same) > 1:
            raise Refused(
                "TwoProjects", f"several projects are called {project}: name one by its id"
            )
        if not same and not (
            len(project) == 32 and project.isalnum()
        ):  # one that is gone has an id still
            raise NotFound("NoProject", f"there is no project {project}")
        query["project_id"] = same[0] if same else project
    whole: dict[str, Any] = {"usage": [], "next": ""}
    while whole["next"] is not None:
        page = {**query, "marker": whole["next"]}
        found = await cloud.call("GET", f"/metric/v1/usage?{urlencode(page)}")
        whole = {**found, "usage": whole["usage"] + found["usage"]}
    whole["usage"].sort(key=lambda one: (one["project_name"], one["kind"], one["start"], one["id"]))
    return whole


def row_of(one: Mapping[str, Any], currency: str) -> dict[str, Any]:
    """One charge, its quantity in the unit of its price."""
    told = {name: one[name] for name in COLUMNS}
    return {**told, "quantity": f"{quantity_of(one):f}", "currency": currency}


def write(items: Sequence[Mapping[str, Any]], columns: Sequence[str] = ()) -> None:
    """CSV to standard output. What a user has named like a formula is none."""
    writer = csv.DictWriter(sys.stdout, columns or (list(items[0]) if items else []))
    writer.writeheader()
    for one in items:
        writer.writerow({name: _plain(value) for name, value in one.items()})


def _plain(value: Any) -> Any:
    return f"'{value}" if isinstance(value, str) and value.startswith(FORMULAS) else value


def _table(items: Sequence[Mapping[str, Any]], currency: str, title: str) -> Table:
    """Sums by project, kind and product."""
    costs, hours = defaultdict[Any, Decimal](Decimal), defaultdict[Any, Decimal](Decimal)
    things = defaultdict[Any, set[str]](set)
    for one in items:
        key = one["project_name"] or one["project_id"], one["kind"], one["product"]
        costs[key] += Decimal(one["cost"])
        hours[key] += Decimal(one["seconds"]) / 3600
        things[key].add(one["id"])
    table = Table(title=title, box=None, header_style="bold")
    for name in ("project", "kind", "product"):
        table.add_column(name)
    for name in ("number", "hours", f"cost {currency}".strip()):
        table.add_column(name, justify="right")
    for key in sorted(costs):
        table.add_row(*key, str(len(things[key])), f"{hours[key]:.2f}", f"{costs[key]:.4f}")
    table.add_section()
    table.add_row("all", "", "", "", "", f"{sum(costs.values()):.4f}")
    return table
