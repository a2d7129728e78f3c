"""`ringstack bench block`: a comparison of a volume with other NBD servers.

All servers use the same disk in the same run, and fio's NBD engine generates the load. The baseline
is an unreplicated file served by `qemu-nbd` and `nbdkit`. Any NBD address can be added as a peer,
such as a Ceph image behind `qemu-nbd`.

The servers take turns in each case, so that system noise affects all of them equally.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench.figure import number_text
from bench.processes import cpu_seconds, memory_bytes
from bench.results.report import show_table
from core.errors import Refused, Unavailable

TOOLS = {"fio": "fio", "qemu-nbd": "qemu-utils", "nbdkit": "nbdkit"}
MIB = 1 << 20
START_TIMEOUT_S = 10.0
Announce = Callable[[str], None]


class Case(NamedTuple):
    """A workload's title and its fio options."""

    title: str
    fio_options: str


# First sequential I/O and reads of a sequentially written volume, then random writes, then reads of
# the resulting data.
CASES = (
    Case("write 1 MiB, iodepth 4", "--rw=write --bs=1m --iodepth=4"),
    Case("read 1 MiB, iodepth 4", "--rw=read --bs=1m --iodepth=4"),
    Case("randread 4k, iodepth 1", "--rw=randread --bs=4k --iodepth=1"),
    Case("randread 4k, iodepth 32", "--rw=randread --bs=4k --iodepth=32"),
    Case("randwrite 4k, iodepth 1", "--rw=randwrite --bs=4k --iodepth=1"),
    Case("randwrite 4k, iodepth 32", "--rw=randwrite --bs=4k --iodepth=32"),
    Case(
        "randread 70 %, randwrite 30 %, 4k, iodepth 8",
        "--rw=randrw --rwmixread=70 --bs=4k --iodepth=8",
    ),
    Case("randwrite 4k + fsync, iodepth 1", "--rw=randwrite --bs=4k --iodepth=1 --fsync=1"),
    Case("randwrite 4k + fsync, iodepth 32", "--rw=randwrite --bs=4k --iodepth=32 --fsync=1"),
    Case("then randread 4k, iodepth 32", "--rw=randread --bs=4k --iodepth=32"),
    Case("then read 1 MiB, iodepth 4", "--rw=read --bs=1m --iodepth=4"),
)


class Server(NamedTuple):
    """An NBD export and its process IDs. Without process IDs, CPU usage is not measured."""

    name: str
    uri: str
    pids: list[int]


class CaseResult(NamedTuple):
    """The result of one case on one server.

    Rates are in requests per second and times in milliseconds.
    """

    server: str
    case: str
    rate: float
    megabytes_s: float
    p99_ms: float
    cpu_ms: float | None


class BlockReport(NamedTuple):
    """All measurements of one run."""

    lines: list[CaseResult]
    memory: dict[str, int]
    setting: dict[str, Any]

    def to_json(self) -> dict[str, Any]:
        """Return the report as plain data."""
        return {
            "setting": self.setting,
            "memory_bytes": self.memory,
            "figures": [line._asdict() for line in self.lines],
        }


def check_tools() -> None:
    """Raise Refused with the packages to install if a required tool is missing."""
    missing = sorted({TOOLS[tool] for tool in TOOLS if shutil.which(tool) is None})
    if missing:
        raise Refused("NoTools", f"this benchmark needs: apt-get install {' '.join(missing)}")


@contextmanager
def start_baselines(root: Path, size: int) -> Iterator[list[Server]]:
    """Start the baseline servers, qemu-nbd and nbdkit, on local files."""
    with ExitStack() as stack:
        servers = []
        for name, argv in (
            ("qemu-nbd, local file", ["qemu-nbd", "-t", "-e", "8", "-f", "raw", "-x", "d", "-k"]),
            ("nbdkit, local file", ["nbdkit", "-f", "-e", "d", "-U"]),
        ):
            file, socket = root / f"{argv[0]}.raw", root / f"{argv[0]}.sock"
            with file.open("wb") as disk:
                disk.truncate(size)
            rest = [str(file)] if argv[0] == "qemu-nbd" else ["file", str(file)]
            process = subprocess.Popen([*argv, str(socket), *rest])
            stack.callback(_terminate, process)
            _wait_for_socket(socket)
            servers.append(Server(name, f"nbd+unix:///d?socket={socket}", [process.pid]))
        yield servers


def _terminate(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    process.wait()


def _wait_for_socket(socket: Path) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not socket.exists():
        if time.monotonic() > deadline:
            raise Unavailable("NotStarted", f"no server is listening on {socket}")
        time.sleep(0.02)


def fio(uri: str, options: str, size: int, seconds: float, scratch: Path) -> dict[str, Any]:
    """Run fio and return its job result, or raise Unavailable with its output."""
    process = subprocess.run(
        [
            "fio", "--name=bench", "--ioengine=nbd", f"--uri={uri}", f"--size={size}",
            "--randrepeat=0", "--norandommap", "--output-format=json", f"--aux-path={scratch}",
            *([f"--runtime={seconds * 1000:.0f}ms", "--time_based"] if seconds else []),
            *options.split(),
        ],
        capture_output=True,
        text=True,
        check=False,
    )  # fmt: skip
    json_start = process.stdout.find("{")
    if process.returncode or json_start < 0:
        raise Unavailable("FioFailed", process.stderr.strip() or process.stdout.strip())
    job: dict[str, Any] = json.loads(process.stdout[json_start:])["jobs"][0]
    return job


def measure(
    servers: Sequence[Server],
    *,
    size: int,
    seconds: float,
    rounds: int,
    scratch: Path,
    announce: Announce,
) -> tuple[list[CaseResult], dict[str, int]]:
    """Fill each server's export with data, then run every case `rounds` times on each server.

    Returns:
        The round with the median rate for each case and server, in case order. Also the final
        memory usage in bytes of each server that has process IDs.
    """
    for server in servers:
        announce(f"filling {server.name}")
        fio(server.uri, "--rw=write --bs=1m --iodepth=4 --end_fsync=1", size, 0, scratch)
    lines = []
    for case in CASES:
        results: dict[str, list[CaseResult]] = {server.name: [] for server in servers}
        for _ in range(rounds):
            for server in servers:
                announce(f"{case.title}: {server.name}")
                results[server.name].append(_run_case(server, case, size, seconds, scratch))
        lines += [
            sorted(runs, key=lambda line: line.rate)[len(runs) // 2] for runs in results.values()
        ]
    return lines, {server.name: memory_bytes(server.pids) for server in servers if server.pids}


def _run_case(server: Server, case: Case, size: int, seconds: float, scratch: Path) -> CaseResult:
    """Run one case on one server."""
    os.sync()  # Otherwise the previous server's dirty pages would be flushed during this run.
    before = cpu_seconds(server.pids)
    job = fio(server.uri, case.fio_options, size, seconds, scratch)
    used_s = cpu_seconds(server.pids) - before
    sides = [job[side] for side in ("read", "write") if job[side]["total_ios"]]
    p99_ns = max(
        (side["clat_ns"].get("percentile", {}).get("99.000000", 0) for side in sides), default=0
    )
    if "fsync" in case.fio_options:
        p99_ns += job["sync"]["lat_ns"].get("percentile", {}).get("99.000000", 0)
    requests = max(1, sum(side["total_ios"] for side in sides))
    return CaseResult(
        server.name,
        case.title,
        sum(side["iops"] for side in sides),
        sum(side["bw_bytes"] for side in sides) / 1e6,
        p99_ns / 1e6,
        1000 * used_s / requests if server.pids else None,
    )


def show(report: BlockReport) -> None:
    """Print one table per server, Ringstack first with its ratios to the others."""
    ringstack_name = report.lines[0].server
    results = {(line.server, line.case): line for line in report.lines}
    names = list(dict.fromkeys(line.server for line in report.lines))
    headers = ["case", "/s", "MB/s", "p99 ms", "CPU ms", *(f"vs. {name}" for name in names[1:])]
    rows = []
    for case in CASES:
        ringstack_line = results[ringstack_name, case.title]
        row = [case.title, *cells(ringstack_line)]
        for name in names[1:]:
            peer_line = results[name, case.title]
            row.append(f"{ringstack_line.rate / peer_line.rate:.2f} x" if peer_line.rate else "-")
        rows.append(row)
    show_table(ringstack_name, headers, rows)
    for name in names[1:]:
        show_table(
            name, headers[:5], [[case.title, *cells(results[name, case.title])] for case in CASES]
        )
    for name, size in report.memory.items():
        print(f"memory of {name}: {size / MIB:.0f} MiB")


def cells(line: CaseResult) -> list[str]:
    """Format a result's figures as table cells."""
    cpu = "-" if line.cpu_ms is None else f"{line.cpu_ms:.3f}"
    return [number_text(line.rate), number_text(line.megabytes_s), number_text(line.p99_ms), cpu]
