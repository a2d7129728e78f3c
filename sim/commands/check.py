"""The `ringstack check` commands, which run fault tests on temporary clusters.

`check cloud` instead checks the running cloud.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click
import msgspec

from core.installation import Installation
from ringstack.apid.operate.processes import processes
from ringstack.apid.services import COMPUTE
from ringstack.cli.cloud.check import cloud
from ringstack.cli.cloud.env import local_variables
from ringstack.cli.cloud.up import start
from ringstack.machine.init_data_dir import install
from ringstack.machine.ports import free_port
from sim import history as h
from sim import linearizability, versions
from sim.chaos import growth
from sim.chaos import versions as live_versions
from sim.chaos.faults import KINDS as FAULT_KINDS
from sim.chaos.nemesis import KINDS, PARTITION, RING, SPLIT, LiveNemesis, Partition, RingChanger
from sim.chaos.workload import CONTAINER, Endpoints, LiveClient
from sim.commands.block_crash import block_crash
from sim.commands.check_plane import plane
from sim.history import History

if TYPE_CHECKING:
    from sim.chaos.cluster import LiveCluster
    from sim.chaos.node import Program
    from sim.chaos.rolling_upgrade import RollingUpgrade


@click.group()
def check() -> None:
    """Run consistency checks and fault-injection tests.

    `check cloud` inspects the running cloud. The other commands use a temporary cluster.
    """


check.add_command(block_crash)
check.add_command(cloud)
check.add_command(plane)


def parse_nemesis(
    allowed: Collection[str], _context: object, _option: object, value: str
) -> tuple[str, ...]:
    """Parse a nemesis list such as `kill,pause`. `none` gives an empty tuple."""
    kinds = tuple(kind for kind in value.split(",") if kind and kind != "none")
    unknown = [kind for kind in kinds if kind not in allowed]
    if unknown:
        raise click.BadParameter(f"{unknown[0]!r} is not one of {', '.join(allowed)}, none")
    return kinds


@check.command()
@click.option("--clients", type=click.IntRange(1, 256), default=16, show_default=True)
@click.option("--seconds", type=click.IntRange(1, 3600), default=60, show_default=True)
@click.option("--keys", type=click.IntRange(1, 10_000), default=60, show_default=True)
@click.option(
    "--nemesis", default="kill,pause", show_default=True, callback=partial(parse_nemesis, KINDS)
)
@click.option(
    "--nodes",
    type=click.IntRange(0, 64),
    default=0,
    metavar="N",
    help="Number of nodes in network namespaces, at least 3. [default: one machine]",
)
@click.option(
    "--upgrade-from",
    type=click.Path(exists=True, path_type=Path),
    help=(
        "Start three nodes on an older release, given as its clone or its Python interpreter, and "
        "upgrade them one at a time instead of running a nemesis."
    ),
)
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def linear(
    *,
    clients: int,
    seconds: int,
    keys: int,
    nemesis: tuple[str, ...],
    nodes: int,
    upgrade_from: Path | None,
    seed: int,
    as_json: bool,
) -> None:
    """Test that concurrent S3 and Swift requests are linearizable while daemons are killed."""
    if upgrade_from is not None:
        source = click.get_current_context().get_parameter_source("nemesis")
        if nemesis and source is not click.core.ParameterSource.DEFAULT:
            raise click.UsageError("an upgrade replaces the nemesis: omit --nemesis")
        nemesis, nodes = (), nodes or 3
        if clients < nodes:
            raise click.UsageError(
                f"an upgrade needs a client for each node: use --clients {nodes}"
            )
    options = LinearizabilityOptions(clients, seconds, keys, nemesis, seed)
    if PARTITION in nemesis and not nodes:
        raise click.UsageError("a network partition requires several nodes: use --nodes 3")
    if SPLIT in nemesis and nodes:
        raise click.UsageError("bucket splits require one machine: omit --nodes")
    with tempfile.TemporaryDirectory(prefix="ringstack-check-") as directory:
        if upgrade_from is not None:
            outcome = run_upgrade(Path(directory), nodes, options, upgrade_from)
        elif nodes:
            outcome = run_on_nodes(Path(directory), nodes, options)
        else:
            outcome = run_on_single_node(Path(directory), options)
    sys.exit(report(*outcome, as_json=as_json))


class LinearizabilityOptions(NamedTuple):
    """Parameters of a linearizability test: clients, duration, keys and faults."""

    clients: int
    seconds: int
    keys: int
    nemesis: tuple[str, ...]
    seed: int


VERSIONING_CLIENT_EVERY = (
    4  # One extra client uses a versioned bucket for this many ordinary clients.
)
RULE_DAY_S = 2  # Length of a lifecycle day for the versioned bucket's rule.
# The second history is that of the versioned bucket.
Outcome = tuple[History, History, list[str], dict[str, int]]


def run_on_single_node(directory: Path, options: LinearizabilityOptions) -> Outcome:
    """Run the test against a single-node cloud like one that `ringstack up` creates."""
    installation = Installation(directory / "data")
    install(
        installation,
        devices=(),
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),
        proxy_count=2,
        without=(COMPUTE,),
    )
    config = installation.config()
    shard_rows = growth.SHARD_ROWS if SPLIT in options.nemesis else config.shard_rows
    installation.write_config(
        msgspec.structs.replace(config, lifecycle_day_s=RULE_DAY_S, shard_rows=shard_rows)
    )
    supervisor = start(installation, detach=False)
    try:
        return asyncio.run(run_clients([endpoints_of(installation)], [installation], options))
    finally:
        supervisor.terminate()
        supervisor.wait()


def run_on_nodes(directory: Path, count: int, options: LinearizabilityOptions) -> Outcome:
    """Run the test against several nodes, each in its own network namespace."""
    with live_cluster(count, min(3, count), keep=False, quiet=True, directory=directory) as (
        cluster,
        _,
    ):
        return asyncio.run(
            run_clients(
                [node.endpoints() for node in cluster.nodes],
                [node.installation for node in cluster.nodes],
                options,
                partition=cluster.random_partition,
            )
        )


def run_upgrade(directory: Path, count: int, options: LinearizabilityOptions, old: Path) -> Outcome:
    """Run the test while the nodes are upgraded from the release at `old`."""
    from sim.chaos.rolling_upgrade import RollingUpgrade, program_at

    program = program_at(old)
    click.echo(f"creating {count} nodes with the release at {old}", err=True)
    with live_cluster(count, 3, keep=False, quiet=True, directory=directory, program=program) as (
        cluster,
        say,
    ):
        endpoints = [node.endpoints() for node in cluster.nodes]
        installations = [node.installation for node in cluster.nodes]
        upgrade = RollingUpgrade(cluster.nodes, say)
        return asyncio.run(run_clients(endpoints, installations, options, upgrade=upgrade))


@check.command()
@click.option("--nodes", type=click.IntRange(3, 64), default=6, show_default=True)
@click.option("--zones", type=click.IntRange(1, 16), default=3, show_default=True)
@click.option("--objects", type=click.IntRange(10, 10_000_000), default=20_000, show_default=True)
@click.option(
    "--nemesis",
    default=",".join(FAULT_KINDS),
    callback=partial(parse_nemesis, FAULT_KINDS),
    metavar="LIST",
    help=f"[default: all of {', '.join(FAULT_KINDS)}]",
)
@click.option(
    "--hold",
    "hold_s",
    type=float,
    default=15.0,
    show_default=True,
    help="Duration of each fault in seconds.",
)
@click.option(
    "--window",
    "window_s",
    type=float,
    default=5.0,
    show_default=True,
    help="Timeout in seconds for one operation, including retries.",
)
@click.option(
    "--replication-timeout",
    "replication_timeout_s",
    type=float,
    default=180.0,
    show_default=True,
    help="Timeout in seconds for the return to full replication.",
)
@click.option("--rate", type=float, default=60.0, show_default=True, help="Operations per second.")
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("--keep", is_flag=True, help="Keep the data directories after the test.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def durable(
    *,
    nodes: int,
    zones: int,
    objects: int,
    nemesis: tuple[str, ...],
    hold_s: float,
    window_s: float,
    replication_timeout_s: float,
    rate: float,
    seed: int,
    keep: bool,
    as_json: bool,
) -> None:
    """Test durability on several nodes under successive node, network and disk failures."""
    from sim.chaos import durability
    from sim.chaos.faults import FAULTS

    options = durability.Options(
        objects, seed, hold_s=hold_s, window_s=window_s, whole_s=replication_timeout_s, rate=rate
    )
    faults = [fault for fault in FAULTS if fault.kind in nemesis]
    with live_cluster(nodes, zones, keep=keep, quiet=as_json) as (cluster, say):
        say(durability.HEADER)
        results = asyncio.run(durability.DurabilityCheck(cluster, options, say).run(faults))
    finish([result.good for result in results], durability.to_json(results) if as_json else "")


@check.command()
@click.option("--nodes", type=click.IntRange(3, 64), default=6, show_default=True)
@click.option("--zones", type=click.IntRange(1, 16), default=3, show_default=True)
@click.option("--joiners", type=click.IntRange(1, 16), default=3, show_default=True)
@click.option("--objects", type=click.IntRange(10, 10_000_000), default=20_000, show_default=True)
@click.option(
    "--quiet",
    "hold_s",
    type=float,
    default=20.0,
    show_default=True,
    help="Seconds of baseline load before any ring change.",
)
@click.option(
    "--replication-timeout",
    "replication_timeout_s",
    type=float,
    default=300.0,
    show_default=True,
    help=(
        "Timeout in seconds for full replication before a change. A change may take three "
        "times as long."
    ),
)
@click.option("--rate", type=float, default=60.0, show_default=True, help="Operations per second.")
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("--keep", is_flag=True, help="Keep the data directories after the test.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def rebalance(
    *,
    nodes: int,
    zones: int,
    joiners: int,
    objects: int,
    hold_s: float,
    replication_timeout_s: float,
    rate: float,
    seed: int,
    keep: bool,
    as_json: bool,
) -> None:
    """Test that rebalancing follows its plan and does not affect clients, even under faults."""
    from sim.chaos import rebalance as live_rebalance
    from sim.chaos.durability import Options

    options = Options(objects, seed, hold_s=hold_s, whole_s=replication_timeout_s, rate=rate)
    with live_cluster(nodes, zones, keep=keep, quiet=as_json) as (cluster, say):
        say(live_rebalance.HEADER)
        results = asyncio.run(live_rebalance.RebalanceCheck(cluster, options, say).run(joiners))
    finish([result.good for result in results], live_rebalance.to_json(results) if as_json else "")


@contextlib.contextmanager
def live_cluster(
    nodes: int,
    zones: int,
    *,
    keep: bool,
    quiet: bool,
    directory: Path | None = None,
    program: Program | None = None,
) -> Iterator[tuple[LiveCluster, Callable[[str], None]]]:
    """Yield a temporary multi-node cluster and a function that prints progress.

    With `program`, the nodes run that release.
    """
    from sim.chaos.cluster import LiveCluster

    directory = directory or Path(tempfile.mkdtemp(prefix="ringstack-check-"))
    cluster = LiveCluster(directory, nodes=nodes, zones=zones)

    def say(text: str) -> None:
        click.echo(text, err=quiet)

    try:
        if program is None:
            cluster.start()
        else:
            cluster.start_on(program)
        cluster.network.enter_hub()
        yield cluster, say
    finally:
        cluster.stop()
        if keep:
            say(f"data is in {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)


def finish(good: Sequence[bool], report: str) -> None:
    """Print the JSON report or the final result line, and exit with its status."""
    click.echo(report or "verdict: " + ("valid" if all(good) else "INVALID"))
    sys.exit(not all(good))


def endpoints_of(installation: Installation) -> Endpoints:
    """Return the endpoints and root credentials of a single-node cloud."""
    values = local_variables(installation)
    return Endpoints(
        values["AWS_ENDPOINT_URL"],
        values["AWS_ACCESS_KEY_ID"],
        values["AWS_SECRET_ACCESS_KEY"],
        values["AWS_DEFAULT_REGION"],
        values["ST_AUTH"],
        values["ST_USER"],
        values["ST_KEY"],
    )


async def run_clients(
    endpoints: Sequence[Endpoints],
    installations: Sequence[Installation],
    options: LinearizabilityOptions,
    *,
    partition: Partition | None = None,
    upgrade: RollingUpgrade | None = None,
) -> Outcome:
    """Run the clients and the nemesis. With `upgrade`, the clients run at least until it ends.

    Returns:
        The object history, the version history, the violations and the counts of injected faults.
    """
    await create_test_container(endpoints[0])
    history, version_history = History(), History()
    await live_versions.create_bucket(endpoints[0], version_history)

    def pids() -> dict[str, int]:
        return {
            f"{row['name']} of {number}": row["pid"]
            for number, installation in enumerate(installations)
            for row in processes(installation)
            if row["name"] != "supervisor"
        }

    faults = LiveNemesis(pids, options.nemesis, options.seed, partition)
    until = asyncio.get_running_loop().time() + options.seconds
    observed: dict[str, str | None] = {}
    workers = [
        LiveClient(
            history,
            endpoints[number % len(endpoints)],
            number,
            observed,
            keys=options.keys,
            seed=options.seed,
        )
        for number in range(options.clients)
    ]
    ids: dict[tuple[str, str], str] = {}
    version_clients = [
        live_versions.LiveVersionClient(
            version_history, endpoints[number % len(endpoints)], number, ids, seed=options.seed
        )
        for number in range(max(2, options.clients // VERSIONING_CLIENT_EVERY))
    ]
    nemesis_tasks = [asyncio.create_task(faults.run())]
    ring_changer = RingChanger(installations[0], options.seed)
    if RING in options.nemesis:
        nemesis_tasks.append(asyncio.create_task(ring_changer.run()))
    grower = growth.GrowthClient(endpoints[0], keys=options.keys, seed=options.seed)
    if SPLIT in options.nemesis:
        nemesis_tasks.append(asyncio.create_task(grower.run()))
    client_loops = [client.run for client in workers] + [client.run for client in version_clients]
    if upgrade is None:
        await asyncio.gather(*(client_loop(until) for client_loop in client_loops))
    else:
        await upgrade.run_under_load(history, client_loops, until)
        faults.fault_counts["upgrade"] = upgrade.upgraded_count
    for task in nemesis_tasks:
        task.cancel()
    for result in await asyncio.gather(*nemesis_tasks, return_exceptions=True):
        if isinstance(result, Exception):  # A nemesis that failed would make the verdict worthless.
            raise result
    if SPLIT in options.nemesis:
        faults.fault_counts |= growth.count_changes(installations[0])
    if RING in options.nemesis:
        faults.fault_counts[RING] = ring_changer.epoch_count
    violations = [text for worker in workers for text in worker.violations] + grower.violations
    violations += [text for version_client in version_clients for text in version_client.violations]
    violations += await live_versions.verify_final_state(endpoints[0], version_history)
    return history, version_history, violations, faults.fault_counts


async def create_test_container(endpoints: Endpoints) -> None:
    """Create the container that the test uses."""
    from ringstack.object_client.clients import S3Client

    async with S3Client(
        endpoints.s3_url, endpoints.access_key, endpoints.secret_key, endpoints.region
    ) as client:
        (await client.create_container(CONTAINER)).expect()


# Labels in the text report, by JSON key. Other keys are printed unchanged.
ROW_LABELS = {
    "answered": "completed",
    "outcome open": "outcome unknown",
    "refused conditions": "failed conditions",
    "on versions": "version operations",
    "removals refused": "rejected deletes",
    "judged in seconds": "check seconds",
}


def report(
    history: History,
    version_history: History,
    violations: list[str],
    faults: dict[str, int],
    *,
    as_json: bool,
) -> int:
    """Check the histories, print the summary and result, and return the exit status."""
    began = time.monotonic()
    verdict = linearizability.check(history.by_key().items())
    if verdict.valid:
        verdict = linearizability.check(version_history.by_key().items(), versions.apply)
    completed = [op for op in history.operations if op.outcome != h.UNKNOWN]
    conditional = sum(op.kind in h.CONDITIONAL for op in history.operations)
    if violations:
        text = f"INVALID: {violations[0]}"
    elif verdict.operation is not None:
        text = f"INVALID: {verdict.key} cannot linearize {verdict.operation}"
    else:
        text = "UNDECIDED: the search reached its limit" if verdict.undecided else "valid"
    rows: dict[str, Any] = {
        "operations": len(history.operations),
        "answered": len(completed),
        "outcome open": len(history.operations) - len(completed),
        "conditional": conditional,
        "refused conditions": sum(op.outcome == h.REFUSED for op in completed),
        "names": len(history.by_key()),
        "on versions": len(version_history.operations),
        "locked": sum(op.expected == versions.LOCKED for op in version_history.operations),
        "removals refused": sum(op.outcome == h.REFUSED for op in version_history.operations),
        **{f"faults: {kind}": count for kind, count in faults.items()},
        "judged in seconds": round(time.monotonic() - began, 1),
    }
    if as_json:
        click.echo(json.dumps({**rows, "verdict": text}, indent=2))
    else:
        for name, value in rows.items():
            click.echo(f"{ROW_LABELS.get(name, name):<20} {value}")
        click.echo(f"verdict: {text}")
    return int(text != "valid")
