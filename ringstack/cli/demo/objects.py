"""The `ringstack demo` command, which demonstrates the cloud with real data.

It stores a directory tree through S3, kills a storage node halfway, and reads everything back
through Swift. It compares every byte and reports the timings.

If guests can run, it then boots and uses a server (`ringstack.cli.demo.server`). `--stay` keeps the
cloud running in the foreground. `ringstack demo stack` deploys an application from one template
instead (`ringstack.cli.demo.stack`).
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sysconfig
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import click
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

from core.errors import Corrupt, Refused, RingstackError
from core.installation import Installation
from ringstack.apid.operate.processes import processes
from ringstack.apid.services import runs_guests
from ringstack.cli.cloud import up
from ringstack.cli.cloud.apply_settings import apply_settings, resolve
from ringstack.cli.cloud.console import link_to_console
from ringstack.cli.cloud.env import local_variables
from ringstack.cli.options import data_option
from ringstack.machine import compute_prerequisites
from ringstack.object_client.clients import Failed, Response, S3Client, SwiftClient

BUCKET = "demo"
CONCURRENCY = 16
ATTEMPTS_MAX = 60
RETRY_S = 0.25
FILES_MAX = 5000
BYTES_MAX = 300_000_000
FILE_BYTES_MAX = 64_000_000


@click.command()
@data_option
@click.option(
    "--tree",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory to upload. [default: the Python standard library]",
)
@click.option("--object-port", type=click.IntRange(1, 65535), default=8080, show_default=True)
@click.option("--api-port", type=click.IntRange(1, 65535), default=5000, show_default=True)
@click.option("--stay", "remain", is_flag=True, help="Leave the cloud running in the foreground.")
@click.argument("part", type=click.Choice(["stack"]), required=False)
def demo(
    data: Path,
    *,
    tree: Path | None,
    object_port: int,
    api_port: int,
    remain: bool,
    part: str | None,
) -> None:
    """Upload a directory, kill a storage node, and read all data back.

    With STACK: create, update and delete two web servers from one template.
    """
    installation = Installation(data)
    ports = {"object_port": object_port, "api_port": api_port}
    supervisor = ensure_running(installation, ports, detach=not remain)
    try:
        if part == "stack":
            if "orchestration" in installation.config().without:
                raise Refused(
                    "NoStacks",
                    "this demo requires the orchestration service: restart the cloud with "
                    "`ringstack up --with orchestration`",
                )
            if not prepare_guests(installation):
                raise Refused(
                    "NoServers",
                    "this demo requires the compute service, which this cloud does not run",
                )
            from ringstack.cli.demo.stack import run_stack_demo

            asyncio.run(run_stack_demo(installation))
        else:
            asyncio.run(
                run_object_demo(installation, local_variables(installation), tree or default_tree())
            )
            if prepare_guests(installation):
                run_guest_demo(installation, stay=remain)
    except BaseException:
        if supervisor is not None and remain:
            supervisor.terminate()
            supervisor.wait()
        raise
    if remain and supervisor is not None:
        click.echo(f"Open the web console: {link_to_console(installation)}")
        up.wait_in_foreground(supervisor)


def ensure_running(
    installation: Installation, ports: Mapping[str, int], *, detach: bool
) -> subprocess.Popen[bytes] | None:
    """Start the cloud if it is down, and return the supervisor if started here."""
    up.wait_until_settled(installation)
    desired = resolve(installation, up.option_values(installation, ports))
    if installation.supervisor_pid() is not None:
        up.print_running(desired)
        return None
    began = time.monotonic()
    apply_settings(desired)
    supervisor = up.start(installation, detach=detach)
    click.echo(up.format_summary(installation, f"ready in {time.monotonic() - began:.1f} s"))
    return supervisor


def prepare_guests(installation: Installation) -> bool:
    """Return True if guests can run, after seeding the default resources.

    If prerequisites are missing, print the reason.
    """
    if not runs_guests(installation.config().without):
        return False
    if missing := compute_prerequisites.missing_reason(installation.data):
        click.echo(f"no servers on this machine: {missing}")
        return False
    from ringstack.cli.cloud.default_resources import seed_quietly

    click.echo("Creating the default image, networks and flavors (first run only, a few seconds)")
    click.echo(f"  {seed_quietly(installation)}")
    return True


def run_guest_demo(installation: Installation, *, stay: bool) -> None:
    """Run the server part of the demo.

    A RingstackError is printed, and is re-raised unless `stay` is set, because the cloud is still
    useful without servers.
    """
    from ringstack.cli.demo.server import run_server_demo

    try:
        asyncio.run(run_server_demo(installation, Path("screen.png").absolute()))
    except RingstackError as error:
        command = up.command_line_for(installation)
        click.echo(f"  failed: {error.message}\n  logs: {command('logs compute')}")
        if not stay:
            raise
        click.echo("The other services are running.")


def default_tree() -> Path:
    """Return Python's standard library directory, which exists on every machine."""
    return Path(sysconfig.get_path("stdlib"))


@dataclass
class Item:
    """A file to store."""

    path: Path
    name: str
    size: int


@dataclass
class DemoStats:
    """Statistics of a demo run."""

    retries: int = 0
    killed: str = ""
    seconds: dict[str, float] = field(default_factory=dict)


def files_of(tree: Path) -> list[Item]:
    """Return the regular files of a tree in name order, up to the demo's limits."""
    return list(_iter_files(tree))


def _iter_files(tree: Path) -> Iterator[Item]:
    count = total = 0
    for path in sorted(tree.rglob("*")):
        if path.is_symlink() or not path.is_file():
            continue
        size = path.stat().st_size
        if size > FILE_BYTES_MAX:
            continue
        count, total = count + 1, total + size
        if count > FILES_MAX or total > BYTES_MAX:
            return
        yield Item(path, str(path.relative_to(tree)), size)


async def run_object_demo(
    installation: Installation, values: Mapping[str, str], tree: Path
) -> None:
    """Run the object storage demo, and raise Corrupt if any file differs."""
    items = files_of(tree)
    if not items:
        raise Refused("EmptyTree", f"there are no files in {tree}")
    total = sum(item.size for item in items)
    click.echo(f"\nStoring {len(items)} files, {total / 1e6:.0f} MB of {tree} through S3")
    stats = DemoStats()
    s3 = S3Client(
        values["AWS_ENDPOINT_URL"],
        values["AWS_ACCESS_KEY_ID"],
        values["AWS_SECRET_ACCESS_KEY"],
        values["AWS_DEFAULT_REGION"],
    )
    async with s3:
        (await send_with_retries(lambda: s3.create_container(BUCKET), stats)).expect()
        await store_all(s3, items, installation, stats)
    async with SwiftClient.from_variables(values) as swift:
        different = await compare_all(swift, items, stats)
    print_summary(items, stats, different)
    if different:
        raise Corrupt("Different", f"{len(different)} files differ, the first is {different[0]}")


async def send_with_retries(send: Callable[[], Awaitable[Response]], stats: DemoStats) -> Response:
    """Send a request, retrying on 5xx responses and connection errors."""
    for _ in range(ATTEMPTS_MAX):
        try:
            response = await send()
            if response.status < 500:
                return response
        except (Failed, OSError):
            pass  # The connection failed, so retry.
        stats.retries += 1
        await asyncio.sleep(RETRY_S)
    return await send()


async def store_all(
    s3: S3Client, items: list[Item], installation: Installation, stats: DemoStats
) -> None:
    """Upload all files, and kill a storage node halfway through."""
    half = sum(item.size for item in items) / 2

    async def put(item: Item) -> None:
        body = item.path.read_bytes()
        (await send_with_retries(lambda: s3.put(BUCKET, item.name, body), stats)).expect()

    def progress(done: float) -> None:
        if done >= half and not stats.killed:
            stats.killed = kill_storage_node(installation)

    await run_all("stored  ", items, put, progress, stats)


def kill_storage_node(installation: Installation) -> str:
    """Send SIGKILL to one storage daemon and return its name."""
    row = next(row for row in processes(installation) if row["name"].startswith("objectd"))
    os.kill(row["pid"], signal.SIGKILL)
    return str(row["name"])


async def compare_all(swift: SwiftClient, items: list[Item], stats: DemoStats) -> list[str]:
    """Download and compare all files, and return the names of those that differ."""
    different: list[str] = []

    async def get(item: Item) -> None:
        response = await send_with_retries(lambda: swift.get(BUCKET, item.name), stats)
        if response.status != 200 or response.body != item.path.read_bytes():
            different.append(item.name)

    await run_all("compared", items, get, None, stats)
    return different


async def run_all(
    verb: str,
    items: list[Item],
    action: Callable[[Item], Awaitable[None]],
    on_progress: Callable[[float], None] | None,
    stats: DemoStats,
) -> None:
    """Process the files, CONCURRENCY at a time, with a progress bar on a terminal."""
    console = Console()
    queue = iter(items)
    done = 0
    began = time.monotonic()
    columns = (
        TextColumn("  {task.description}"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
    )
    with Progress(
        *columns, console=console, transient=True, disable=not console.is_terminal
    ) as bar:
        task = bar.add_task(verb, total=sum(item.size for item in items))

        async def worker() -> None:
            nonlocal done
            for item in queue:
                await action(item)
                done += item.size
                bar.update(task, advance=item.size)
                if on_progress is not None:
                    on_progress(done)

        await asyncio.gather(*(worker() for _ in range(CONCURRENCY)))
    stats.seconds[verb] = time.monotonic() - began


def print_summary(items: list[Item], stats: DemoStats, different: list[str]) -> None:
    """Print the demo's results and throughput."""
    total = sum(item.size for item in items)
    for verb, seconds in stats.seconds.items():
        click.echo(
            f"  {verb}  {len(items)} files in {seconds:.1f} s: "
            f"{len(items) / seconds:.0f} files/s, {total / seconds / 1e6:.0f} MB/s"
        )
    click.echo(f"  killed    {stats.killed} halfway; {stats.retries} requests were retried")
    outcome = "all data matches" if not different else f"{len(different)} files differ"
    click.echo(f"  result    {outcome}; list the files with: aws s3 ls s3://{BUCKET}\n")
