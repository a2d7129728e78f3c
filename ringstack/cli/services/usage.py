"""The `ringstack usage` command, which reports current usage, and monthly usage and cost.

The output is a table, CSV or FOCUS.
"""

from __future__ import annotations

import asyncio
import csv
import datetime as dt
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import click
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from core.errors import NotFound, Refused
from core.installation import Installation
from core.limits import MIB
from ringstack.cli.api_client import OpenStack
from ringstack.cli.cluster.ring_view import format_bytes
from ringstack.cli.options import credentials_option
from ringstack.services.telemetry.accounting.focus import GIB, focus_row, quantity_of

COLUMNS = (
    *("project_id", "project_name", "kind", "id", "name", "product", "quantity", "start", "end"),
    *("seconds", "unit", "price", "cost"),
)
# The columns of the current usage: heading, field, and bytes per unit (0 for a count).
CURRENT_TABLES = {
    "Storage in use now": (
        ("total", "storage_bytes", 1),
        ("buckets", "object_bytes", 1),
        ("volumes", "volume_gib", GIB),
        ("snapshots", "snapshot_gib", GIB),
        ("images", "image_bytes", 1),
        ("disks", "server_disk_gib", GIB),
    ),
    "Resources in use now": (
        ("servers", "servers", 0),
        ("vCPUs", "vcpus", 0),
        ("memory", "ram_mib", MIB),
        ("buckets", "buckets", 0),
        ("objects", "objects", 0),
    ),
}
# Leading characters that make a spreadsheet treat a cell as a formula.
FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")


@click.command()
@credentials_option
@click.option("--month", metavar="YYYY-MM", help="[default: the current month to date]")
@click.option("--project", help="Project name or ID. [default: all]")
@click.option("--current", is_flag=True, help="Print only the resources and storage in use now.")
@click.option("--csv", "as_csv", is_flag=True, help="Print every line item as CSV.")
@click.option("--focus", is_flag=True, help="Print every line item as FOCUS 1.0 CSV.")
def usage(
    data: Path, *, month: str | None, project: str | None, current: bool, as_csv: bool, focus: bool
) -> None:
    """Report resource usage and cost by project (prices: DATA/policy/prices.yaml).

    Without --month, the table is followed by the current usage, which includes object storage.
    """
    if as_csv and focus:
        raise click.UsageError("--csv and --focus are mutually exclusive")
    if current and (month or focus):
        raise click.UsageError("--current cannot be combined with --month or --focus")
    installation = Installation(data)
    if not current:
        _print_month(installation, month, project, as_csv=as_csv, focus=focus)
    if current or not (month or as_csv or focus):
        projects = asyncio.run(_fetch_current_usage(installation, project))
        if as_csv:
            write_csv(projects)
        else:
            for table in current_tables(projects):
                Console().print(table)


def _print_month(
    installation: Installation, month: str | None, project: str | None, *, as_csv: bool, focus: bool
) -> None:
    start, end = parse_month(month or f"{dt.datetime.now(dt.UTC):%Y-%m}")
    report = asyncio.run(_fetch_usage(installation, start, end, project))
    items, currency = report["usage"], report["currency"] or ""
    if focus:
        period = start.isoformat(), end.isoformat()
        region = installation.config().region
        write_csv(
            [focus_row(charge, currency=currency, period=period, region=region) for charge in items]
        )
    elif as_csv:
        write_csv([row_of(charge, currency) for charge in items], [*COLUMNS, "currency"])
    else:
        Console().print(_table(items, currency, f"{start:%B %Y}"))


def parse_month(text: str) -> tuple[dt.datetime, dt.datetime]:
    """Return the start of a YYYY-MM month and of the next month, in UTC.

    Raises:
        Refused: The string is not a valid month.
    """
    try:
        start = dt.datetime.strptime(text, "%Y-%m").replace(tzinfo=dt.UTC)
        return start, (start + dt.timedelta(days=31)).replace(day=1)
    except (ValueError, OverflowError):
        raise Refused(
            "BadMonth", f"{text!r} is not a valid month: use a value such as 2026-12"
        ) from None


async def _fetch_usage(
    installation: Installation, start: dt.datetime, end: dt.datetime, project: str | None
) -> dict[str, Any]:
    """Fetch all pages of the usage report and merge them."""
    cloud = OpenStack(installation)
    await cloud.log_in()
    query = {"start": start.isoformat(), "end": end.isoformat()}
    query |= await _project_filter(cloud, project)
    report: dict[str, Any] = {"usage": [], "next": ""}
    while report["next"] is not None:
        page = {**query, "marker": report["next"]}
        response = await cloud.call("GET", f"/metric/v1/usage?{urlencode(page)}")
        report = {**response, "usage": report["usage"] + response["usage"]}
    report["usage"].sort(
        key=lambda charge: (charge["project_name"], charge["kind"], charge["start"], charge["id"])
    )
    return report


async def _fetch_current_usage(installation: Installation, project: str | None) -> list[Any]:
    cloud = OpenStack(installation)
    await cloud.log_in()
    query = urlencode(await _project_filter(cloud, project))
    return list((await cloud.call("GET", f"/metric/v1/usage/current?{query}"))["projects"])


async def _project_filter(cloud: OpenStack, project: str | None) -> dict[str, str]:
    """Return the query parameter that selects a project by name or ID, or none for all."""
    if project is None:
        return {}
    projects = (await cloud.call("GET", "/identity/v3/projects"))["projects"]
    matching_ids = [
        candidate["id"] for candidate in projects if project in {candidate["id"], candidate["name"]}
    ]
    if len(matching_ids) > 1:
        raise Refused(
            "TwoProjects", f"more than one project is named {project}: use the project ID"
        )
    if not matching_ids and not (
        len(project) == 32 and project.isalnum()
    ):  # A deleted project can still be selected by its ID.
        raise NotFound("NoProject", f"there is no project {project}")
    return {"project_id": matching_ids[0] if matching_ids else project}


def row_of(charge: Mapping[str, Any], currency: str) -> dict[str, Any]:
    """Return the CSV row for a charge, with its quantity in the unit of its price."""
    fields = {name: charge[name] for name in COLUMNS}
    return {**fields, "quantity": f"{quantity_of(charge):f}", "currency": currency}


def write_csv(items: Sequence[Mapping[str, Any]], columns: Sequence[str] = ()) -> None:
    """Write CSV to standard output, escaping values that look like formulas."""
    writer = csv.DictWriter(sys.stdout, columns or (list(items[0]) if items else []))
    writer.writeheader()
    for charge in items:
        writer.writerow({name: _escape_formula(value) for name, value in charge.items()})


def _escape_formula(value: Any) -> Any:
    return f"'{value}" if isinstance(value, str) and value.startswith(FORMULA_PREFIXES) else value


def _table(items: Sequence[Mapping[str, Any]], currency: str, title: str) -> Table:
    """Return a table of totals by project, kind and product."""
    costs, hours = defaultdict[Any, Decimal](Decimal), defaultdict[Any, Decimal](Decimal)
    resource_ids = defaultdict[Any, set[str]](set)
    for charge in items:
        key = charge["project_name"] or charge["project_id"], charge["kind"], charge["product"]
        costs[key] += Decimal(charge["cost"])
        hours[key] += Decimal(charge["seconds"]) / 3600
        resource_ids[key].add(charge["id"])
    table = Table(title=title, box=None, header_style="bold")
    for name in ("project", "kind", "product"):
        table.add_column(name)
    for name in ("number", "hours", f"cost {currency}".strip()):
        table.add_column(name, justify="right")
    for key in sorted(costs):
        table.add_row(*key, str(len(resource_ids[key])), f"{hours[key]:.2f}", f"{costs[key]:.4f}")
    table.add_section()
    table.add_row("all", "", "", "", "", f"{sum(costs.values()):.4f}")
    return table


def current_tables(projects: Sequence[Mapping[str, Any]]) -> Iterator[Table]:
    """Yield the tables of current usage, which fit in 80 columns. `?` marks an unknown figure."""

    def cell(value: int | None, unit_bytes: int) -> str:
        if value is None:
            return "?"
        return format_bytes(value * unit_bytes) if unit_bytes else str(value)

    for title, columns in CURRENT_TABLES.items():
        table = Table(title=f"\n{title}", box=None, header_style="bold")
        table.add_column("project", overflow="fold")
        for heading, _, _ in columns:
            table.add_column(heading, justify="right", no_wrap=True)
        for entry in projects:
            name = entry["project_name"] or entry["project_id"]
            name = escape(name if name.isprintable() else ascii(name))
            table.add_row(name, *(cell(entry[field], unit) for _, field, unit in columns))
        totals = (
            cell(sum(entry[field] or 0 for entry in projects), unit) for _, field, unit in columns
        )
        table.add_row("all", *totals)
        yield table
