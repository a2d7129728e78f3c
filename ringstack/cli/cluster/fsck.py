"""The `ringstack fsck` command, which verifies that all stored data is present.

It checks through the running cloud, or directly from the devices if the cloud is down.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn
from rich.table import Table

from core.errors import Unavailable
from core.installation import Installation
from core.real import RealEnv
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from ringstack.cli.options import data_option, json_option
from ringstack.fsck import offline
from ringstack.fsck.checker import Checker
from ringstack.fsck.findings import KINDS, Report
from ringstack.fsck.survey import Progress as ProgressCallback
from store.cluster import Cluster
from store.connect import connect

RESPONSE_TIMEOUT_S = 10.0
MIB = 1024 * 1024


@click.command()
@click.option("--deep", is_flag=True, help="Also read and verify all data.")
@click.option(
    "--rebuild",
    metavar="DEVICE",
    help="Rebuild a device's index from its log. The cloud must be stopped.",
)
@data_option
@json_option
def fsck(data: Path, rebuild: str | None, *, deep: bool, as_json: bool) -> None:
    """Check that every object is complete. Read-only, except with --rebuild."""
    installation = Installation(data)
    began = time.monotonic()
    report = Report()
    running = installation.supervisor_pid() is not None
    with _progress(quiet=as_json) as report_progress:
        if rebuild is not None:
            record_count = offline.rebuild(installation, rebuild, report)
            report.notes.append(f"the index of {rebuild} was rebuilt from {record_count:,} records")
        elif running:
            report = asyncio.run(_check_online(installation, report_progress, deep=deep))
        else:
            asyncio.run(_check_offline(installation, report, report_progress, deep=deep))
    seconds = time.monotonic() - began
    if as_json:
        document = {**report.as_dict(), "online": running, "seconds": round(seconds, 3)}
        click.echo(json.dumps(document, indent=2))
    else:
        _show(report, seconds)
    sys.exit(not report.clean)


async def _check_online(
    installation: Installation, report_progress: ProgressCallback, *, deep: bool
) -> Report:
    cluster = connect(installation, RealEnv(), background=True)
    try:
        await cluster.wait_up(RESPONSE_TIMEOUT_S)
        if not any(target.link.up for target in cluster.targets):
            raise Unavailable("Down", "no device is reachable, although the cloud is running")
        return await Checker(cluster, report_progress, deep=deep).run()
    finally:
        cluster.close()


async def _check_offline(
    installation: Installation, report: Report, report_progress: ProgressCallback, *, deep: bool
) -> None:
    """Verify each local device, then cross-check them if all devices are local."""
    epoch = offline.ring_of(installation)
    with offline.OfflineDevices(installation, epoch, report) as devices:
        devices.open_all()
        report_progress("logs and indexes", 0, 0)
        devices.verify(deep=deep)
        if len(devices.local_devices) < len(epoch.devices):
            report.checked["devices"] = len(devices.devices)
            text = "devices on other nodes were not checked; start the cloud to check all devices"
            report.notes.append(text)
            return
        key = installation.secrets().cluster_key
        placement = Placement(epoch, lambda _: None)
        server = ObjectServer(RealEnv(), key, devices.devices, placement)
        address = f"unix:{devices.scratch}/fsck.sock"
        await server.frames.listen(address)
        cluster = Cluster(RealEnv(), epoch, key, address_of=lambda _: address)
        cluster.start()
        try:
            await cluster.wait_up(RESPONSE_TIMEOUT_S)
            checker = Checker(cluster, report_progress, deep=False, down=True)
            report.merge(await checker.run())
        finally:
            cluster.close()
            server.frames.close()


@contextmanager
def _progress(*, quiet: bool) -> Iterator[ProgressCallback]:
    """Yield a progress callback that draws a bar on a terminal and is silent otherwise."""
    console = Console(stderr=True)
    if quiet or not console.is_terminal:
        yield _ignore_progress
        return
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    with Progress(*columns, console=console, transient=True) as bar:
        task = bar.add_task("", total=None)

        def report_progress(phase: str, done: int, total: int) -> None:
            bar.update(task, description=phase, completed=done, total=total or None)

        yield report_progress


def _ignore_progress(phase: str, done: int, total: int) -> None:
    """Discard progress updates, for machine-readable output."""
    del phase, done, total


def _show(report: Report, seconds: float) -> None:
    checked = report.checked
    console = Console()
    if report.counts:
        table = Table(box=None, pad_edge=False)
        table.add_column("found", justify="right")
        table.add_column("kind")
        table.add_column("description")
        for kind, count in sorted(report.counts.items()):
            table.add_row(f"{count:,}", kind, KINDS[kind])
        console.print(table)
        for finding in report.findings:
            click.echo(f"  {finding.kind}: {finding.text}")
    for note in report.notes:
        click.echo(f"note: {note}")
    if checked["devices"]:
        read = f", {checked['bytes'] / MIB:,.0f} MiB read" if checked["bytes"] else ""
        click.echo(
            f"{checked['devices']} devices, {checked['ranges']:,} ranges, "
            f"{checked['registers']:,} registers, {checked['records']:,} records of "
            f"{checked['blobs']:,} blobs in {checked['pieces']:,} pieces{read}, {seconds:.1f} s"
        )
    count = sum(report.counts.values())
    click.echo("clean" if report.clean else f"{count:,} finding" + "s" * (count != 1))
