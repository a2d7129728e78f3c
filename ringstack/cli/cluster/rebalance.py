"""Progress and health reporting for rebalancing, used by `ringstack ring`.

The node daemons move the data, and progress is measured from the device contents. A command can
therefore exit at any time, and a later one shows the same state.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, TypeVar

import click
from rich.progress import BarColumn, Progress, TextColumn

from core.duration import duration
from core.errors import Unavailable
from core.installation import Installation
from core.real import RealEnv
from ring.goal import Goal
from ring.store import RingStore
from ringstack.apid.operate.cluster_state import QuorumStatus, RebalanceProgress
from ringstack.apid.operate.replication import RebalanceMonitor, quorum_status
from ringstack.cli.cluster.ring_view import format_bytes
from store.cluster import Cluster
from store.connect import connect

T = TypeVar("T")
CONNECT_TIMEOUT_S = 3.0
POLL_INTERVAL_S = 1.0
PLAIN_OUTPUT_INTERVAL_S = 10.0


def query_cluster(
    installation: Installation, query: Callable[[Cluster], Coroutine[Any, Any, T]]
) -> T | None:
    """Run a query against the running cluster, or return None if it is not running."""
    if installation.supervisor_pid() is None:
        return None

    async def work() -> T:
        cluster = connect(installation, RealEnv(), background=True)
        try:
            await cluster.wait_up(CONNECT_TIMEOUT_S)
            return await query(cluster)
        finally:
            cluster.close()

    return asyncio.run(work())


def query_quorum(installation: Installation) -> QuorumStatus:
    """Return the cluster's quorum status, which is empty if the cloud is not running."""
    return query_cluster(installation, quorum_status) or QuorumStatus(set(), set(), set())


def follow(data: Path, goal: Goal) -> bool:
    """Show rebalance progress until it completes.

    Return False if the user interrupts with Ctrl-C.

    Raises:
        Unavailable: The cloud is not running, so no data moves.
    """
    installation = Installation(data)
    store = RingStore(installation.ring)
    bar = Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        TextColumn("{task.fields[text]}"),
        transient=True,
    )
    task = bar.add_task("moving", total=100, text="")
    plain = not bar.console.is_terminal

    async def work() -> None:
        cluster = connect(installation, RealEnv(), background=True)
        try:
            await cluster.wait_up(CONNECT_TIMEOUT_S)
            monitor = RebalanceMonitor(store, cluster)
            last_printed = 0.0
            while True:
                progress = await monitor.progress()
                if progress is None:
                    return
                if installation.supervisor_pid() is None:
                    raise Unavailable(
                        "NotRunning",
                        "the cloud is not running; rebalancing resumes after `ringstack up`",
                    )
                text = describe(progress, paused=store.throttle().paused)
                done = progress.percent_moved(goal)
                bar.update(task, completed=done, text=text)
                if plain and time.monotonic() - last_printed > PLAIN_OUTPUT_INTERVAL_S:
                    last_printed = time.monotonic()
                    click.echo(f"{done} % moved; {text}")
                await asyncio.sleep(max(POLL_INTERVAL_S, monitor.pause_s))
        finally:
            cluster.close()

    try:
        with bar:
            asyncio.run(work())
    except KeyboardInterrupt:
        return False
    return True


def describe(progress: RebalanceProgress, *, paused: bool) -> str:
    """Format rebalance progress as one line."""
    if paused:
        return f"paused; {format_bytes(progress.left_bytes)} left"
    if progress.unresponsive_targets:
        names = ", ".join(
            f"{device.name} ({device.path} on {device.node})"
            for device in progress.unresponsive_targets
        )
        return (
            f"no response from {names}: run `ringstack doctor` there, or roll back with "
            "`ringstack ring abort`"
        )
    phase = "index ranges are catching up; " if progress.joint else ""
    eta = "" if progress.left_s is None else f", about {duration(progress.left_s)}"
    rate = f" at {format_bytes(round(progress.rate_bytes_s))}/s" if progress.rate_bytes_s else ""
    return f"{phase}{format_bytes(progress.left_bytes)} left{rate}{eta}"


def show_outages(report: dict[str, Any], echo: Callable[[str], None]) -> None:
    """Print the data that users cannot read or write now, given a report with `outages`."""
    from ringstack.apid.operate.effects import DATA_AVAILABLE

    if not report["running"]:
        echo("This node serves no data, because it is stopped.")
        return
    for sentence in report["outages"] or [DATA_AVAILABLE]:
        echo(f"{sentence[0].upper()}{sentence[1:]}.")


def show_health(report: dict[str, Any], echo: Callable[[str], None]) -> None:
    """Print a health report: missing replicas, their cause and the expected repair."""
    if not report["running"]:
        echo("The cloud is not running.")
        return
    for name in report["silent"]:
        effect = (
            "" if report.get("outages") else ": its data has one replica fewer until it returns"
        )
        echo(f"Device {name} is unreachable{effect}.")
    for name in report["failed"]:
        echo(
            f"Device {name} rejects writes, so handoff devices are in use: its disk has "
            "failed or was removed; see `ringstack doctor`."
        )
    for name in report["learning"]:
        echo(
            f"Device {name} may have lost records: it is excluded from quorums until it "
            "has recovered them from all other replicas."
        )
    for row in report["lagging"]:
        # The size of missing index ranges is unknown.
        size = f" ({format_bytes(row['missing_bytes'])})" if row["missing_bytes"] else ""
        echo(
            f"Device {row['device']} is missing {row['missing']} pieces or ranges{size}: "
            "repair will copy them."
        )
    if report["replicated_in_s"]:
        rate = format_bytes(report["repair_bytes_s"])
        echo(f"At {rate}/s that takes about {duration(report['replicated_in_s'])}.")
    if report["stray_pieces"] or report["stray_registers"]:
        echo(
            f"{report['stray_pieces']} pieces ({format_bytes(report['stray_bytes'])}) and "
            f"{report['stray_registers']} registers are waiting to move to other devices."
        )
    if report["replicated"]:
        echo("All data is correctly placed and fully replicated.")
