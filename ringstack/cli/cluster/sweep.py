"""The `ringstack sweep` command, which purges tombstones and orphaned blobs now."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

import click

from core.errors import Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.settings.backup import LOADING
from ringstack.cli.options import data_option, json_option
from store.connect import connect
from store.repair.throttle import Throttle
from store.sweep.agent import RATE_BYTES_S
from store.sweep.orphans import OrphanSweep, SweepResult
from store.sweep.tombstones import ReclaimResult, TombstoneSweep

RESPONSE_TIMEOUT_S = 10.0


@click.command()
@click.option(
    "--tombstones",
    "only_tombstones",
    is_flag=True,
    help="Only reclaim tombstones. This never affects uploads.",
)
@data_option
@json_option
def sweep(data: Path, *, only_tombstones: bool, as_json: bool) -> None:
    """Run garbage collection: reclaim old tombstones and delete unreferenced blobs.

    A pass deletes unreferenced blobs that were written before the previous pass began. An
    upload that spans two passes is rejected, so do not run this command in quick succession.
    """
    reclaimed, swept = asyncio.run(_sweep(Installation(data), only_tombstones=only_tombstones))
    if as_json:
        summary = {"tombstones": reclaimed._asdict(), "orphans": swept and swept._asdict()}
        click.echo(json.dumps(summary, indent=2))
    else:
        caveat = (
            "" if reclaimed.complete else "; some replicas are unreachable, or ranges are moving"
        )
        click.echo(f"{reclaimed.names:,} tombstones reclaimed{caveat}")
        if swept is not None and swept.problem:
            click.echo(f"pass {swept.generation} is postponed: {swept.problem}")
        elif swept is not None:
            click.echo(
                f"pass {swept.generation}: {swept.scanned:,} old blobs checked, "
                f"{swept.dropped:,} deleted"
            )
    sys.exit(bool(swept and swept.problem) or not reclaimed.complete)


async def _sweep(
    installation: Installation, *, only_tombstones: bool
) -> tuple[ReclaimResult, SweepResult | None]:
    if installation.exists and installation.config().backup.recovery == LOADING:
        raise Unavailable("Restoring", "a restore is loading the data: let it finish first")
    cluster = connect(installation, RealEnv(), background=True)
    try:
        await cluster.wait_up(RESPONSE_TIMEOUT_S)
        if not any(target.link.up for target in cluster.targets):
            raise Unavailable("Down", "no device is reachable; start the cloud with `ringstack up`")
        throttle = Throttle(RATE_BYTES_S)
        reclaimed = await TombstoneSweep(cluster, throttle).run_pass()
        if only_tombstones:
            return reclaimed, None
        return reclaimed, await OrphanSweep(cluster, throttle).run_pass()
    finally:
        cluster.close()
