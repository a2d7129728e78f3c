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
from typing import Any

import click
import msgspec

from apid.operate.processes import processes
from apid.operate.shared_disks import shared_disk_warning
from apid.services import OPTIONAL, runs_guests
from cli import packaged
from cli.cloud import compute_prerequisites
from cli.cloud.backup_notices import startup_notices
from cli.cloud.init_data_dir import REGION, default_proxy_count, device_paths, install
from cli.cloud.optional_services import apply_without, requested_without
from cli.cloud.ports import check_ports_free, free_port
from cli.cloud.public_address import public_options, refresh_self_signed_certificate
from cli.cloud.service_manager import notify_ready, service_startup
from cli.cluster.readdress import (
    apply_new_address,
    check_addresses,
    check_cluster_listen,
    set_cluster_address,
)
from cli.locate_data_dir import default_data
from cli.options import data_option, without_option
from cli.upgrade.first_start import upgrade_node
from core.auth import keyring
from core.errors import Conflict, Refused, RingstackError, Unavailable
from core.installation import (
    RENAMING,
    Config,
    Installation,
    identity_url,
    object_url,
    public_addresses,
)
from core.real import RealEnv, make_directory
from core.reserved_space import LOW_SPACE_BYTES
from core.rpc.mtls import AUTHORITY_KEY, MEMBERSHIP_FILE
from core.runtime.daemon_state import STOPPED, DaemonState
from ring.store import RingStore, local_devices

START_TIMEOUT_S = 90.0
SLOW_START_NOTICE_S = 15.0  # Seconds before `up` prints a notice that it is still starting.
LEFTOVER_TIMEOUT_S = 30.0
START_STOP_TIMEOUT_S = 180.0  # Allows for the minute that guests have to shut down.
IMMUTABLE_OPTIONS = {  # Options that are fixed at creation, mapped to their settings.
    "database": "database",
    "region": "region",
    "objectd_count": "objectd_count",
}
# Settings for the address at which clients reach the cloud.
ADDRESS_SETTINGS = ("listen", "object_port", "api_port")
DATABASE_URL_PREFIX = "postgresql+asyncpg://"


@click.command()
@data_option
@click.option("--devices", multiple=True, metavar="N|PATH", help="Device count, or each directory.")
@click.option("--detach", is_flag=True, help="Return when the cloud is ready.")
@click.option("--listen", default="127.0.0.1", show_default=True, metavar="ADDR")
@click.option("--object-port", type=click.IntRange(0, 65535), default=8080, show_default=True)
@click.option("--api-port", type=click.IntRange(0, 65535), default=5000, show_default=True)
@click.option(
    "--database", default="", metavar="URL", help="postgresql+asyncpg://… [default: SQLite]"
)
@click.option("--cluster-listen", metavar="HOST:PORT", help="Address for traffic between nodes.")
@click.option("--plain-links", is_flag=True, help="Disable TLS for inter-node storage traffic.")
@click.option("--name", help="Node name. [default: hostname]")
@click.option("--zone", type=click.IntRange(0, 65535), default=1, show_default=True)
@click.option("--region", default=REGION, show_default=True, help="Region name.")
@without_option
@click.option(
    "--with",
    "enable",
    multiple=True,
    type=click.Choice(OPTIONAL),
    metavar="NAME",
    help="Enable a disabled service again.",
)
@click.option("--objectd-count", type=click.IntRange(1, 64), help="[default: one per device]")
@click.option(
    "--proxies",
    type=click.IntRange(1, 64),
    default=None,
    help="Proxy processes. [default: one per two cores]",
)
@public_options
def up(
    data: Path,
    devices: tuple[str, ...],
    *,
    detach: bool,
    listen: str,
    object_port: int,
    api_port: int,
    database: str,
    cluster_listen: str | None,
    plain_links: bool,
    name: str | None,
    zone: int,
    region: str,
    objectd_count: int | None,
    proxies: int | None,
    without: tuple[str, ...],
    enable: tuple[str, ...],
    public: Mapping[str, Any],
) -> None:
    """Start a cloud on this machine, creating it on first use."""
    began = time.monotonic()
    installation = Installation(data)
    if database and not database.startswith(DATABASE_URL_PREFIX):
        raise Refused(
            "BadDatabase",
            f"--database must have the form {DATABASE_URL_PREFIX}USER:PASSWORD@HOST/NAME",
        )
    wait_until_settled(installation)
    without = requested_without(installation, without, enable)
    if installation.supervisor_pid() is not None:
        if devices:
            check_same_devices(installation, split_devices(devices))
        check_unchanged(installation, explicit_options(), public)
        click.echo(format_summary(installation, "already running"))
        return
    wait_for_leftovers(installation)
    if installation.exists:
        upgrade_node(installation, database)
    if not installation.exists:
        object_port, api_port = object_port or free_port(listen), api_port or free_port(listen)
        check_ports_free(listen, object_port, api_port)
        if cluster_listen:
            check_cluster_listen(cluster_listen)
        install(
            installation,
            devices=split_devices(devices),
            listen=listen,
            object_port=object_port,
            api_port=api_port,
            proxy_count=proxies or default_proxy_count(),
            database=database,
            node=name,
            zone=zone,
            cluster_listen=cluster_listen,
            plain_links=plain_links,
            objectd_count=objectd_count,
            without=without,
            region=region,
        )
    else:
        if devices:
            check_same_devices(installation, split_devices(devices))
        cli_options = explicit_options()
        check_same_settings(installation.config(), cli_options)
        overrides = {
            name: cli_options[name]
            for name in (*ADDRESS_SETTINGS, "database")
            if cli_options.get(name)
        }
        overrides |= {"proxy_count": proxies} if proxies else {}
        overrides |= ({"node": name} if name else {}) | (
            {"zone": zone} if "zone" in cli_options else {}
        )
        apply_changed_options(
            installation, {**overrides, **public}, cluster_listen, plain_links=plain_links
        )
        apply_without(installation, without)
    save_address_settings(installation, public)
    refresh_self_signed_certificate(installation)
    config = installation.config()
    check_addresses(config)
    check_storage_classes(installation)
    check_ports_free(config.listen, config.object_port, config.api_port)
    with service_startup(installation, detach=detach):
        supervisor = start(installation, detach=detach)
        notify_ready()
        print_ready(installation, began)
    if not detach:
        sys.exit(wait_in_foreground(supervisor))


def check_storage_classes(installation: Installation) -> None:
    """Raise Refused if an S3 storage class maps to a policy that does not exist."""
    from proxy.s3.storage_class import validate_mapping

    classes, epoch = installation.config().storage_classes, RingStore(installation.ring).current()
    if classes and epoch is not None:
        validate_mapping(classes, epoch.policies)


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
    except (FileNotFoundError, msgspec.MsgspecError):
        return
    deadline = time.monotonic() + LEFTOVER_TIMEOUT_S
    for state in states:
        while installation.process_runs(state.pid, state.module):
            if time.monotonic() > deadline:
                raise Conflict(
                    "Leftover", f"process {state.pid} from an earlier start has not exited: kill it"
                )
            time.sleep(0.05)


def apply_changed_options(
    installation: Installation,
    overrides: Mapping[str, Any],
    cluster_listen: str | None,
    *,
    plain_links: bool,
) -> None:
    """Apply changed options to an existing cloud, or none of them if one is rejected.

    Raises:
        Conflict: A change conflicts with the cluster or machine state.
        Refused: An option is invalid.
        Unavailable: The primary node or the database is unreachable.
    """
    apply_new_address(installation)
    if (installation.data / RENAMING).exists():
        from cli.cluster.rename import apply_rename

        apply_rename(installation, overrides.get("database", ""))
    config, new_config = installation.config(), with_address_settings(installation, overrides)
    is_renamed = (new_config.node, new_config.zone) != (config.node, config.zone)
    if is_renamed:
        from cli.cluster.rename import check_rename, rename

        check_rename(installation, new_config)
    if plain_links and not (cluster_listen := cluster_listen or new_config.cluster_listen):
        raise Refused(
            "NoCluster", "--plain-links applies only to links between nodes: see --cluster-listen"
        )
    if cluster_listen and cluster_listen != new_config.cluster_listen:
        check_cluster_listen(cluster_listen)
    with_cluster_listen = msgspec.structs.replace(
        new_config, cluster_listen=cluster_listen or new_config.cluster_listen
    )
    check_addresses(with_cluster_listen)
    check_ports_free(new_config.listen, new_config.object_port, new_config.api_port)
    if cluster_listen:
        set_cluster_address(installation, cluster_listen, plain_links=plain_links)
    if is_renamed:
        rename(installation, new_config)
    save_address_settings(installation, overrides)


def save_address_settings(installation: Installation, overrides: Mapping[str, Any]) -> None:
    """Save changed client address settings, given as a mapping of names to values.

    Raises:
        Conflict: Other nodes know this node by its old address.
    """
    new_config = with_address_settings(installation, overrides)
    if new_config != installation.config():
        installation.write_config(new_config)


def with_address_settings(installation: Installation, overrides: Mapping[str, Any]) -> Config:
    """Return the configuration with the given address settings applied.

    Raises:
        Conflict: Other nodes know this node by its old address.
    """
    from noded.primary import membership_of

    config = installation.config()
    new_config = msgspec.structs.replace(config, **overrides)
    if new_config == config:
        return config
    is_cluster_primary = config.cluster_listen and not config.identity
    differs = any(getattr(new_config, name) != getattr(config, name) for name in ADDRESS_SETTINGS)
    if differs and is_cluster_primary and len(membership_of(installation).members) > 1:
        raise Conflict(
            "NotAlone",
            "the cluster address cannot change, because other nodes use it to reach this node",
        )
    former = sorted({*config.former, *public_addresses(config)})
    return msgspec.structs.replace(new_config, former=tuple(former))


def check_unchanged(
    installation: Installation, cli_options: Mapping[str, object], public: Mapping[str, object]
) -> None:
    """Raise Conflict if an option would change the settings of a running cloud."""
    config = installation.config()
    if any(getattr(config, name) != value for name, value in public.items()):
        raise Conflict(
            "Running", "stop the cloud first (`ringstack down`) to change its public endpoints"
        )
    check_same_settings(config, cli_options)
    settings = {
        name: name for name in (*ADDRESS_SETTINGS, "cluster_listen", "plain_links", "database")
    } | {
        "proxies": "proxy_count",
        "name": "node",
        "zone": "zone",
    }
    for option, setting in settings.items():
        # Port 0 means any port and counts as not given, but zone 0 is a real value.
        is_given = cli_options.get(option) or (option == "zone" and option in cli_options)
        if is_given and cli_options[option] != getattr(config, setting):
            flag = option.replace("_", "-")
            raise Conflict("Running", f"stop the cloud first (`ringstack down`) to change --{flag}")


def print_ready(installation: Installation, began: float) -> None:
    """Print the cloud's addresses once it is ready, with the time since `began`."""
    if blocked := [row for row in processes(installation) if row.get("waiting_for")]:
        click.echo(
            format_summary(installation, "partly running: storage has started, the APIs have not")
        )
        for row in blocked:
            click.echo(f"  warning      {row['name']} is waiting for {row['waiting_for']}")
        click.echo("               The APIs return 503, and start automatically afterwards.")
        warn_about_devices(installation)
        return
    notices = prepare_compute(installation)
    click.echo(format_summary(installation, f"ready in {time.monotonic() - began:.1f} s"))
    warn_about_devices(installation)
    for name, text in notices.items():
        click.echo(f"  {name:<12} {text}")
    for line in startup_notices(installation, command_line_for(installation)):
        click.echo(line)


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
    from cli.cloud.default_resources import is_seeded, seed_quietly, wait_for_host

    click.echo("Object storage is ready; the compute service will be ready in a few seconds.")
    notices = {}
    try:
        if not config.identity and not asyncio.run(is_seeded(installation)):
            notices["servers"] = seed_quietly(installation)
        wait_for_host(installation)
        from cli.cloud.nat import egress_problem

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


def explicit_options() -> dict[str, object]:
    """Return the options that were given explicitly on the command line."""
    context = click.get_current_context()
    from_command_line = click.core.ParameterSource.COMMANDLINE
    parameters = context.params.items()
    return {
        name: value
        for name, value in parameters
        if context.get_parameter_source(name) is from_command_line
    }


def check_same_settings(config: Config, cli_options: Mapping[str, object]) -> None:
    """Raise Conflict if an option differs from a setting that is fixed at creation."""
    for option, setting in IMMUTABLE_OPTIONS.items():
        requested, current = cli_options.get(option), getattr(config, setting)
        if (
            option not in cli_options
            or requested == current
            or (option.endswith("_port") and requested == 0)
        ):
            continue
        if option == "database" and requested and current:
            continue  # The same database may have a new password or host.
        raise Conflict(
            "Settled",
            (
                f"--{option.replace('_', '-')} was set to {current or 'none'!r} when the "
                "cloud was created and cannot change: omit it, or create another cloud with "
                "--data"
            ),
        )


def start(installation: Installation, *, detach: bool) -> subprocess.Popen[bytes]:
    """Start the supervisor and wait until all daemons are ready.

    Raises:
        Unavailable: The start failed. The message includes the last log lines.
    """
    from noded import device_cluster_record

    upgrade_node(installation)
    apply_without(installation, installation.config().without)
    for directory in (installation.run, installation.logs):
        directory.mkdir(exist_ok=True, mode=0o700)
    make_directory(installation.policy)  # Created empty, for the operator's policy files.
    # The keys must exist before any daemon reads them.
    keyring.create(installation.keys, RealEnv())
    is_member, is_primary = (
        (installation.identity / name).exists() for name in (MEMBERSHIP_FILE, AUTHORITY_KEY)
    )
    if is_primary or not is_member:  # Other nodes receive the object keys when they join.
        keyring.create(installation.object_keys, RealEnv())
    device_cluster_record.adopt_newer(installation)
    reader, writer = os.pipe()
    log_path = installation.logs / "supervisor.log"
    arguments = ["--data", str(installation.data), "--ready-fd", str(writer)]
    if not detach:
        arguments += ["--with-parent", str(os.getpid())]
    with log_path.open("ab") as log_file:
        process = subprocess.Popen(
            [sys.executable, "-m", "cli.supervisor", *arguments],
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
        text = path.read_text(errors="replace") if path.exists() else ""
        lines += [f"  {path.name}: {line[-400:]}" for line in text.strip().splitlines()[-3:]]
    return "\n".join(lines) + f"\nFull logs are in {installation.logs}."


def wait_in_foreground(supervisor: subprocess.Popen[bytes]) -> int:
    """Wait for the supervisor in the foreground, and return its exit status.

    Ctrl-C and SIGTERM stop the cloud.
    """

    def stop(number: int, frame: object) -> None:
        del number, frame
        supervisor.send_signal(signal.SIGTERM)

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    if not packaged.is_under_systemd():
        click.echo("Press Ctrl-C to stop the cloud.")
    status = supervisor.wait()
    click.echo("stopped")
    return status


def format_summary(installation: Installation, state: str) -> str:
    """Return the startup summary with endpoints, credentials and data directory."""
    config = installation.config()
    url = object_url(config)
    command = command_line_for(installation)
    return (
        f"Ringstack is {state}\n"
        f"  S3           {url}\n"
        f"  Swift        {url}/auth/v1.0\n"
        f"  OpenStack    {identity_url(config)}\n"
        f"  console      {identity_url(config).removesuffix('/identity')}/console\n"
        f'  credentials  eval "$({command("env")})"\n'
        f"  data         {installation.data} ({len(local_devices(installation))} devices)\n"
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
