"""The `ringstack scrub` command, which verifies all stored data immediately."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import NamedTuple

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

from core.errors import Unavailable
from core.installation import Installation
from core.limits import MIB
from core.real import RealEnv
from objectd import maintenance_wire, wire
from ringstack.cli.options import data_option, json_option
from store.cluster import Target
from store.connect import connect

POLL_S = 0.3
RESPONSE_TIMEOUT_S = 5.0


class ScrubProgress(NamedTuple):
    """The name and scrub status of a device."""

    name: str
    status: wire.DeviceStatus


@click.command()
@click.option(
    "--rate", type=click.IntRange(min=1), default=None, help="Read rate per device, in MiB/s."
)
@click.option("--wait/--no-wait", default=True, help="Wait for the scrub to finish.")
@data_option
@json_option
def scrub(data: Path, rate: int | None, *, wait: bool, as_json: bool) -> None:
    """Verify every record on every device, and repair corrupt records from other replicas."""
    results = asyncio.run(_scrub(Installation(data), (rate or 0) * MIB, wait=wait, bar=not as_json))
    damaged = sum(result.status.damaged for result in results)
    if as_json:
        rows = [
            {
                "device": result.name,
                "rounds": result.status.scrub_rounds,
                "scrubbed": result.status.scrubbed,
                "damaged": result.status.damaged,
                "log_bytes": result.status.log_bytes,
            }
            for result in results
        ]
        click.echo(json.dumps({"devices": rows, "damaged": damaged}, indent=2))
    elif wait:
        total = sum(result.status.log_bytes for result in results) / MIB
        click.echo(f"{len(results)} devices, {total:,.0f} MiB read, {damaged} records not repaired")
    else:
        click.echo(f"scrub started on {len(results)} devices")
    if wait and damaged:
        sys.exit(1)


async def _scrub(
    installation: Installation, rate_bytes_s: int, *, wait: bool, bar: bool
) -> list[ScrubProgress]:
    cluster = connect(installation, RealEnv(), background=True)
    try:
        await cluster.wait_up(RESPONSE_TIMEOUT_S)
        names = {device.id: device.name for device in cluster.epoch.devices}
        targets = [target for target in cluster.targets if target.link.up]
        if not targets:
            raise Unavailable("Down", "no device is reachable; start the cloud with `ringstack up`")
        before = {target.device: await _status(target) for target in targets}
        head = wire.encode(maintenance_wire.ScrubCall(rate_bytes_s))
        for target in targets:
            await target.link.request(wire.SCRUB, target.device, head)
        if wait:
            await _wait_for_scrub(targets, before, names, bar=bar)
            await _wait_for_repair(targets)
        return [ScrubProgress(names[target.device], await _status(target)) for target in targets]
    finally:
        cluster.close()


async def _status(target: Target) -> wire.DeviceStatus:
    async with asyncio.timeout(RESPONSE_TIMEOUT_S):
        frame = await target.link.request(wire.STATUS, target.device, b"")
    for status in wire.decode_status(frame.body) if frame.status == wire.OK else []:
        if status.device == target.device:
            return status
    raise Unavailable("NoAnswer", f"device {target.device} is unreachable")


async def _wait_for_scrub(
    targets: list[Target],
    before: dict[int, wire.DeviceStatus],
    names: dict[int, str],
    *,
    bar: bool,
) -> None:
    """Wait until every device has completed a new scrub round."""
    columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn())
    console = Console(stderr=True)
    with Progress(*columns, TimeRemainingColumn(), console=console, disable=not bar) as progress:
        bars = {t.device: progress.add_task(names[t.device], total=1.0) for t in targets}
        pending = list(targets)
        while pending:
            await asyncio.sleep(POLL_S)
            for target in list(pending):
                status = await _status(target)
                done = status.scrub_rounds > before[target.device].scrub_rounds
                progress.update(bars[target.device], completed=1.0 if done else status.scrubbed)
                if done:
                    pending.remove(target)


async def _wait_for_repair(targets: list[Target], timeout_s: float = 30.0) -> None:
    """Wait up to `timeout_s` seconds for repair to replace the damaged records."""
    deadline = asyncio.get_running_loop().time() + timeout_s
    while asyncio.get_running_loop().time() < deadline:
        if not any([(await _status(target)).damaged for target in targets]):
            return
        await asyncio.sleep(POLL_S)
