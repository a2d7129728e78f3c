"""Benchmark of rebuilding a lost device and of comparing identical devices.

Run `python -m bench.repair [--directory DIR] [--mib N] [--registers N]`. It starts five storage
processes on Unix sockets, and one of them loses all data. Its node's agent rebuilds it, and the
rate is compared with the disk's sequential rate in the same run.

The rebuild is repeated under client load, and client latency is compared with its earlier value.
Finally, two devices with identical registers are compared through their tables.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import uvloop

from bench.ceilings import sequential_write
from core.limits import MIB
from core.real import RealDisk, RealEnv
from objectd import wire
from objectd.device import Device
from objectd.identity import DeviceIdentity
from objectd.index.lmdb import LmdbIndex
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from ring.build import build
from ring.device import Device as RingDevice
from ring.draft import Draft
from ring.epoch import Epoch
from ring.policy import Policy
from ring.settings import Settings
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.repair.agent import Agent, run_repair_pass
from store.repair.plan import plan_piece_repair, plan_range_repair
from store.repair.tables import fetch_all
from store.repair.throttle import Throttle

KEY = b"k" * 32
NODES = 5
PART_POWER = 10
SEED = 7
POLICIES = (
    Policy(0, "replicated-3", "replicated", replicas=3, is_default=True),
    Policy(1, "erasure-3-2", "erasure", data=3, parity=2, codec="isa_l_rs_cauchy"),
)
STRIPE = 4 * MIB
IN_FLIGHT = 4
CLIENT_CALLS_S = 60.0
CLIENT_S = 8.0
RANGES = 1000  # Number of index ranges that the registers are spread over.


def build_epoch(root: Path) -> Epoch:
    """Build a ring with one device per node."""
    devices = tuple(
        RingDevice(n, f"d{n}", 1, 1, f"n{n}", f"unix:{root}/o{n}.sock", f"/d{n}", 1.0)
        for n in range(NODES)
    )
    return build(Draft(Settings(PART_POWER, SEED), POLICIES, devices), None).epoch


def open_device(root: Path, number: int) -> Device:
    """Open device `number` under `root`."""
    path = root / f"d{number}"
    path.mkdir(exist_ok=True)
    identity = DeviceIdentity(number, f"d{number}", "bench", PART_POWER, SEED)
    return Device(RealEnv(), RealDisk(path), LmdbIndex(path / "index"), identity)


async def serve(root: Path, number: int) -> None:
    """Run one storage process."""
    placement = Placement(build_epoch(root), lambda _: None)
    server = ObjectServer(RealEnv(), KEY, {number: open_device(root, number)}, placement)
    await server.frames.listen(f"unix:{root}/o{number}.sock")
    while True:
        await asyncio.sleep(1)
        server.devices[number].commit_index()


class StorageProcesses:
    """Manager of the storage subprocesses."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._running: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, number: int) -> None:
        """Start a storage process."""
        command = [sys.executable, "-m", "bench.repair", "--serve", str(number)]
        self._running[number] = subprocess.Popen([*command, "--directory", str(self._root)])

    def kill(self, number: int) -> None:
        """Kill a storage process."""
        process = self._running.pop(number)
        process.kill()
        process.wait()

    def close(self) -> None:
        """Kill all storage processes."""
        for number in list(self._running):
            self.kill(number)


async def rebuild(root: Path, policy: Policy, mib: int) -> dict[str, float]:
    """Store stripes under one policy, wipe device 0, and measure its rebuild."""
    storage = StorageProcesses(root)
    cluster = Cluster(RealEnv(), build_epoch(root), KEY)
    try:
        await start_and_fill(root, storage, cluster, policy, mib)
        await wipe_device(root, storage, cluster)
        store = ClusterStore(cluster)
        began = time.perf_counter()
        result = await run_repair_pass(cluster, store, Throttle(1e15), {0})
        seconds = time.perf_counter() - began
        assert result.complete
        assert not result.postponed
        target = cluster.targets[0]
        frame = await target.link.request(wire.STATUS, 0, b"")
        [status] = wire.decode_status(frame.body)
        return {
            "pieces": result.blobs,
            "mib": status.live_bytes / MIB,
            "seconds": seconds,
            "mib_s": status.live_bytes / MIB / seconds,
        }
    finally:
        clean_up(root, storage, cluster)


async def start_and_fill(
    root: Path, storage: StorageProcesses, cluster: Cluster, policy: Policy, mib: int
) -> None:
    """Start the cluster and store `mib` MiB under a policy."""
    del root
    for number in range(NODES):
        storage.start(number)
    cluster.start()
    assert await cluster.wait_up(20)
    blobs = ClusterStore(cluster).blobs
    slots = asyncio.Semaphore(IN_FLIGHT)

    async def put() -> None:
        async with slots:
            await blobs.write(policy, bytes(16), os.urandom(STRIPE))

    await asyncio.gather(*(put() for _ in range(mib * MIB // STRIPE)))
    await asyncio.sleep(1.5)


async def wipe_device(root: Path, storage: StorageProcesses, cluster: Cluster) -> None:
    """Restart device 0 with no data."""
    storage.kill(0)
    shutil.rmtree(root / "d0")
    storage.start(0)
    await asyncio.sleep(1)  # Let the cluster notice the lost connection.
    assert await cluster.wait_up(20)


def clean_up(root: Path, storage: StorageProcesses, cluster: Cluster) -> None:
    """Stop all processes and delete the devices."""
    cluster.close()
    storage.close()
    for number in range(NODES):
        shutil.rmtree(root / f"d{number}", ignore_errors=True)


async def generate_client_load(root: Path, seconds: float) -> None:
    """Write and read 64 KiB blobs at a steady rate, and print the latencies."""
    cluster = Cluster(RealEnv(), build_epoch(root), KEY)
    cluster.start()
    assert await cluster.wait_up(20)
    store = ClusterStore(cluster)
    latencies: list[float] = []
    data = os.urandom(64 * 1024)

    async def call() -> None:
        began = time.perf_counter()
        written = await store.blobs.write(POLICIES[0], bytes(16), data)
        await store.blobs.read(written.extent, 0, len(data))
        latencies.append(time.perf_counter() - began)

    end = time.perf_counter() + seconds
    calls = set()
    while time.perf_counter() < end:
        calls.add(asyncio.get_running_loop().create_task(call()))
        await asyncio.sleep(1 / CLIENT_CALLS_S)
    await asyncio.gather(*calls)
    latencies.sort()
    p50, p99 = latencies[len(latencies) // 2], latencies[len(latencies) * 99 // 100]
    print(json.dumps({"calls": len(latencies), "p50_ms": p50 * 1e3, "p99_ms": p99 * 1e3}))
    cluster.close()


async def run_client(root: Path, seconds: float) -> dict[str, float]:
    """Run the client load in a subprocess and return its latencies."""
    command = [sys.executable, "-m", "bench.repair", "--client", str(seconds)]
    process = await asyncio.create_subprocess_exec(
        *command, "--directory", str(root), stdout=subprocess.PIPE
    )
    output, _ = await process.communicate()
    latencies: dict[str, float] = json.loads(output)
    return latencies


async def with_client_load(root: Path, mib: int) -> dict[str, object]:
    """Measure client latency without a repair, then during a throttled device rebuild."""
    storage = StorageProcesses(root)
    cluster = Cluster(RealEnv(), build_epoch(root), KEY, background=True)
    try:
        await start_and_fill(root, storage, cluster, POLICIES[0], mib)
        quiet = await run_client(root, CLIENT_S)
        await wipe_device(root, storage, cluster)
        store = ClusterStore(cluster)
        agent = Agent(cluster, store, "n0")
        watch_task = asyncio.create_task(agent.watch_client_load())
        running = asyncio.create_task(run_client(root, CLIENT_S))
        await asyncio.sleep(1.5)
        began = time.perf_counter()
        repair_task = asyncio.create_task(run_repair_pass(cluster, store, agent.throttle, {0}))
        busy = await running
        copied = agent.throttle.spent_bytes / MIB
        seconds = time.perf_counter() - began
        await repair_task
        watch_task.cancel()
        return {"alone": quiet, "beside_repair": busy, "repair_mib_s": copied / seconds}
    finally:
        clean_up(root, storage, cluster)


async def compare(root: Path, count: int) -> dict[str, float]:
    """Measure how long repair takes to verify that two devices hold identical data.

    Each device is first filled with `count` registers (replicated metadata records).
    """
    epoch = build_epoch(root)
    servers = []
    loading_s = time.perf_counter()
    for number in range(NODES):
        device = open_device(root, number)
        if number < 2:
            fill(device, count)
        server = ObjectServer(RealEnv(), KEY, {number: device}, Placement(epoch, lambda _: None))
        await server.frames.listen(f"unix:{root}/o{number}.sock")
        servers.append(server)
    loading_s = time.perf_counter() - loading_s
    cluster = Cluster(RealEnv(), epoch, KEY)
    cluster.start()
    assert await cluster.wait_up(20)
    pair = cluster.targets[:2]
    began = time.perf_counter()
    tables = await fetch_all(pair)
    differing = plan_range_repair(epoch, tables, 0)
    plan_piece_repair(epoch, tables, [0])
    seconds = time.perf_counter() - began
    assert not differing
    cluster.close()
    for server in servers:
        await server.close(clean=False)
    return {"registers": count, "loading_seconds": loading_s, "seconds": seconds}


def fill(device: Device, count: int) -> None:
    """Insert `count` synthetic registers (metadata records) directly into a device's index.

    The records are applied as during log replay, but nothing is written to the log.
    """
    from objectd.log import record as records
    from objectd.log.record import LogPosition, RecordHeader, RegisterHead
    from objectd.log.segment_scanner import ScannedRecord

    body = b"summary" + bytes(100)
    head = RegisterHead(bytes(16), wire.LIVE, 100, 0, wire.digest_of(body), 7, 100)
    for number in range(count):
        range_id = wire.digest_of((number % RANGES).to_bytes(4, "big"))
        name = b"object-%09d" % number
        encoded = records.encode_head(head)
        header = RecordHeader(records.REGISTER, 16 + len(name), len(encoded), len(body), 0, b"")
        position = LogPosition(1, number * 300, 300)
        device.apply(ScannedRecord(position, header, range_id + name, encoded), body)
    device.commit_index()


def main() -> None:
    """Run the benchmark and print the results as JSON."""
    parser = argparse.ArgumentParser(prog="bench.repair")
    parser.add_argument("--directory", type=Path)
    parser.add_argument("--mib", type=int, default=512)
    parser.add_argument("--registers", type=int, default=1_000_000)
    parser.add_argument("--serve", type=int)
    parser.add_argument("--client", type=float)
    arguments = parser.parse_args()
    if arguments.serve is not None:
        uvloop.run(serve(arguments.directory, arguments.serve))
        return
    if arguments.client is not None:
        uvloop.run(generate_client_load(arguments.directory, arguments.client))
        return
    with tempfile.TemporaryDirectory(dir=arguments.directory) as directory:
        root = Path(directory)
        report: dict[str, object] = {"disk_mib_s": sequential_write(root / "raw")}
        (root / "raw").unlink(missing_ok=True)
        for policy in POLICIES:
            report[policy.name] = uvloop.run(rebuild(root, policy, arguments.mib))
        report["clients"] = uvloop.run(with_client_load(root, arguments.mib))
        report["compare"] = uvloop.run(compare(root, arguments.registers))
    print(json.dumps(report, indent=2))


if __name__ == "__main__":
    main()
