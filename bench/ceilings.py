"""Upper bounds of this machine's disk, checksum and loopback performance.

The measurements do not involve Ringstack and are deliberately short and rough. They serve as
denominators for the results of the same run.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

import uvloop
import xxhash

from bench import load
from bench.figure import MIB, Ceilings
from bench.peers.base import free_ports
from ringstack.object_client.clients import S3Client
from ringstack.object_client.connection import Failed, Response

BLOCK = 4096
BLOCKS_PER_SYNC = 64
FILE_BYTES = 256 * MIB
START_TRIES = 200


def measure(directory: Path, *, seconds: float = 0.5) -> Ceilings:
    """Measure all upper bounds, using temporary files in `directory`."""
    path = directory / "ceiling"
    try:
        return Ceilings(
            synced_blocks(path, seconds),
            sequential_write(path),
            cached_read(path),
            digest_speed(hashlib.md5, seconds),
            digest_speed(hashlib.sha256, seconds),
            digest_speed(xxhash.xxh3_128, seconds),
            noop_response_rate(seconds),
        )
    finally:
        path.unlink(missing_ok=True)


def synced_blocks(path: Path, seconds: float) -> float:
    """Measure durable appends to a file, and return the rate in 4 KiB blocks per second.

    The file is synced with fdatasync after every 64 blocks.
    """
    group = os.urandom(BLOCK * BLOCKS_PER_SYNC)
    count = 0
    with path.open("wb", buffering=0) as file:
        started = time.perf_counter()
        while (elapsed_s := time.perf_counter() - started) < seconds:
            file.write(group)
            os.fdatasync(file.fileno())
            count += BLOCKS_PER_SYNC
    return count / elapsed_s


def sequential_write(path: Path) -> float:
    """Return the MB/s of one sequential write to a new file, synced at the end."""
    path.unlink(missing_ok=True)
    chunk = os.urandom(MIB)
    started = time.perf_counter()
    with path.open("wb", buffering=0) as file:
        for _ in range(FILE_BYTES // MIB):
            file.write(chunk)
        os.fdatasync(file.fileno())
    return FILE_BYTES / 1e6 / (time.perf_counter() - started)


def cached_read(path: Path) -> float:
    """Return the MB/s of reading back the file that was just written."""
    chunk = bytearray(MIB)
    started = time.perf_counter()
    with path.open("rb", buffering=0) as file:
        while file.readinto(chunk):
            pass
    return FILE_BYTES / 1e6 / (time.perf_counter() - started)


def digest_speed(hash_function: Callable[[bytes], object], seconds: float) -> float:
    """Return the MB/s of a hash function on one core, with 64 KiB inputs."""
    chunk = os.urandom(64 * 1024)
    count = 0
    started = time.perf_counter()
    while (elapsed_s := time.perf_counter() - started) < seconds:
        for _ in range(64):
            hash_function(chunk)
        count += 64
    return count * len(chunk) / 1e6 / elapsed_s


def noop_response_rate(seconds: float) -> float:
    """Return the 4 KiB responses per second of a no-op server over 16 connections."""
    (port,) = free_ports(1)
    server = subprocess.Popen(
        [sys.executable, "-m", "bench.noop_server", str(port)], cwd=Path(__file__).parent.parent
    )
    try:
        return uvloop.run(_load_bare_server(port, seconds))
    finally:
        server.kill()
        server.wait()


async def _load_bare_server(port: int, seconds: float) -> float:
    async with S3Client(f"http://127.0.0.1:{port}", "access", "secret") as client:
        await _wait_for_response(client)
        stats = await load.run(
            lambda _number: client.get("bucket", "name"),
            lambda _number, response: None if len(response.body) == BLOCK else "short",
            count(),
            connections=16,
            seconds=seconds,
        )
    return stats.rate


async def _wait_for_response(client: S3Client) -> Response:
    """Wait for the server's first response, or raise Failed if it does not start."""
    for _ in range(START_TRIES):
        try:
            return await client.get("bucket", "name")
        except Failed:
            await asyncio.sleep(0.05)
    raise Failed("BareServerFailed", "the bare server did not start")


def file_system_of(path: Path) -> str:
    """Return a directory's file system type, or "" if unknown (proc(5): mountinfo)."""
    longest_mount, fs_type = "", ""
    resolved = f"{path.resolve()}/"
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        mount_fields, _, rest = line.partition(" - ")
        mounted = mount_fields.split()[4].rstrip("/") + "/"
        if resolved.startswith(mounted) and len(mounted) >= len(longest_mount):
            longest_mount, fs_type = mounted, rest.split()[0]
    return fs_type
