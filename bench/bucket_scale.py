"""Benchmark of one bucket that grows to a million objects of 4 KiB, on 12 devices.

Run `python -m bench.bucket_scale [--checkpoints N,N,…] [--fsck-at N] [--delete] [--keep]`. It
stores the objects through S3 in random name order, and prints one table row at each checkpoint.
The exit status is 1 if a request failed, a listing was wrong, or `fsck` or the cleanup failed.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import hashlib
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import repeat
from pathlib import Path

import uvloop

from bench import load
from bench.figure import KIB, MIB, number_text
from bench.load import LoadStats
from bench.quantile import percentiles_ms
from bench.target import S3, Target, targets_of, temporary_cloud
from bench.workloads import check_stored, stamped
from core.installation import Installation
from core.real import RealEnv
from ringstack.object_client.clients import S3_PAGE_MAX, S3Client
from ringstack.object_client.connection import Failed, Response
from store.connect import connect
from store.repair.throttle import Throttle
from store.sweep.agent import RATE_BYTES_S
from store.sweep.tombstones import TombstoneSweep

BUCKET = "bench-scale"
DEVICES = 12
TEMPLATE = random.Random(1).randbytes(4 * KIB)
SAMPLE_REQUESTS = 500  # The PUTs and GETs at each checkpoint that run on one connection.
SAMPLE_PAGES = 50
DELETED_SHARE = 0.9
DELETE_CONNECTIONS = 2
NO_TIME_LIMIT_S = float("inf")
# An odd multiplier permutes the 32-bit numbers, so names are unique and arrive in scattered order.
NAME_MULTIPLIER = 0x9E3779B1
COLUMNS = (
    *("objects", "fill PUT/s", "slowest PUT ms", "failed"),
    *("PUT ms", "PUT CPU ms", "GET ms", "GET CPU ms", "LIST ms", "LIST CPU ms"),
    *("fullest MiB", "mean MiB", "fullest/mean", "memory MiB", "full listing"),
)


def object_name(number: int) -> str:
    """Return the name of the object that is stored as number `number`."""
    return f"{number * NAME_MULTIPLIER % 2**32:08x}"


class GrowingBucket:
    """The benchmark's bucket, with the names that it must contain and the failures so far."""

    def __init__(self, installation: Installation, target: Target, connections: int) -> None:
        assert isinstance(target.client, S3Client)
        self.failures: Counter[str] = Counter()
        self._installation = installation
        self._target = target
        self._client = target.client
        self._connections = connections
        self._attempted = 0
        self._stored: list[int] = []
        self._rng = random.Random(2)

    async def grow_to(self, count: int) -> list[str]:
        """Store objects until there are `count`, and return the cells for `COLUMNS`."""
        sample_count = min(SAMPLE_REQUESTS, (count - self._attempted) // 2)
        numbers = iter(range(self._attempted, count - sample_count))
        fill = await self._run(self._put, check_stored, numbers, self._connections)
        puts, put_cells = await self._sample(
            self._put, check_stored, iter(range(count - sample_count, count))
        )
        self._attempted = count
        self._stored += fill.succeeded + puts.succeeded
        if not self._stored:
            raise Failed("NotFilled", f"could not store any object: {dict(self.failures)}")
        # Objects of any age are read, as by clients of a bucket that outgrows the proxy's cache.
        numbers = iter(self._rng.choices(self._stored, k=SAMPLE_REQUESTS))
        _, get_cells = await self._sample(self._get, _check_body, numbers)
        numbers = iter(self._rng.choices(self._stored, k=SAMPLE_PAGES))
        _, list_cells = await self._sample(self._page_after, _check_ok, numbers)
        sizes = [allocated_bytes(device) / MIB for device in self._installation.devices.iterdir()]
        listing = await self._verify_listing(self._sorted_names())
        return [
            f"{len(self._stored):,}",
            number_text(fill.rate),
            number_text(1000 * max(fill.latencies + puts.latencies, default=0)),
            f"{self.failures.total():,}",
            *put_cells,
            *get_cells,
            *list_cells,
            number_text(max(sizes)),
            number_text(statistics.mean(sizes)),
            number_text(max(sizes) / statistics.mean(sizes)),
            number_text(self._target.memory_bytes() / MIB),
            listing,
        ]

    async def delete_most(self) -> None:
        """Delete the first 90 % of the names, and time the first page before and after cleanup."""
        names = self._sorted_names()
        deleted_count = int(DELETED_SHARE * len(names))

        async def delete_batch(first: int) -> Response:
            return await self._delete(names[first : min(first + S3_PAGE_MAX, deleted_count)])

        batches = iter(range(0, deleted_count, S3_PAGE_MAX))
        stats = await self._run(delete_batch, _check_deleted, batches, DELETE_CONNECTIONS)
        print(f"deleted {deleted_count:,} objects in {stats.seconds:.1f} s", flush=True)
        await self._time_first_page("before cleanup")
        started = time.perf_counter()
        reclaimed_count = await self._reclaim_tombstones()
        print(f"reclaimed {reclaimed_count:,} tombstones in {time.perf_counter() - started:.1f} s")
        await self._time_first_page("after cleanup")
        print(f"full listing: {await self._verify_listing(names[deleted_count:])}", flush=True)

    def _sorted_names(self) -> list[str]:
        return sorted(map(object_name, self._stored))

    async def _run(
        self, action: load.Action, check: load.Check, numbers: Iterator[int], connections: int
    ) -> LoadStats:
        stats = await load.run(
            action, check, numbers, connections=connections, seconds=NO_TIME_LIMIT_S
        )
        self.failures.update(stats.errors)
        return stats

    async def _sample(
        self, action: load.Action, check: load.Check, numbers: Iterator[int]
    ) -> tuple[LoadStats, list[str]]:
        """Run requests on one connection. The cells are the median latency and the CPU time."""
        cpu_before_s = self._target.cpu_seconds()
        stats = await self._run(action, check, numbers, 1)
        cpu_ms = 1000 * (self._target.cpu_seconds() - cpu_before_s) / max(1, len(stats.latencies))
        return stats, [number_text(percentiles_ms(stats.latencies)[0]), number_text(cpu_ms)]

    async def _put(self, number: int) -> Response:
        name = object_name(number)
        return await self._client.put(BUCKET, name, stamped(TEMPLATE, name))

    async def _get(self, number: int) -> Response:
        return await self._client.get(BUCKET, object_name(number))

    async def _page_after(self, number: int) -> Response:
        return await self._client.page(BUCKET, after=object_name(number))

    async def _delete(self, names: Sequence[str]) -> Response:
        entries = "".join(f"<Object><Key>{name}</Key></Object>" for name in names)
        body = f"<Delete><Quiet>true</Quiet>{entries}</Delete>".encode()
        digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        return await self._client.request(
            "POST", BUCKET, query={"delete": ""}, body=body, headers={"content-md5": digest}
        )

    async def _verify_listing(self, expected_names: list[str]) -> str:
        if [entry.name for entry in await self._client.list(BUCKET)] == expected_names:
            return "complete, ordered"
        self.failures["the full listing differs from the stored names"] += 1
        return "WRONG"

    async def _time_first_page(self, label: str) -> None:
        stats = await self._run(lambda _: self._client.page(BUCKET), _check_ok, repeat(0, 3), 1)
        latencies = ", ".join(number_text(1000 * seconds) for seconds in stats.latencies)
        print(f"first listing page {label}, three times: {latencies} ms", flush=True)

    async def _reclaim_tombstones(self) -> int:
        """Run the tombstone pass of `ringstack sweep`, without its minimum age of ten minutes.

        That age protects requests that are being retried, and this cloud has none.
        """
        cluster = connect(self._installation, RealEnv(), background=True)
        try:
            await cluster.wait_up(10.0)
            sweep = TombstoneSweep(cluster, Throttle(RATE_BYTES_S), older_than_us=0)
            result = await sweep.run_pass()
        finally:
            cluster.close()
        if not result.complete:
            self.failures["the tombstone cleanup was incomplete"] += 1
        return result.names


def _check_ok(_number: int, response: Response) -> str | None:
    return None if response.status == 200 else f"a request returned {response.status}"


def _check_body(number: int, response: Response) -> str | None:
    is_correct = response.body == stamped(TEMPLATE, object_name(number))
    return _check_ok(number, response) or (None if is_correct else "GET returned wrong bytes")


def _check_deleted(number: int, response: Response) -> str | None:
    has_errors = b"<Error>" in response.body
    return _check_ok(number, response) or ("DeleteObjects reported errors" if has_errors else None)


def allocated_bytes(directory: Path) -> int:
    """Return the disk space of the files below a directory, without their holes."""
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # Compaction removes files.
            total += path.stat().st_blocks * 512
    return total


def run_fsck(installation: Installation) -> bool:
    """Run `ringstack fsck`, print its time and peak memory, and return True if it was clean."""
    command = [sys.executable, "-m", "ringstack.cli.main", "fsck", "--data", str(installation.data)]
    started, peak_kib = time.perf_counter(), 0
    # `ru_maxrss` would include this process's memory, which the child inherits before `exec`.
    with subprocess.Popen(command, stdout=sys.stderr, cwd=Path(__file__).parent.parent) as process:
        while process.poll() is None:
            for line in Path(f"/proc/{process.pid}/status").read_text().splitlines():
                if line.startswith("VmHWM:"):
                    peak_kib = int(line.split()[1])
            time.sleep(0.02)
    print(
        f"fsck: exit status {process.returncode}, {time.perf_counter() - started:.1f} s, "
        f"peak memory {peak_kib / 1024:.0f} MiB",
        flush=True,
    )
    return process.returncode == 0


def print_row(cells: Sequence[str]) -> None:
    """Print one row of a Markdown table at once, aligned with the headings in `COLUMNS`."""
    aligned = (cell.rjust(len(heading)) for cell, heading in zip(cells, COLUMNS, strict=True))
    print(f"| {' | '.join(aligned)} |", flush=True)


async def measure(
    installation: Installation, target: Target, options: argparse.Namespace
) -> Counter[str]:
    """Run the benchmark on a new cloud, and return the failure counts by reason."""
    bucket = GrowingBucket(installation, target, options.connections)
    async with target.client:
        (await target.client.create_container(BUCKET)).expect()
        print_row(COLUMNS)
        print_row(["--:"] * len(COLUMNS))
        for count in options.checkpoints:
            print_row(await bucket.grow_to(count))
            if count == options.fsck_at and not await asyncio.to_thread(run_fsck, installation):
                bucket.failures["fsck was not clean"] += 1
        if options.delete:
            await bucket.delete_most()
    return bucket.failures


def parse_options() -> argparse.Namespace:
    """Return the validated command-line options, or exit with a usage message."""
    parser = argparse.ArgumentParser(prog="bench.bucket_scale")
    parser.add_argument(
        "--checkpoints",
        type=lambda text: sorted({int(count) for count in text.split(",")}),
        default="10000,100000,500000,1000000",
        help="object counts at which to measure (default: %(default)s)",
    )
    parser.add_argument("--connections", type=int, default=32, help="connections for filling")
    parser.add_argument("--objectd-count", default="4", help="storage processes (default: 4)")
    parser.add_argument("--fsck-at", type=int, metavar="N", help="run fsck at this checkpoint")
    parser.add_argument("--delete", action="store_true", help="finally delete 90 %% of the keys")
    parser.add_argument("--keep", action="store_true", help="do not delete the data directory")
    parser.add_argument("--scratch", type=Path, help="parent of the data directory")
    options = parser.parse_args()
    if options.fsck_at not in {None, *options.checkpoints}:
        parser.error(f"--fsck-at {options.fsck_at} is not among the checkpoints")
    return options


def main() -> None:
    """Parse arguments and measure."""
    options = parse_options()
    root = Path(tempfile.mkdtemp(dir=options.scratch, prefix="bench-"))
    layout = ("--devices", str(DEVICES), "--objectd-count", options.objectd_count)
    try:
        with temporary_cloud(root / "cloud", *layout, keep=options.keep) as installation:
            (target,) = targets_of(installation, (S3,), disposable=True)
            failures = uvloop.run(measure(installation, target, options))
    finally:
        if options.keep:
            print(f"the stopped cloud is in {root / 'cloud'}")
        else:
            shutil.rmtree(root, ignore_errors=True)
    for reason, count in failures.items():
        print(f"ERRORS {count} of {reason}")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
