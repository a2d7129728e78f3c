"""The `ringstack bench` commands, which run benchmarks, optionally against a peer."""

from __future__ import annotations

import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from core.installation import Installation
from ringstack.cli.options import data_option, json_option, optional_data_option

if TYPE_CHECKING:
    from bench.object import Announce
    from bench.object_run import Peer
    from bench.target import Target

F = TypeVar("F", bound=Callable[..., Any])

PEER_DIRECTORY = Path("~/.cache/ringstack/peer-swift")
CHOICES = {
    "api": ("s3", "swift"),
    "operations": ("put", "get", "head", "delete", "list", "stream", "large-bucket", "mixed"),
    "sizes": ("4k", "64k", "1m"),
}
PEER_NAMES = ("minio", "garage", "seaweedfs")
QUEUE_PEER_NAMES = ("elasticmq", "nats")
# The defaults with --peer, which limit a run with all three peers to a few minutes.
PEER_APIS, PEER_SIZES, PEER_SECONDS = ("s3",), ("4k", "1m"), 0.5
PEER_REPORT = Path("bench-object.html")
KEYSTONE_DIRECTORY = Path("~/.cache/ringstack/peer-keystone")
PYTHON = click.Path(exists=True, dir_okay=False, path_type=Path)
DIRECTORY = click.Path(file_okay=False, path_type=Path)
OUTPUT_FILE = click.Path(dir_okay=False, writable=True, path_type=Path)


@click.group()
def bench() -> None:
    """Run load benchmarks."""


def parse_choices(_context: click.Context, option: click.Parameter, value: str) -> tuple[str, ...]:
    """Parse a comma-separated option value and validate it against CHOICES."""
    allowed = CHOICES[option.name or ""]
    selected = tuple(word.strip() for word in value.split(",") if word.strip())
    wrong = [word for word in selected if word not in allowed]
    if wrong or not selected:
        raise click.BadParameter(f"choose from {', '.join(allowed)}")
    return selected


def subset_option(name: str) -> Callable[[F], F]:
    """Return an option `--name` that takes a subset of its CHOICES, by default all."""
    everything = ",".join(CHOICES[name])
    return click.option(
        f"--{name}", default=everything, show_default=True, callback=parse_choices, metavar="LIST"
    )


@bench.command("object")
@optional_data_option("Measure the running cloud in this directory.")
@click.option("--own", is_flag=True, help="Start a temporary cloud (the default).")
@subset_option("api")
@subset_option("operations")
@subset_option("sizes")
@click.option(
    "--seconds",
    type=click.FloatRange(0.05),
    default=1.0,
    show_default=True,
    help=f"Duration of each round. [with --peer: {PEER_SECONDS}]",
)
@click.option(
    "--rounds",
    type=click.IntRange(1),
    default=3,
    show_default=True,
    help="Number of rounds per case; the median is reported.",
)
@click.option(
    "--nodes", type=click.Choice(["1", "3"]), default="1", help="Nodes per store; 3 requires root."
)
@click.option("--delay-ms", type=click.FloatRange(0), default=0, help="One-way inter-node delay.")
@click.option(
    "--objects",
    type=click.IntRange(1),
    default=100_000,
    show_default=True,
    help="Number of objects in the large bucket.",
)
@click.option(
    "--peer-objects", type=click.IntRange(0), default=0, help="--objects for the peers only."
)
@click.option("--scratch", type=DIRECTORY, help="Data directory for temporary clouds.")
@click.option(
    "--peer",
    "peer_names",
    type=click.Choice(PEER_NAMES),
    multiple=True,
    help="Also start and measure this store (repeatable). Runs the main S3 cases by default.",
)
@click.option(
    "--html", type=OUTPUT_FILE, help=f"Write a report with charts. [with --peer: {PEER_REPORT}]"
)
@click.option("--svg", type=OUTPUT_FILE, help="Write the summary chart.")
@click.option("--json-file", type=OUTPUT_FILE, help="Write all figures as JSON.")
@click.option("--peer-swift", is_flag=True, help="Also measure OpenStack Swift.")
@click.option(
    "--peer-python",
    type=click.Path(dir_okay=False, exists=True, path_type=Path),
    help="Python interpreter with Swift installed; implies --peer-swift.",
)
@click.option("--peer-install", is_flag=True, help=f"Install Swift in {PEER_DIRECTORY}.")
@click.option("--peer-s3", metavar="URL", help="Also measure this S3 service.")
@click.option(
    "--peer-pid",
    type=int,
    multiple=True,
    help="Process ID of that service, to measure its CPU usage.",
)
@json_option
def object_(
    *,
    data: Path | None,
    own: bool,
    api: tuple[str, ...],
    operations: tuple[str, ...],
    sizes: tuple[str, ...],
    seconds: float,
    rounds: int,
    nodes: str,
    delay_ms: float,
    objects: int,
    peer_objects: int,
    scratch: Path | None,
    peer_names: tuple[str, ...],
    html: Path | None,
    svg: Path | None,
    json_file: Path | None,
    peer_swift: bool,
    peer_python: Path | None,
    peer_install: bool,
    peer_s3: str | None,
    peer_pid: tuple[int, ...],
    as_json: bool,
) -> None:
    """Benchmark objects, listings and streaming through the S3 and Swift APIs."""
    from bench.object import Plan
    from bench.object_run import Stores, measure, publish

    if data is not None and own:
        raise click.UsageError("--data and --own are mutually exclusive")
    if nodes != "1":
        other_store = data or peer_swift or peer_python or peer_install or peer_s3
        if other_store or (is_set("api") and api != PEER_APIS):
            raise click.UsageError("--nodes 3 supports only S3, a temporary cloud and --peer")
    elif delay_ms:
        raise click.UsageError("--delay-ms requires --nodes 3")
    for path in (html, svg, json_file):
        if path is not None and not path.parent.is_dir():
            raise click.UsageError(f"cannot write {path}: its directory does not exist")
    if peer_names:
        api = api if is_set("api") else PEER_APIS
        sizes = sizes if is_set("sizes") else PEER_SIZES
        seconds = seconds if is_set("seconds") else PEER_SECONDS
        html = html or PEER_REPORT
    plan = Plan(
        seconds,
        rounds,
        operations,
        sizes,
        not peer_names,
        objects,
        int(nodes),
        delay_ms,
        peer_objects,
    )
    peer: Peer = no_peer
    if peer_swift or peer_python or peer_install:
        peer = swift_peer(peer_interpreter(peer_python, install=peer_install))
    elif peer_s3:
        peer = s3_peer(peer_s3, peer_pid)
    with ExitStack() as stack:  # Deleting the stores can take minutes, so the report comes first.
        stack.enter_context(exit_on_termination())
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch, prefix="bench-")))
        with progress(quiet=as_json, log=True) as announce:
            report = measure(stack, root, Stores(data, api, peer_names, peer), plan, announce)
        publish(report, as_json=as_json, html=html, svg=svg, json_file=json_file)
    sys.exit(1 if report.errors else 0)


def is_set(option_name: str) -> bool:
    """Return True if the user has set an option of the current command."""
    source = click.get_current_context().get_parameter_source(option_name)
    return source is not ParameterSource.DEFAULT


@contextmanager
def exit_on_termination() -> Iterator[None]:
    """Exit normally on SIGTERM and SIGHUP, so that the servers are stopped and removed."""
    previous = {
        number: signal.signal(number, lambda received, _: sys.exit(128 + received))
        for number in (signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) != signal.SIG_IGN  # As under nohup.
    }
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def daemon_pids(installation: Installation, name: str) -> list[int]:
    """Return the PIDs of a named daemon in a running cloud."""
    from bench.target import daemon_states

    return [state.pid for state in daemon_states(installation) if state.name == name]


@contextmanager
def no_peer(_root: Path) -> Iterator[list[Target]]:
    """Yield no peer targets."""
    yield []


def swift_peer(python: Path) -> Peer:
    """Return a context manager factory that runs OpenStack Swift and yields it as a target."""

    @contextmanager
    def started(root: Path) -> Iterator[list[Target]]:
        from bench.peers.swift import SwiftPeer
        from bench.target import target_of_peer

        with SwiftPeer(python, root / "swift") as peer:
            yield [target_of_peer(peer)]

    return started


def s3_peer(url: str, pids: tuple[int, ...]) -> Peer:
    """Return a context manager factory that yields an already running S3 service as a target."""

    @contextmanager
    def running(_root: Path) -> Iterator[list[Target]]:
        from bench.target import target_of_endpoint

        yield [target_of_endpoint(url, list(pids), os.environ)]

    return running


@contextmanager
def open_cloud(data: Path | None, root: Path) -> Iterator[Installation]:
    """Yield the running cloud in `data`, or start a temporary one under `root`."""
    from bench.target import temporary_cloud

    if data is not None:
        yield Installation(data)
        return
    with temporary_cloud(root / "cloud") as installation:
        yield installation


def peer_interpreter(python: Path | None, *, install: bool) -> Path:
    """Return the Python interpreter that has Swift: the given one or the cached one."""
    from bench.peers.swift import DISTRIBUTION
    from bench.peers.swift import install as install_peer

    if python is not None:
        return python.absolute()
    directory = PEER_DIRECTORY.expanduser()
    if not install and not (directory / "bin" / "python").exists():
        raise click.UsageError(
            "--peer-swift requires a Python interpreter with Swift: specify it with "
            f"--peer-python, or add --peer-install to install {DISTRIBUTION} in "
            f"{PEER_DIRECTORY}"
        )
    if install:
        click.echo(f"installing {DISTRIBUTION} in {directory}", err=True)
    return install_peer(directory)


@contextmanager
def progress(*, quiet: bool, log: bool = False) -> Iterator[Announce]:
    """Yield a callback that shows a transient status line on a terminal.

    Without a terminal, the callback prints a line if `log` is set.
    """
    from rich.console import Console

    console = Console(stderr=True)
    if log and not quiet and not console.is_terminal:
        yield lambda text: click.echo(f"{time.strftime('%X')} {text}", err=True)
        return
    if quiet or not console.is_terminal:
        yield lambda _text: None
        return
    with console.status("") as status:
        yield status.update


@bench.command("block")
@optional_data_option("Measure the running cloud in this directory.")
@click.option("--size", type=click.IntRange(1, 1024), default=1, show_default=True, help="GiB.")
@click.option("--seconds", type=click.FloatRange(0.5), default=2.0, show_default=True)
@click.option(
    "--rounds",
    type=click.IntRange(1),
    default=5,
    show_default=True,
    help="Rounds per case and server; the median is reported.",
)
@click.option("--scratch", type=DIRECTORY, help="Data directory for temporary services.")
@click.option(
    "--peer",
    multiple=True,
    metavar="NAME=URI[,PID…]",
    help="Another NBD server. Its export is overwritten.",
)
@click.option("--peer-rbd", is_flag=True, help="Start a small Ceph cluster and measure its RBD.")
@json_option
def block(
    *,
    data: Path | None,
    size: int,
    seconds: float,
    rounds: int,
    scratch: Path | None,
    peer: tuple[str, ...],
    peer_rbd: bool,
    as_json: bool,
) -> None:
    """Benchmark a volume with three replicas against local files and other NBD servers."""
    from bench import block as blocks
    from bench import ceilings
    from bench.peers import rbd as ceph
    from bench.results import report
    from ringstack.cli.services import volume
    from ringstack.machine import volume_attachment

    blocks.check_tools()
    if peer_rbd:
        ceph.check_tools()
    with ExitStack() as stack:
        announce = stack.enter_context(progress(quiet=as_json))
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch, prefix="bench-")))
        announce("starting a cloud")
        installation = stack.enter_context(open_cloud(data, root))
        name = f"bench-{os.getpid()}"
        stack.enter_context(volume.scratch_volume(installation, name, size))
        attachment = volume.ensure_attachment(
            installation, name, read_only=False, snapshot=None, at=None
        )
        stack.callback(volume.end_attachment, installation, attachment)
        supervisor = installation.supervisor_pid()
        servers = [
            blocks.Server("ringstack", volume_attachment.uri_of(attachment), [supervisor or 0])
        ]
        servers += stack.enter_context(blocks.start_baselines(root, size << 30))
        servers += [peer_server(text) for text in peer]
        if peer_rbd:
            announce("starting a Ceph cluster")
            cluster = stack.enter_context(ceph.RbdPeer(root / "ceph", size << 30))
            servers.append(blocks.Server("Ceph RBD", cluster.uri, cluster.pids))
        lines, memory = blocks.measure(
            servers,
            size=size << 30,
            seconds=seconds,
            rounds=rounds,
            scratch=root,
            announce=announce,
        )
        file_system = ceilings.file_system_of(installation.data)
        run_settings = report.run_settings(seconds, rounds, file_system=file_system, size_gib=size)
    result = blocks.BlockReport(lines, memory, run_settings)
    if as_json:
        click.echo(json.dumps(result.to_json(), indent=2))
    else:
        blocks.show(result)


def peer_server(text: str) -> Any:
    """Parse a peer NBD server given as NAME=URI[,PID…]."""
    from bench.block import Server

    name, _, rest = text.partition("=")
    uri, *pids = rest.split(",")
    if not name or "://" not in uri or not all(pid.isdigit() for pid in pids):
        raise click.BadParameter(f"{text} is not NAME=URI[,PID…]")
    return Server(name, uri, [int(pid) for pid in pids])


@bench.command("identity")
@optional_data_option("Measure the running cloud in this directory.")
@click.option("--seconds", type=click.FloatRange(0.05), default=5.0, show_default=True)
@click.option("--connections", type=click.IntRange(1), default=16, show_default=True)
@click.option("--peer-keystone", is_flag=True, help="Also measure OpenStack Keystone.")
@click.option(
    "--peer-python", type=PYTHON, help="Python interpreter with Keystone and uWSGI installed."
)
@click.option(
    "--peer-install", is_flag=True, help="Install Keystone in a separate environment first."
)
@click.option("--scratch", type=DIRECTORY, help="Data directory for temporary services.")
@json_option
def identity(
    *,
    data: Path | None,
    seconds: float,
    connections: int,
    peer_keystone: bool,
    peer_python: Path | None,
    peer_install: bool,
    scratch: Path | None,
    as_json: bool,
) -> None:
    """Benchmark logins and token validation, over HTTP and in process."""
    from bench import identity as load
    from bench.peers.keystone import PROJECT, USER, KeystonePeer, install
    from core.real import RealEnv
    from ringstack.cli.cloud.env import local_variables

    python = peer_python or KEYSTONE_DIRECTORY.expanduser() / "bin" / "python"
    if peer_keystone and not python.exists() and not peer_install:
        raise click.UsageError("--peer-keystone requires --peer-python or --peer-install")
    with ExitStack() as stack:
        announce = stack.enter_context(progress(quiet=as_json))
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch, prefix="bench-")))
        announce("starting a cloud")
        installation = stack.enter_context(open_cloud(data, root))
        values = local_variables(installation)
        accounts = [
            load.Account(
                "ringstack",
                values["OS_AUTH_URL"].removesuffix("/v3"),
                values["OS_USERNAME"],
                values["OS_PASSWORD"],
                values["OS_PROJECT_NAME"],
                daemon_pids(installation, "apid"),
            )
        ]
        if peer_keystone:
            announce("starting Keystone")
            python = install(python.parent.parent) if peer_install else python
            count = max(1, os.cpu_count() or 1)
            peer = stack.enter_context(KeystonePeer(python, root / "keystone", count))
            accounts.append(
                load.Account("Keystone", peer.url, USER, peer.password, PROJECT, peer.pids)
            )
        announce(f"measuring for {seconds:g} s each")
        report = load.bench(RealEnv(), accounts, seconds=seconds, connections=connections)
    if as_json:
        click.echo(json.dumps(report.to_json(), indent=2))
    else:
        load.show(report)
    sys.exit(1 if report.errors else 0)


@bench.command()
@optional_data_option("Load the running cloud in this directory.")
@click.option("--own", is_flag=True, help="Start a temporary cloud (the default).")
@click.option("--seconds", type=click.FloatRange(1), default=30.0, show_default=True)
@click.option("--clients", type=click.IntRange(1), default=16, show_default=True)
@click.option("--scratch", type=DIRECTORY, help="Data directory for the temporary cloud.")
@json_option
def mixed(
    *,
    data: Path | None,
    own: bool,
    seconds: float,
    clients: int,
    scratch: Path | None,
    as_json: bool,
) -> None:
    """Benchmark a mixed S3 and Swift workload of hot and cold objects with Locust."""
    import uvloop

    from bench import mixed as load
    from bench.results.report import show_mixed
    from bench.target import S3, targets_of

    if data is not None and own:
        raise click.UsageError("--data and --own are mutually exclusive")
    if not load.has_locust():
        click.echo("installing locust, which only this benchmark needs", err=True)
        load.install_locust()
    with ExitStack() as stack:
        announce = stack.enter_context(progress(quiet=as_json))
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch, prefix="bench-")))
        announce("starting a cloud")
        installation = stack.enter_context(open_cloud(data, root))
        (target,) = targets_of(installation, (S3,), disposable=data is None)
        container = load.new_container_name()
        announce("storing the objects")
        uvloop.run(load.prepare(target, container))
        try:
            announce(f"{clients} clients for {seconds:g} s")
            report = load.run(installation, target, container, seconds=seconds, clients=clients)
        finally:
            if not target.disposable:
                announce("cleaning up")
                uvloop.run(load.clean(target, container))
    if as_json:
        click.echo(json.dumps(report.to_json(), indent=2))
    else:
        show_mixed(report)
    sys.exit(1 if report.failures else 0)


@bench.command()
@data_option
@click.option("--servers", "count", type=click.IntRange(1), default=10, show_default=True)
@json_option
def boot(*, data: Path, count: int, as_json: bool) -> None:
    """Benchmark server boot and deletion on a running cloud, with images of 1 to 100 GB."""
    import asyncio

    from bench import boot as load
    from ringstack.cli.api_client import OpenStack

    figures = asyncio.run(load.bench(OpenStack(Installation(data)), (1, 10, 100), count))
    if as_json:
        click.echo(json.dumps([figure.to_json() for figure in figures], indent=2))
    else:
        load.show(figures)


@bench.command("queue")
@optional_data_option("Measure the running cloud in this directory.")
@click.option("--seconds", type=click.FloatRange(0.05), default=2.0, show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option(
    "--peer", type=click.Choice(QUEUE_PEER_NAMES), multiple=True, help="Also measure this server."
)
@click.option("--peer-install", is_flag=True, help="Download ElasticMQ with Maven first.")
@click.option("--scratch", type=DIRECTORY, help="Data directory for temporary services.")
@json_option
def queue(
    *,
    data: Path | None,
    seconds: float,
    rounds: int,
    peer: tuple[str, ...],
    peer_install: bool,
    scratch: Path | None,
    as_json: bool,
) -> None:
    """Benchmark sending, receiving and deleting messages through SQS."""
    from bench import queues

    with ExitStack() as stack:
        announce = stack.enter_context(progress(quiet=as_json))
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch, prefix="bench-")))
        cloud, peers = open_cloud(data, root), {name: root / name for name in peer}
        report = queues.run(
            cloud, peers, announce, install=peer_install, seconds=seconds, rounds=rounds
        )
    if as_json:
        click.echo(json.dumps(report.to_json(), indent=2))
    else:
        queues.show(report)


@bench.command("ring", context_settings={"ignore_unknown_options": True, "help_option_names": []})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def ring(arguments: tuple[str, ...]) -> None:
    """Benchmark building and rebalancing a large ring (--help lists the options)."""
    from bench.ring import main

    sys.exit(main(arguments))
