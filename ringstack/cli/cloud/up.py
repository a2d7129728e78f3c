"""The `ringstack up` command, which creates the cloud if needed and starts it."""

from __future__ import annotations

import asyncio
import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NoReturn

import click
import msgspec

from core.auth import keyring
from core.decoding import DECODE_ERRORS
from core.errors import Conflict, RingstackError, Unavailable
from core.installation import Installation, identity_url, object_url
from core.real import RealEnv, make_directory
from core.reserved_space import LOW_SPACE_BYTES
from core.rpc.mtls import AUTHORITY_KEY, MEMBERSHIP_FILE
from core.runtime.daemon_state import STOPPED, DaemonState
from core.settings.backup import LOADING
from core.settings.node import REGION
from ring.store import local_devices
from ringstack.apid.operate.processes import processes
from ringstack.apid.operate.shared_disks import shared_disk_warning
from ringstack.apid.services import NOT_FOR_STORAGE, OPTIONAL, runs_guests
from ringstack.cli.cloud import data_dir_record, foreground
from ringstack.cli.cloud.apply_settings import apply_settings, check_unchanged, resolve
from ringstack.cli.cloud.backup_notices import startup_notices
from ringstack.cli.cloud.initial_resources import InitialResources
from ringstack.cli.cloud.logs import failure_lines
from ringstack.cli.cloud.public_address import certificate_options, public_options
from ringstack.cli.options import data_option, without_option
from ringstack.machine import compute_prerequisites, packaged
from ringstack.machine.certificate import refresh_self_signed_certificate
from ringstack.machine.init_data_dir import check_keys_not_lost, device_paths
from ringstack.machine.locate_data_dir import default_data
from ringstack.machine.optional_services import apply_without
from ringstack.machine.service_manager import notify_ready, service_startup
from ringstack.settings.desired import DesiredSettings
from ringstack.settings.initial import take_initial
from ringstack.settings.schema import Values
from ringstack.upgrade.first_start import upgrade_node

START_TIMEOUT_S = 90.0
SLOW_START_NOTICE_S = 15.0  # Seconds before `up` prints a notice that it is still starting.
LEFTOVER_TIMEOUT_S = 30.0
START_STOP_TIMEOUT_S = 180.0  # Allows for the minute that guests have to shut down.
# The settings of the options whose names differ. Any other option has the name of its setting.
SETTING_BY_OPTION = {
    "name": "node",
    "proxies": "proxy_count",
    "metrics_port": "metrics.port",
    "trusted_proxy": "trusted_proxies",
}


@click.command()
@data_option
@click.option("--devices", multiple=True, metavar="N|PATH", help="Device count, or each directory.")
@click.option("--detach", is_flag=True, help="Return when the cloud is ready.")
@click.option("--new", "is_new", is_flag=True, hidden=True)  # The error that calls for it names it.
@click.option("--listen", default="127.0.0.1", show_default=True, metavar="ADDR")
@click.option("--object-port", type=click.IntRange(0, 65535), default=8080, show_default=True)
@click.option("--api-port", type=click.IntRange(0, 65535), default=5000, show_default=True)
@click.option("--metrics-port", type=click.IntRange(0, 65535), help="[default: 9480 if free]")
@click.option(
    "--database", default="", metavar="URL", help="postgresql+asyncpg://… [default: SQLite]"
)
@click.option("--cluster-listen", metavar="HOST:PORT", help="Address for traffic between nodes.")
@click.option("--plain-links", is_flag=True, help="Disable TLS for inter-node storage traffic.")
@click.option("--name", help="Node name. [default: hostname]")
@click.option("--zone", type=click.IntRange(0, 65535), default=1, show_default=True)
@click.option("--region", default=REGION, show_default=True, help="Region name.")
@click.option(
    "--profile",
    type=click.Choice(["storage", "test"]),
    envvar="RINGSTACK_PROFILE",
    metavar="storage",
    help="Run only S3, Swift and the console.",
)
@without_option
@click.option(
    "--with",
    "enable",
    multiple=True,
    type=click.Choice(OPTIONAL),
    metavar="NAME",
    help="Enable a disabled service again.",
)
@click.option(
    "--force-services",
    is_flag=True,
    envvar="RINGSTACK_FORCE_SERVICES",  # For a cloud that only systemd starts.
    hidden=True,  # The error that calls for this option names it.
)
@click.option("--objectd-count", type=click.IntRange(1, 64), hidden=True)  # See the settings.
@click.option(
    "--proxies",
    type=click.IntRange(1, 64),
    default=None,
    help="[default: one per two cores]",
)
@public_options
def up(
    data: Path,
    devices: tuple[str, ...],
    *,
    detach: bool,
    is_new: bool,
    profile: str | None,
    without: tuple[str, ...],
    enable: tuple[str, ...],
    force_services: bool,
    **options: Any,
) -> None:
    """Start a cloud on this machine, creating it on first use."""
    began = time.monotonic()
    if profile == "test":
        raise click.UsageError("the test profile has its own command: run `ringstack test start`")
    installation, initial = Installation(data), take_initial(os.environ)
    _check_data_dir(installation, is_new=is_new)
    wait_until_settled(installation)
    desired = resolve(installation, option_values(installation, options))
    if profile:
        without += tuple(name for name in NOT_FOR_STORAGE if name not in enable)
        if not desired.is_given("initial_devices"):
            desired.options["initial_devices"] = 1
    desired.change_services(without, enable)
    select_devices(desired, devices)
    if installation.supervisor_pid() is not None:
        print_running(desired)
        InitialResources(installation, initial).create()
        installation.initializing_file.unlink(missing_ok=True)
        return
    wait_for_leftovers(installation)
    apply_settings(desired, force_services=force_services, admin=initial.admin)
    resources = InitialResources(installation, initial)
    with service_startup(installation, detach=detach):
        supervisor = start(installation, detach=detach, is_initializing=bool(resources.pending))
        _create_or_stop(resources, supervisor, is_new=desired.applied is None)
        installation.initializing_file.unlink(missing_ok=True)
        notify_ready()
        print_ready(installation, began)
    if not detach:
        wait_in_foreground(supervisor)


def _create_or_stop(
    resources: InitialResources, supervisor: subprocess.Popen[bytes], *, is_new: bool
) -> None:
    """Create the initial resources, or stop the cloud. An outage does not stop an older cloud."""
    try:
        resources.create()
    except BaseException as error:
        if isinstance(error, Unavailable) and not is_new:
            text = f"the initial resources were not applied ({error.message}): repeat this command"
            click.echo(f"warning: {text}", err=True)
            return
        supervisor.terminate()
        supervisor.wait()
        raise


def check_not_test_cloud(installation: Installation) -> None:
    """Raise Conflict for a test cloud's directory, which is deleted without a warning."""
    if installation.test_cloud_file.exists():
        text = "belongs to a test cloud: choose another --data, or unset RINGSTACK_DATA"
        raise Conflict("TestCloud", f"{installation.data} {text}")


def _check_data_dir(installation: Installation, *, is_new: bool) -> None:
    check_not_test_cloud(installation)
    if is_new and installation.exists:
        raise Conflict("Exists", f"a cloud already exists in {installation.data}: omit --new")
    if not is_new and data_dir_record.check_not_unmounted(installation):
        text = f"the cloud that ran in {installation.data} is gone, so a new one is created"
        click.echo(f"warning: {text}", err=True)


def option_values(installation: Installation, options: Mapping[str, Any]) -> Values:
    """Return the settings for those of the current command's `options` that were given."""
    source = click.get_current_context().get_parameter_source
    values = {
        SETTING_BY_OPTION.get(name, name): value
        for name, value in options.items()
        if source(name) is click.core.ParameterSource.COMMANDLINE
    }
    if "trusted_proxies" in values:  # An empty argument clears the list.
        values["trusted_proxies"] = list(filter(None, values["trusted_proxies"]))
    tls = {key: values.pop(key, None) for key in ("tls", "certificate", "certificate_key")}
    return values | certificate_options(installation, **tls)


def select_devices(desired: DesiredSettings, devices: tuple[str, ...]) -> None:
    """Use `--devices` for a new node, or compare it with the devices of an existing node.

    The option is not saved, because the ring records the devices.
    """
    if devices and desired.applied is None:
        desired.options["initial_devices"] = list(split_devices(devices))
    elif devices:
        check_same_devices(desired.installation, split_devices(devices))


def print_running(desired: DesiredSettings) -> None:
    """Print the summary of a running cloud, or raise Conflict if an option would change it."""
    pending = check_unchanged(desired)
    print_summary(desired.installation, "already running")
    if pending:
        click.echo(f"  warning      changed settings await a restart: {', '.join(pending)}")


def wait_until_settled(installation: Installation) -> None:
    """Wait while another command is starting or stopping this cloud.

    Raises:
        Conflict: The other command did not finish within `START_STOP_TIMEOUT_S` seconds.
    """
    deadline = time.monotonic() + START_STOP_TIMEOUT_S
    while not installation.settled():
        if time.monotonic() > deadline:
            pid = installation.supervisor_pid()
            raise Conflict(
                "Unsettled",
                f"timed out waiting for process {pid} to start or stop this cloud; see its log",
            )
        time.sleep(0.05)


def wait_for_leftovers(installation: Installation) -> None:
    """Wait for the daemons of a killed supervisor to exit."""
    try:
        states = msgspec.json.decode(installation.state_file.read_bytes(), type=list[DaemonState])
    except (FileNotFoundError, *DECODE_ERRORS):
        return
    deadline = time.monotonic() + LEFTOVER_TIMEOUT_S
    for state in states:
        while installation.process_runs(state.pid, state.module):
            if time.monotonic() > deadline:
                raise Conflict(
                    "Leftover", f"process {state.pid} from an earlier start has not exited: kill it"
                )
            time.sleep(0.05)


def print_ready(installation: Installation, began: float) -> None:
    """Print the cloud's addresses once it is ready, with the time since `began`."""
    if installation.config().backup.recovery == LOADING:
        command = command_line_for(installation)("backup restore-cloud")
        click.echo("Only storage has started, because the restore has not loaded the data yet.")
        click.echo(f"When all nodes have joined, run `{command}` on the first node.")
        return
    if blocked := [row for row in processes(installation) if row.get("waiting_for")]:
        print_summary(installation, "partly running: storage has started, the APIs have not")
        for row in blocked:
            click.echo(f"  warning      {row['name']} is waiting for {row['waiting_for']}")
        click.echo("               The APIs return 503, and start automatically afterwards.")
        warn_about_devices(installation)
        return
    notices = prepare_compute(installation)
    print_summary(installation, f"ready in {time.monotonic() - began:.1f} s", "running")
    warn_about_devices(installation)
    for name, text in notices.items():
        click.echo(f"  {name:<12} {text}")
    for line in startup_notices(installation, command_line_for(installation)):
        click.echo(line)


def print_summary(installation: Installation, state: str, impaired_state: str = "") -> None:
    """Print the summary, starting with the outages. With outages, the state is `impaired_state`."""
    from ringstack.cli.cloud.availability import check_started_node  # It is slow to load.

    outages, differences = check_started_node(installation)
    if outages:
        state = f"{impaired_state}, but cannot serve all requests" if impaired_state else state
    headline, _, details = format_summary(installation, state).partition("\n")
    click.echo("\n".join([headline, *(f"  unavailable  {outage}" for outage in outages), details]))
    for difference in differences:
        click.echo(f"  warning      {difference}")


def warn_about_devices(installation: Installation) -> None:
    """Print warnings about devices that are not being served."""
    states = msgspec.json.decode(installation.state_file.read_bytes(), type=list[DaemonState])
    unavailable = sum(state.refused for state in states)
    not_ready = [
        daemon.name for daemon in states if daemon.name.startswith("objectd-") and not daemon.ready
    ]
    hint = f"see `{command_line_for(installation)('doctor')}`"
    if unavailable:
        click.echo(f"  warning      {unavailable} devices are unavailable: {hint}")
    if not_ready:
        click.echo(f"  warning      {', '.join(not_ready)} is still replaying its log: {hint}")
    if warning := shared_disk_warning(installation):
        click.echo(f"  warning      {warning}")


def prepare_compute(installation: Installation) -> dict[str, str]:
    """Create the default compute resources on first use, and wait for this machine's host.

    Returns:
        Messages for the operator. The key "servers" holds the state of the compute service, such
        as why servers cannot run. The key "egress" holds a problem with their outbound access.
    """
    config = installation.config()
    if not runs_guests(config.without):
        return {"servers": "not on this machine"} if config.identity else {}
    if missing := compute_prerequisites.missing_reason(installation.data):
        return {"servers": f"not on this machine: {missing}"}
    from ringstack.cli.cloud.default_resources import is_seeded, seed_quietly, wait_for_host

    click.echo("Object storage is ready; the compute service will be ready in a few seconds.")
    notices = {}
    try:
        if not config.identity and not asyncio.run(is_seeded(installation)):
            notices["servers"] = seed_quietly(installation)
        wait_for_host(installation)
        from ringstack.cli.cloud.nat import egress_problem

        command = command_line_for(installation)("nat on")
        if missing := asyncio.run(egress_problem(installation, command)):
            notices["egress"] = missing
    except Conflict as error:
        return {"servers": f"none: {error.message}"}
    except RingstackError as error:
        logs_command = command_line_for(installation)("logs compute")
        return {"servers": f"not ready: {error.message}; for details, run: {logs_command}"}
    return notices


def split_devices(devices: tuple[str, ...]) -> tuple[str, ...]:
    """Flatten `--devices a,b --devices c` into one tuple."""
    return tuple(part for value in devices for part in value.split(",") if part)


def check_same_devices(installation: Installation, devices: tuple[str, ...]) -> None:
    """Raise Conflict if `--devices` differs from the cloud's current devices."""
    current_paths = {
        installation.device_path(device.path) for device in local_devices(installation)
    }
    if set(device_paths(installation, devices)) != current_paths:
        raise Conflict(
            "OtherDevices",
            (
                f"the cloud in {installation.data} uses different devices; change them with "
                "`ringstack ring`"
            ),
        )


def start(
    installation: Installation, *, detach: bool, is_initializing: bool = False
) -> subprocess.Popen[bytes]:
    """Start the supervisor and wait until all daemons are ready.

    With `is_initializing`, the health checks fail until the caller removes `initializing_file`.

    Raises:
        Unavailable: The start failed. The message includes the last log lines.
    """
    from ringstack.noded import device_cluster_record

    check_not_test_cloud(installation)
    check_keys_not_lost(installation)
    upgrade_node(installation)
    data_dir_record.remember(installation)
    apply_without(installation, installation.config().without)
    for directory in (installation.run, installation.logs):
        directory.mkdir(exist_ok=True, mode=0o700)
    installation.initializing_file.unlink(missing_ok=True)
    if is_initializing:
        installation.initializing_file.touch()
    make_directory(installation.policy)  # Created empty, for the operator's policy files.
    # The keys must exist before any daemon reads them.
    keyring.create(installation.keys, RealEnv())
    is_member, is_primary = (
        (installation.identity / name).exists() for name in (MEMBERSHIP_FILE, AUTHORITY_KEY)
    )
    if is_primary or not is_member:  # Other nodes receive the object keys when they join.
        keyring.create(installation.object_keys, RealEnv())
    device_cluster_record.adopt_newer(installation)
    if is_member:
        from ringstack.noded.cluster_state.settings.catch_up import adopt_protections

        if adopt_protections(installation):
            refresh_self_signed_certificate(installation)
    reader, writer = os.pipe()
    log_path = installation.logs / "supervisor.log"
    arguments = ["--data", str(installation.data), "--ready-fd", str(writer)]
    if not detach:
        arguments += ["--with-parent", str(os.getpid())]
    with log_path.open("ab") as log_file:
        process = subprocess.Popen(
            [sys.executable, "-m", "ringstack.supervisor", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=log_file,
            stderr=log_file,
            pass_fds=(writer,),
            cwd="/",
            start_new_session=True,
        )
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        if not select.select([pipe], [], [], SLOW_START_NOTICE_S)[0]:
            doctor_command = command_line_for(installation)("doctor")
            click.echo(
                f"Still starting; run `{doctor_command}` to see which daemons are not ready.",
                err=True,
            )
        ready_message = pipe.read()
    if ready_message != b"ready":
        process.wait(START_TIMEOUT_S)
        if ready_message == STOPPED or process.returncode == -signal.SIGTERM:
            raise Unavailable("StartStopped", "the cloud received a stop request during startup")
        # On a full disk, the logs cannot show the cause.
        if shutil.disk_usage(installation.data).free < LOW_SPACE_BYTES:
            text = (
                f"the disk of {installation.data} is full: free a few MiB, but delete nothing "
                "in that directory except in `logs`"
            )
            raise Unavailable("StartFailed", f"the cloud did not start: {text}")
        log_lines = log_tail(installation, ready_message.decode().split() or ["supervisor"])
        raise Unavailable("StartFailed", f"the cloud did not start:\n{log_lines}")
    return process


def log_tail(installation: Installation, names: list[str]) -> str:
    """Return the last log lines of the daemons that failed to start."""
    lines = []
    for name in names:
        path = installation.logs / f"{name}.log"
        tail = [f"  {path.name}: {line[-400:]}" for line in failure_lines(path)]
        lines += tail or [f"  {name} did not become ready and logged nothing; see supervisor.log"]
    return "\n".join(lines) + f"\nFull logs are in {installation.logs}."


def wait_in_foreground(supervisor: subprocess.Popen[bytes]) -> NoReturn:
    """Wait for the supervisor and exit with its status. Ctrl-C and SIGTERM stop the cloud."""
    signal.pthread_sigmask(signal.SIG_BLOCK, foreground.SIGNALS)
    if not packaged.is_under_systemd():
        click.echo("Press Ctrl-C to stop the cloud.")
    sys.stdout.flush()
    os.execv(sys.executable, [sys.executable, "-IS", foreground.__file__, str(supervisor.pid)])  # noqa: S606


def format_summary(installation: Installation, state: str) -> str:
    """Return the startup summary with endpoints, credentials and data directory."""
    config = installation.config()
    url, count = object_url(config), len(local_devices(installation))
    command = command_line_for(installation)
    return (
        f"Ringstack is {state}\n"
        f"  S3           {url}\n"
        f"  Swift        {url}/auth/v1.0\n"
        f"  OpenStack    {identity_url(config)}\n"
        f"  console      {identity_url(config).removesuffix('/identity')}/console\n"
        f'  credentials  eval "$({command("env")})"\n'
        f"  data         {installation.data} ({count} device{'s' * (count != 1)})\n"
        f"  settings     {installation.settings_file}\n"
        f"  stop         {command('down')}"
    )


def command_line_for(installation: Installation) -> Callable[[str], str]:
    """Return a function that formats a `ringstack` command line for the user to copy.

    The command line starts with `ringstack` if this program is on the PATH, and otherwise with its
    relative path. It includes `sudo` if this process runs under `sudo`, and `--data` if the data
    directory is not the default.
    """
    program = Path(sys.argv[0]).absolute()
    on_path = shutil.which("ringstack")  # A symlink after `make install`.
    is_on_path = on_path is not None and Path(on_path).resolve() == program.resolve()
    name = "ringstack" if is_on_path else os.path.relpath(program)
    data = (
        ""
        if installation.data == default_data()
        else f" --data {shlex.quote(str(installation.data))}"
    )
    sudo_prefix = "sudo " if "SUDO_USER" in os.environ and not os.geteuid() else ""

    def format_command(subcommand: str) -> str:
        if packaged.is_packaged(installation.data):
            return packaged.command_line(subcommand)
        is_user_owned = subcommand == "env" and installation.data.stat().st_uid
        return f"{'' if is_user_owned else sudo_prefix}{shlex.quote(name)} {subcommand}{data}"

    return format_command
