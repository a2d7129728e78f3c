"""`ringstack check plane`: users of all services, while every process of their cloud is killed or paused in turn."""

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

from apid.operate.processes import processes
from cli.cloud import compute_prerequisites
from cli.cloud.init_data_dir import install
from cli.cloud.up import free_port, start
from cli.testing.check_cloud import compared
from core.installation import CONFIG, SECRETS, Installation
from core.real import FAULTS_FILE, FaultConfig
from core.runtime.parent_death import PARENT
from core.sql.database import Database
from sim.chaos.nemesis import KILL, PAUSE, LiveNemesis

if TYPE_CHECKING:
    from sim.chaos.control_plane import LiveStage

REST_S = 30.0  # within which everything must have ended once nobody is killed any more
AHEAD_S = 60.0
FROZEN_S = 60.0  # at most, of the second API process; half of it on the average
HOSTS = 2


class Options(NamedTuple):
    """Who works for how long, and how often a process dies or stops meanwhile; `every_s` 0 is never."""

    users: int
    minutes: float
    every_s: float
    seed: int


class Verdict(msgspec.Struct):
    """How it went; `answers` are counted by status, 0 is none."""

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
    help="Seconds between two processes that are killed or paused; 0 leaves all alone.",
)
@click.option(
    "--database",
    default="",
    metavar="URL",
    help="An empty PostgreSQL database: then there are two API processes, one with its clock a minute ahead, one frozen again and again.",
)
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("--log", "logged", is_flag=True, help="Tell everything that happens.")
@click.option("--keep", is_flag=True, help="Leave the data directory where it is.")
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
    """Do servers, volumes, images and ports stay what users were told, while every process dies in turn?

    On a cloud of its own with two hosts without real guests. Afterwards everything must be at rest within 30 seconds, `check cloud` must find
    nothing, and once everything was deleted nothing may be left.
    """
    directory = Path(tempfile.mkdtemp(prefix="ringstack-check-"))
    wanted = Options(users, minutes, every_s, seed)
    try:
        with running(directory, database) as clouds:
            verdict = asyncio.run(endure(clouds, wanted, logged=logged))
    finally:
        if keep:
            click.echo(f"data is in {directory}", err=True)
        else:
            shutil.rmtree(directory, ignore_errors=True)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(verdict, str_keys=True), indent=2))
    else:
        show(verdict)
    sys.exit(bool(verdict.wrong))


def show(verdict: Verdict) -> None:
    """For a person."""
    answers = ", ".join(f"{count:,} x {code or 'none'}" for code, count in verdict.answers.items())
    faults = ", ".join(f"{count} x {kind}" for kind, count in verdict.faults.items())
    click.echo(f"{'answers':<20} {answers}")
    click.echo(f"{'faults':<20} {faults or 'none'}")
    click.echo(f"{'at rest after':<20} {verdict.rest_s:.1f} s")
    for what in verdict.wrong:
        click.echo(f"WRONG {what}")
    click.echo("verdict: " + ("INVALID" if verdict.wrong else "valid"))


@contextlib.contextmanager
def running(directory: Path, database: str) -> Iterator[list[Installation]]:
    """A cloud with hosts in memory; with a database of its own it has a second API process, whose directory is the second one."""
    first = Installation(directory / "data")
    install(
        first,
        devices=(),
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),
        proxy_count=1,
        database=database,
        without=(compute_prerequisites.COMPUTE,),
    )
    clouds = [first]
    with contextlib.ExitStack() as stack:
        supervisor = start(first, detach=False)
        stack.callback(supervisor.wait)
        stack.callback(supervisor.terminate)
        stack.enter_context(process("computed.fakehost", first, "--count", str(HOSTS)))
        if database:
            clouds.append(second_api_dir(first, directory / "second"))
            faults = directory / "faults.json"
            faults.write_bytes(msgspec.json.encode(FaultConfig(clock_skew_s=AHEAD_S)))
            stack.enter_context(process("apid.main", clouds[1], faults=faults))
        yield clouds


@contextlib.contextmanager
def process(
    module: str, installation: Installation, *arguments: str, faults: Path | None = None
) -> Iterator[int]:
    """A program of the product that no supervisor keeps; its process id, once it serves."""
    reader, writer = os.pipe()
    more = {} if faults is None else {FAULTS_FILE: str(faults)}
    with (installation.logs / f"{module}.log").open("ab") as log:
        started = subprocess.Popen(
            [sys.executable, "-m", module, "--data", str(installation.data), *arguments],
            env={**os.environ, **more, "RINGSTACK_READY_FD": str(writer), PARENT: str(os.getpid())},
            pass_fds=(writer,),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    os.close(writer)
    try:
        with os.fdopen(reader, "rb") as pipe:
            pipe.read()
        installation.run.joinpath(f"{module}.pid").write_text(str(started.pid))
        yield started.pid
    finally:
        started.send_signal(signal.SIGCONT)
        started.terminate()
        started.wait()


def second_api_dir(first: Installation, data: Path) -> Installation:
    """The directory of a second API process: everything of the first one's but its settings and its own socket."""
    second = Installation(data)
    config = msgspec.structs.replace(first.config(), api_port=free_port("127.0.0.1"))
    own = {first.run, first.logs, first.data / CONFIG, first.data / SECRETS}
    for directory in (second.data, second.run, second.logs):
        directory.mkdir(mode=0o700)
    daemons = {path for path in first.run.glob("*.sock") if not path.name.startswith("apid")}
    later = {first.run / f"{name}.sock" for name in ("blockd", "meterd")}
    for path in {*first.data.iterdir(), *daemons, *later} - own:
        (second.data / path.relative_to(first.data)).symlink_to(path)
    second.write(config, first.secrets())
    return second


async def endure(clouds: list[Installation], wanted: Options, *, logged: bool) -> Verdict:
    """Furnish the cloud, let users work, and judge what is left."""
    from sim.chaos.control_plane import KEPT, EventLog, LivePlace, LiveStage

    def say(line: str) -> None:
        if logged:
            click.echo(line, err=True)

    first = clouds[0]
    told = EventLog(say)
    doors = [f"http://127.0.0.1:{cloud.config().api_port}" for cloud in clouds]
    url = first.config().database or f"sqlite+aiosqlite:///{first.data}/cloud.db"
    database = Database(url)
    stage = LiveStage(LivePlace(first, doors, told), database, wanted.seed)
    try:
        await stage.furnish()
        faults = await trouble(clouds, stage, wanted)
        rest_s, stuck = await stage.rest()
        wrong = [f"stuck: {what}" for what in stuck] + await stage.judge.check(KEPT)
        if rest_s > REST_S:
            wrong.append(f"it took {rest_s:.0f} s until everything was at rest")
        wrong += await differences(first)
        wrong += await stage.clear() + await differences(first)
    finally:
        await database.close()
    return Verdict(told.wrong + wrong, dict(stage.ledger.answers), faults, rest_s)


async def trouble(clouds: list[Installation], stage: LiveStage, wanted: Options) -> dict[str, int]:
    """Let users work while processes of the first cloud die or pause, and the second API process freezes. Faults by kind."""

    def daemons() -> dict[str, int]:
        return {
            row["name"]: row["pid"] for row in processes(clouds[0]) if row["name"] != "supervisor"
        }

    def second() -> dict[str, int]:
        return {"second": int((clouds[1].run / "apid.main.pid").read_text())}

    nemeses = [LiveNemesis(daemons, (KILL, PAUSE), wanted.seed, every_s=wanted.every_s)]
    if len(clouds) > 1:
        nemeses.append(
            LiveNemesis(second, (PAUSE,), wanted.seed, every_s=wanted.every_s, pause_s=FROZEN_S)
        )
    tasks = [asyncio.create_task(one.run()) for one in nemeses if wanted.every_s]
    try:
        await stage.work(wanted.users, wanted.minutes * 60)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return {kind: sum(one.done.get(kind, 0) for one in nemeses) for kind in (KILL, PAUSE)}


async def differences(installation: Installation) -> list[str]:
    """What `ringstack check cloud` finds."""
    look, found, _ = await compared(installation, quiet=True)
    return [f"{one.code}: {one.text}" for one in found] + [f"note: {one}" for one in look.notes]
