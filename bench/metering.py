"""Benchmark of the effect of telemetry on small-object S3 performance.

It runs with and without 1,000 servers that are metered once a minute. Run `python -m bench.metering
[--servers N] [--hosts N] [--seconds S] [--rounds N] [--scratch DIR]`.

The benchmark starts a temporary cloud, in which servers are only database rows. A separate process
simulates their hosts, signing and sending all meters with synthetic values.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import random
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import sqlalchemy as sa
import uvloop

from bench import compute
from bench.figure import GET, KIB, PUT, Case
from bench.quantile import percentiles_ms
from bench.target import S3, Target, targets_of, temporary_cloud
from bench.workloads import SmallObjectWorkload
from computed.agent.meters import open_meters
from computed.agent.readings import DISK_METERS, INTERFACE_METERS, MEMORY_METERS, Statistics
from computed.db import servers
from computed.rules import RULES
from computed.service import Service
from core.auth.policy import Policy
from core.installation import Installation
from core.real import RealEnv
from core.rpc.service_client import ServiceLink
from core.sql.database import Database
from networkd.contract import tap_name
from ringstack.object_client.connection import Failed

SIZE = 4 * KIB
CONNECTIONS = 4
CONTAINER = "bench-metering"
INTERVAL_S = 60  # Each host's reporting interval, per the cloud's settings.
REPORTER_STARTUP_S = 5
Taps = Mapping[str, str]  # Tap device names by server ID.


async def fill(installation: Installation, host_count: int, server_count: int) -> dict[str, Taps]:
    """Insert hosts and servers into a cloud's database.

    Returns:
        The name of each server's tap device, as `{host: {server ID: tap name}}`.
    """
    env, unused = RealEnv(), None
    database = Database(f"sqlite:///{installation.data}/cloud.db")
    policy = Policy(RULES, installation.data / "compute.yaml")
    service = Service(env, database, policy, "bench", *[unused] * 6)  # type: ignore[arg-type]
    await compute.fill(service, host_count, server_count)
    taps_by_host: dict[str, dict[str, str]] = defaultdict(dict)
    joined = sa.join(servers.TABLE, servers.NICS, servers.NICS.c.server_id == servers.TABLE.c.id)
    query = sa.select(servers.TABLE.c.host, servers.TABLE.c.id, servers.NICS.c.port_id)
    async with database.read() as db:
        for host, server_id, port_id in await db.execute(query.select_from(joined)):
            assert host is not None, "`compute.fill` places every server"
            assert port_id is not None, "`compute.fill` gives every interface a port"
            taps_by_host[host][server_id] = tap_name(port_id)
    await database.close()
    return dict(taps_by_host)


def statistics_of(tap: str) -> Statistics:
    """Return synthetic libvirt statistics for a lightly loaded guest."""
    now = time.monotonic_ns() // 10
    return {
        "state.state": 1,
        "vcpu.maximum": 1,
        "vcpu.current": 1,
        "vcpu.0.time": now,
        **dict.fromkeys(MEMORY_METERS.values(), 524_288),
        "balloon.unused": 262_144,
        "block.count": 1,
        "block.0.name": "vda",
        **{f"block.0.{key}": now // 1000 for key in DISK_METERS.values()},
        "net.count": 1,
        "net.0.name": tap,
        **{f"net.0.{key}": now // 1000 for key in INTERFACE_METERS.values()},
    }


def report(data: Path, hosts: Mapping[str, Taps]) -> None:
    """Simulate the given hosts by sending their telemetry samples, until the process is killed."""
    uvloop.run(_report(Installation(data), hosts))


async def _report(installation: Installation, hosts: Mapping[str, Taps]) -> None:
    env = RealEnv()
    link = ServiceLink.to_api(env, installation)

    async def run_host(host: str, taps: Taps) -> None:
        async def poll_statistics() -> dict[str, Statistics]:
            return {server_id: statistics_of(tap) for server_id, tap in taps.items()}

        state_path = installation.data / "hosts" / host
        await open_meters(env, host, poll_statistics, link, state_path, installation).run_forever()

    await asyncio.gather(*(run_host(host, taps) for host, taps in hosts.items()))


@contextmanager
def reporting(installation: Installation, hosts: Mapping[str, Taps]) -> Iterator[None]:
    """Run the simulated hosts in a subprocess for the duration of the context."""
    spawn = multiprocessing.get_context("spawn")
    process = spawn.Process(target=report, args=(installation.data, hosts), daemon=True)
    process.start()
    try:
        yield
    finally:
        process.terminate()
        process.join()


class Figure(NamedTuple):
    """The result of one round, or the median of several."""

    per_second: float
    p50_ms: float
    p99_ms: float
    cpu_ms: float  # Per operation, over all of the cloud's processes.

    def __str__(self) -> str:
        return (
            f"{self.per_second:,.0f}/s, p50 {self.p50_ms:.2f} ms, p99 {self.p99_ms:.2f} ms, "
            f"CPU {self.cpu_ms:.3f} ms"
        )


class Comparison:
    """Results of PUT and GET rounds, by operation and by whether telemetry is on."""

    def __init__(self, target: Target, seconds: float) -> None:
        bodies = [random.Random(seed).randbytes(SIZE) for seed in range(16)]
        self._target, self._seconds = target, seconds
        self._workload = SmallObjectWorkload(target, CONTAINER, bodies, prefix="small", seed=1)
        self._figures: dict[tuple[str, str], list[Figure]] = defaultdict(list)

    async def run_round(self, label: str) -> None:
        """Run one round of PUTs of new objects, then GETs of random existing ones.

        Raises:
            Failed: An object was not stored or read correctly.
        """
        for operation in (PUT, GET):
            self._target.client.disconnect()
            before_s = self._target.cpu_seconds()
            stats = await self._workload.round(Case(operation, SIZE, CONNECTIONS), self._seconds)
            if stats.errors or not stats.latencies:
                raise Failed("Errors", str(dict(stats.errors)))
            cpu_ms = 1000 * (self._target.cpu_seconds() - before_s) / len(stats.latencies)
            figure = Figure(stats.rate, *percentiles_ms(stats.latencies), cpu_ms)
            self._figures[operation, label].append(figure)
            print(f"  {operation} {label}: {figure}", flush=True)

    def show(self) -> None:
        """Print the medians of all rounds."""
        for (operation, label), figures in sorted(self._figures.items()):
            median = Figure(*map(statistics.median, zip(*figures, strict=True)))
            print(f"{operation} {label}: {median}")


async def measure(
    installation: Installation,
    target: Target,
    hosts: Mapping[str, Taps],
    rounds: Sequence[bool],
    seconds: float,
) -> None:
    """Run the rounds in order. Each entry of `rounds` is True if telemetry is on."""
    async with target.client:
        (await target.client.create_container(CONTAINER)).expect()
        comparison = Comparison(target, seconds)
        # Warm up, because the first report costs more than later ones.
        with reporting(installation, hosts):
            await asyncio.sleep(INTERVAL_S + REPORTER_STARTUP_S)
        for with_telemetry in rounds:
            if with_telemetry:
                with reporting(installation, hosts):
                    await asyncio.sleep(REPORTER_STARTUP_S)
                    await comparison.run_round("with telemetry")
            else:
                await comparison.run_round("without telemetry")
        comparison.show()


def main() -> None:
    """Parse arguments and measure."""
    parser = argparse.ArgumentParser(prog="bench.metering")
    parser.add_argument("--servers", type=int, default=1000)
    parser.add_argument("--hosts", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--scratch", type=Path)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(dir=options.scratch) as directory,
        temporary_cloud(Path(directory) / "cloud") as installation,
    ):
        hosts = asyncio.run(fill(installation, options.hosts, options.servers))
        rounds = [number % 4 in {1, 2} for number in range(2 * options.rounds)]
        (target,) = targets_of(installation, (S3,), disposable=True)
        uvloop.run(measure(installation, target, hosts, rounds, options.seconds))


if __name__ == "__main__":
    main()
