"""The speed and memory of backups and restores, beside restic on the same data.

Run it with `python -m bench.backup [SMALL_OBJECTS [LARGE_MIB]]`, with `restic` and GNU `time`. Both
programs use a repository in a local directory. Every time includes the start of the command and
a final sync, because Ringstack's restore is durable and restic's is not.
"""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

import uvloop

from core.errors import Unavailable
from core.installation import Installation
from core.limits import KIB, MIB
from core.real import RealEnv
from store.backup.create import Job
from store.cluster_store import ClusterStore
from store.concurrent import run_concurrently
from store.connect import connect
from store.record import Draft, ObjectName
from store.shards import ShardLimits

SMALL_BYTES, LARGE_COUNT = 4 * KIB, 100
ATTEMPTS = 5


async def write(root: Path, sizes: Mapping[str, int]) -> None:
    """Write random data to objects of the cloud, and to files of the same names."""
    installation = Installation(root / "cloud")
    cluster, account = connect(installation, RealEnv()), installation.secrets().account
    await cluster.wait_up(30)
    store = ClusterStore(cluster, shard_limits=ShardLimits())
    await store.create_container(account, "data", policy=None, change={})

    async def put(name: str) -> None:
        async def body() -> AsyncIterator[bytes]:
            (path := root / "files" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data := os.urandom(sizes[name]))
            yield data

        where = ObjectName(account, "data", name)
        for retries_left in reversed(range(ATTEMPTS)):  # An S3 client retries a 503 too.
            try:
                await store.put_object(where, body(), lambda _: Draft("", {}))
                return
            except Unavailable:
                if not retries_left:
                    raise

    async def jobs(*, is_large: bool) -> AsyncIterator[Job]:
        for name in (name for name in sizes if (sizes[name] > SMALL_BYTES) == is_large):
            yield put(name)

    await run_concurrently(jobs(is_large=False), 64)
    await run_concurrently(jobs(is_large=True), 2)
    cluster.close()


def run(root: Path, command: str, label: str = "", **variables: str) -> None:
    """Run a command. With a label, print its time, CPU time, memory and the bytes that it sent."""

    def stored_bytes() -> int:
        return sum(path.stat().st_size for path in root.glob("repository*/**/*") if path.is_file())

    env = os.environ | {"RINGSTACK_OBJECT_PORT": "0", "RINGSTACK_API_PORT": "0", **variables}
    env |= {
        "RINGSTACK_BACKUP_REPOSITORY": f"{root}/repository",
        "RINGSTACK_BACKUP_INTERVAL_HOURS": "0",
    }
    env |= {"RESTIC_REPOSITORY": "repository2", "RESTIC_PASSWORD": root.name}
    env |= dict.fromkeys(("XDG_CACHE_HOME", "XDG_STATE_HOME"), str(root))
    os.sync()
    before_bytes, before_s, started_s = stored_bytes(), busy_s(), time.monotonic()
    timed = ["time", "--format=%M", "--output=memory", *command.split()]
    result = subprocess.run(timed, cwd=root, env=env, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"{command} failed: {result.stdout}{result.stderr}")
    os.sync()
    figures = f"{time.monotonic() - started_s:7.1f} s {busy_s() - before_s:7.1f} s of CPU"
    memory_mb, sent_mib = (
        int((root / "memory").read_text()) * KIB / 1e6,
        (stored_bytes() - before_bytes) / MIB,
    )
    if label:
        print(f"{label:<32}{figures} {memory_mb:5.0f} MB {sent_mib:8.1f} MiB sent", flush=True)


def busy_s() -> float:
    """Return the CPU time of the whole machine, which includes that of the storage daemons."""
    ticks = Path("/proc/stat").read_text().split()[1:4]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def measure(root: Path, sizes: Mapping[str, int]) -> None:
    """Measure a full backup, a backup after 1 % of the objects have changed, and restores."""
    names = list(sizes)
    changed = [names[0], *random.Random(1).sample(names[LARGE_COUNT:], len(names) // 100 - 1)]
    run(root, "restic init")
    for label, written in (("backup", names), ("second backup", changed)):
        print(f"writing {len(written):,} objects", file=sys.stderr)
        uvloop.run(write(root, {name: sizes[name] for name in written}))
        run(root, "ringstack backup create --data cloud", f"Ringstack {label}")
        run(root, "restic backup files", f"restic {label}")
    run(root, "ringstack down --data cloud")
    run(root, "restic restore latest --target restored", "restic restore")
    for devices, copies in (("1", "1 copy"), ("4", "3 copies")):
        shutil.rmtree(root / "restored")
        command = (
            "ringstack backup restore-cloud --data restored --key-file cloud/backup/recovery.key"
        )
        run(root, command, f"Ringstack restore, {copies}", RINGSTACK_INITIAL_DEVICES=devices)


def main(small_count: int = 100_000, large_mib: int = 2048) -> None:
    """Run the benchmark in a temporary directory."""
    sizes = {f"large/{n}": large_mib * MIB // LARGE_COUNT for n in range(LARGE_COUNT)}
    sizes |= {f"small/{n // 100}/{n}": SMALL_BYTES for n in range(small_count)}
    with tempfile.TemporaryDirectory() as directory:
        (root := Path(directory)).joinpath("repository").mkdir()
        run(root, "ringstack up --detach --without compute --data cloud")
        try:
            measure(root, sizes)
        finally:
            run(root, "ringstack down --data cloud")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:3]))
