"""The `ringstack status` command, which lists processes, ports and memory."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from core.installation import Installation
from core.real import RealEnv
from ringstack.apid.operate.processes import processes
from ringstack.cli.options import data_option, json_option

if TYPE_CHECKING:
    from ringstack.apid.operate.health_checks import Finding

MIB = 1024 * 1024
RESPONSE_TIMEOUT_S = 1.0


def find_problems(installation: Installation, rows: list[dict[str, Any]]) -> list[Finding]:
    """Return findings for unresponsive daemons and failed devices."""
    from ringstack.apid.operate import health_checks  # Imported here because it is slow to load.

    unresponsive = [row for row in rows if row.get("silent")]
    serving = {row["name"] for row in rows if row["ready"] and row not in unresponsive}
    devices = asyncio.run(
        health_checks.check_devices(RealEnv(), installation, RESPONSE_TIMEOUT_S, only=serving)
    )
    return [
        finding
        for finding in (*map(health_checks.process_finding, unresponsive), *devices)
        if not finding.good
    ]


@click.command()
@data_option
@json_option
def status(data: Path, *, as_json: bool) -> None:
    """Show what users cannot do now, each process with its ports and memory, and any problems."""
    installation = Installation(data)
    rows = processes(installation)
    if as_json:
        click.echo(json.dumps({"running": bool(rows), "processes": rows}, indent=2))
        return
    if not rows:
        click.echo("not running; `ringstack up` starts it")
        return
    # Imported here because it is slow to load.
    from ringstack.cli.cloud.availability import survey_findings

    for index, finding in enumerate(survey_findings(installation)):
        if not index or not finding.good or finding.note:
            click.echo(f"{finding.name}: {finding.text}")
    click.echo(f"{'process':<12} {'pid':>7} {'memory':>9}  {'restarts':>8}  ports")
    for row in rows:
        ports = ", ".join(f"{name} {port}" for name, port in row["ports"].items())
        state = "" if row["ready"] else "  (not ready)" if row["pid"] else "  (about to start)"
        if row.get("silent") or row.get("starting"):
            state = "  (not responding)" if row["silent"] else "  (starting)"
        if row.get("waiting_for"):
            state = f"  (waiting for {row['waiting_for']})"
        click.echo(
            f"{row['name']:<12} {row['pid']:>7} {row['pss_bytes'] / MIB:>5.1f} MiB"
            f"  {row['restarts']:>8}  {ports}{state}"
        )
    total = sum(row["pss_bytes"] for row in rows)
    click.echo(f"{len(rows)} processes, {total / MIB:.0f} MiB")
    for finding in find_problems(installation, rows):
        click.echo(f"{finding.name} {finding.text}")
