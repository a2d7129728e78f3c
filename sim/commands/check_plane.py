"""The `ringstack check plane` command, a fault test of the control plane.

Simulated users exercise all services while the cloud's processes are killed or paused in turn.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click
import msgspec

from core.fault_injection import FAULTS_FILE, FaultConfig
from core.installation import CONFIG, SECRETS, Installation
from core.runtime.parent_death import PARENT
from core.sql.database import Database
from ringstack.apid.operate.processes import processes
from ringstack.apid.services import COMPUTE
from ringstack.cli.cloud.check import check_twice
from ringstack.cli.cloud.up import start
from ringstack.machine.init_data_dir import install
from ringstack.machine.ports import free_port
from sim.chaos.nemesis import KILL, PAUSE, LiveNemesis

if TYPE_CHECKING:
    from sim.chaos.control_plane import LiveDriver

CONVERGE_MAX_S = 30.0  # Time allowed for all operations to finish after the faults stop.
CLOCK_SKEW_S = 60.0
PAUSE_MAX_S = 60.0  # Maximum pause of the second API process. The average is half of this.
HOSTS = 2


class Options(NamedTuple):
    """Test parameters: number of users, duration and interval between faults.

    An `every_s` of 0 disables the faults.
    """

    users: int
    minutes: float
    every_s: float
    seed: int


class PlaneResult(msgspec.Struct):
    """The test result. `answers` counts responses by HTTP status, where 0 means no response."""

    wrong: list[str]
    answers: dict[int, int]
    faults: dict[str, int]
    rest_s: float


@click.command()
@click.option("--users", type=click.IntRange(1, 64), default=5, show_default=True)
@click.option("--minutes", type=click.FloatRange(0.1, 1440), default=2, show_default=True)
@click.option(
    "--every",
    "every_s",
    type=click.FloatRange(0, 3600),
    default=8,
    show_default=True,
    help="Seconds between process kills or pauses; 0 disables fault injection.",
)
@click.option(
    "--database",
    default="",
    metavar="URL",
    help=(
        "URL of an empty PostgreSQL database. Runs two API processes: one with its clock a "
        "minute ahead, and one that is paused repeatedly."
    ),
)
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("--log", "logged", is_flag=True, help="Print every event.")
@click.option("--keep", is_flag=True, help="Keep the data directory after the test.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def plane(
    *,
    users: int,
    minutes: float,
    every_s: float,
    database: str,
    seed: int,
    logged: bool,
    keep: bool,
    as_json: bool,
) -> None:
    """Test that servers, volumes, images and ports stay consistent while each process is killed.

    Uses a temporary cloud with two hosts and no real guests. Afterwards, the cloud must
    converge within 30 seconds, `check cloud` must find no inconsistency, and deleting all
    resources must leave no orphans.
    """
    directory = Path(tempfile.mkdtemp(prefix="ringstack-check-"))
    options = Options(users, minutes, every_s, seed)
    try:
        with running_cloud(directory, database) as clouds:
            result = asyncio.run(run_test(clouds, options, logged=logged))
    finally:
        if keep:
            click.echo(f"data is in {directory}", err=True)
        else:
            shutil.rmtree(directory, ignore_errors=True)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(result, str_keys=True), indent=2))
    else:
        show(result)
    sys.exit(bool(result.wrong))


def show(result: PlaneResult) -> None:
    """Print the test result in human-readable form."""
    responses = ", ".join(f"{count:,} x {code or 'none'}" for code, count in result.answers.items())
    faults = ", ".join(f"{count} x {kind}" for kind, count in result.faults.items())
    click.echo(f"{'responses':<20} {responses}")
    click.echo(f"{'faults':<20} {faults or 'none'}")
    click.echo(f"{'converged after':<20} {result.rest_s:.1f} s")
    for violation in result.wrong:
        click.echo(f"VIOLATION {violation}")
    click.echo("verdict: " + ("INVALID" if result.wrong else "valid"))


@contextlib.contextmanager
def running_cloud(directory: Path, database: str) -> Iterator[list[Installation]]:
    """Start a cloud with in-memory hosts and yield its installations.

    With an external database, a second API process runs from a second directory.
    """
    first = Installation(directory / "data")
    install(
        first,
        devices=(),
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),
        proxy_count=1,
        database=database,
        without=(COMPUTE,),
    )
    clouds = [first]
    with contextlib.ExitStack() as stack:
        supervisor = start(first, detach=False)
        stack.callback(supervisor.wait)
        stack.callback(supervisor.terminate)
        stack.enter_context(run_module("computed.fakehost", first, "--count", str(HOSTS)))
        if database:
            clouds.append(second_api_dir(first, directory / "second"))
            faults = directory / "faults.json"
            faults.write_bytes(msgspec.json.encode(FaultConfig(clock_skew_s=CLOCK_SKEW_S)))
            stack.enter_context(run_module("ringstack.apid.main", clouds[1], faults=faults))
        yield clouds


@contextlib.contextmanager
def run_module(
    module: str, installation: Installation, *arguments: str, faults: Path | None = None
) -> Iterator[int]:
    """Run a Ringstack module without a supervisor, and yield its PID once it is ready."""
    reader, writer = os.pipe()
    extra_env = {} if faults is None else {FAULTS_FILE: str(faults)}
    with (installation.logs / f"{module}.log").open("ab") as log:
        child = subprocess.Popen(
            [sys.executable, "-m", module, "--data", str(installation.data), *arguments],
            env={
                **os.environ,
                **extra_env,
                "RINGSTACK_READY_FD": str(writer),
                PARENT: str(os.getpid()),
            },
            pass_fds=(writer,),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    os.close(writer)
    try:
        with os.fdopen(reader, "rb") as pipe:
            pipe.read()
        installation.run.joinpath(f"{module}.pid").write_text(str(child.pid))
        yield child.pid
    finally:
        child.send_signal(signal.SIGCONT)
        child.terminate()
        child.wait()


def second_api_dir(first: Installation, data: Path) -> Installation:
    """Create the data directory of a second API process.

    It shares everything with the first directory except the settings and the API socket.
    """
    second = Installation(data)
    config = msgspec.structs.replace(first.config(), api_port=free_port("127.0.0.1"))
    not_shared = {first.run, first.logs, first.data / CONFIG, first.data / SECRETS}
    for directory in (second.data, second.run, second.logs):
        directory.mkdir(mode=0o700)
    daemons = {path for path in first.run.glob("*.sock") if not path.name.startswith("apid")}
    late_sockets = {first.run / f"{name}.sock" for name in ("blockd", "meterd")}
    for path in {*first.data.iterdir(), *daemons, *late_sockets} - not_shared:
        (second.data / path.relative_to(first.data)).symlink_to(path)
    second.write(config, first.secrets())
    return second


async def run_test(clouds: list[Installation], options: Options, *, logged: bool) -> PlaneResult:
    """Set up the cloud, run the workload under faults and check the final state."""
    from sim.chaos.control_plane import DURABILITY_RULES, EventLog, LiveCloudUnderTest, LiveDriver

    def say(line: str) -> None:
        if logged:
            click.echo(line, err=True)

    first = clouds[0]
    event_log = EventLog(say)
    endpoints = [f"http://127.0.0.1:{cloud.config().api_port}" for cloud in clouds]
    url = first.config().database or f"sqlite:///{first.data}/cloud.db"
    database = Database(url)
    driver = LiveDriver(LiveCloudUnderTest(first, endpoints, event_log), database, options.seed)
    try:
        await driver.create_initial_resources()
        faults = await run_with_faults(clouds, driver, options)
        converge_s, stuck = await driver.wait_until_idle()
        violations = [f"stuck: {operation}" for operation in stuck] + await driver.checker.check(
            DURABILITY_RULES
        )
        if converge_s > CONVERGE_MAX_S:
            violations.append(f"the cloud took {converge_s:.0f} s to converge")
        violations += await find_differences(first)
        violations += await driver.delete_everything() + await find_differences(first)
    finally:
        await database.close()
    return PlaneResult(
        event_log.violations + violations, dict(driver.ledger.status_counts), faults, converge_s
    )


async def run_with_faults(
    clouds: list[Installation], driver: LiveDriver, options: Options
) -> dict[str, int]:
    """Run the workload under faults and return the fault counts by kind.

    Processes of the first installation are killed or paused, and the second API process is paused.
    """

    def daemons() -> dict[str, int]:
        return {
            row["name"]: row["pid"] for row in processes(clouds[0]) if row["name"] != "supervisor"
        }

    def second() -> dict[str, int]:
        return {"second": int((clouds[1].run / "ringstack.apid.main.pid").read_text())}

    nemeses = [LiveNemesis(daemons, (KILL, PAUSE), options.seed, every_s=options.every_s)]
    if len(clouds) > 1:
        nemeses.append(
            LiveNemesis(
                second, (PAUSE,), options.seed, every_s=options.every_s, pause_s=PAUSE_MAX_S
            )
        )
    tasks = [asyncio.create_task(nemesis.run()) for nemesis in nemeses if options.every_s]
    try:
        await driver.run_users(options.users, options.minutes * 60)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return {
        kind: sum(nemesis.fault_counts.get(kind, 0) for nemesis in nemeses)
        for kind in (KILL, PAUSE)
    }


async def find_differences(installation: Installation) -> list[str]:
    """Return the findings and notes of `ringstack check cloud`."""
    result, persistent, _ = await check_twice(installation, quiet=True)
    return [f"{difference.code}: {difference.text}" for difference in persistent] + [
        f"note: {note}" for note in result.notes
    ]
