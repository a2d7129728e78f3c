"""The `ringstack doctor` command, which checks the machine and the cloud."""

from __future__ import annotations

import asyncio
import importlib
import resource
import shutil
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

import click

from core.auth.keyring import Keyring
from core.auth.service_token import ServiceIdentity
from core.env import Env
from core.errors import Conflict, RingstackError
from core.installation import Installation
from core.real import RealEnv
from core.rpc.service_client import ServiceLink
from ringstack.apid.operate.backup_checks import check_backups
from ringstack.apid.operate.damage_checks import check_damage
from ringstack.apid.operate.event_checks import check_events
from ringstack.apid.operate.health_checks import (
    RESPONSE_TIMEOUT_S,
    Finding,
    check_cloud,
    is_serving,
)
from ringstack.apid.operate.processes import AGENT_SUPERVISOR, processes
from ringstack.apid.operate.shared_settings_checks import check_shared_settings
from ringstack.apid.operate.survey import NAME as AVAILABILITY
from ringstack.apid.services import disabled_services, runs_guests
from ringstack.cli.cloud.availability import survey_findings
from ringstack.cli.cloud.backup_notices import check_backup_directory
from ringstack.cli.cloud.data_dir_record import check_not_unmounted
from ringstack.cli.cloud.floating_ips import floating_ip_warnings
from ringstack.cli.cloud.up import command_line_for
from ringstack.cli.options import data_option

OPEN_FILES_MIN = 4096
FREE_BYTES_MIN = 1 << 30


@click.command()
@data_option
def doctor(data: Path) -> None:
    """Check this machine and the running cloud."""
    findings = [*check_machine(data), *check_installation(Installation(data))]
    # The effect on users comes first.
    for finding in sorted(findings, key=lambda finding: finding.name != AVAILABILITY):
        mark = "note" if finding.note else "ok  " if finding.good else "BAD "
        click.echo(f"{mark} {finding.name}: {finding.text}")
    sys.exit(not all(finding.good for finding in findings))


def check_machine(data: Path) -> Iterator[Finding]:
    """Check the Python version, libraries, open file limit and free disk space."""
    version = ".".join(map(str, sys.version_info[:3]))
    yield Finding("Python", sys.version_info >= (3, 11), version)
    for name in ("uvloop", "httptools", "lmdb", "xxhash", "pyeclib.ec_iface", "lxml.etree"):
        try:
            importlib.import_module(name)
        except ImportError as error:
            yield Finding("library", False, f"cannot load {name} ({error}): reinstall Ringstack")
    # The daemons raise their soft limit to this hard limit.
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    advice = "" if hard_limit >= OPEN_FILES_MIN else "; raise it with `ulimit -Hn`, as root"
    yield Finding("open files", hard_limit >= OPEN_FILES_MIN, f"{hard_limit} allowed{advice}")
    existing = next(path for path in (data, *data.parents) if path.exists())
    free = shutil.disk_usage(existing).free
    yield Finding("disk", free >= FREE_BYTES_MIN, f"{free / 1e9:.1f} GB free at {existing}")


def check_installation(installation: Installation) -> Iterator[Finding]:
    """Check that the cloud is running and healthy."""
    if not installation.exists:
        try:
            check_not_unmounted(installation)
            yield Finding("cloud", True, "not created yet; run `ringstack up`")
        except Conflict as error:
            yield Finding(AVAILABILITY, False, error.message)
        return
    yield from check_backups(installation, RealEnv().wall_us(), command_line_for(installation))
    yield from check_backup_directory(installation)
    rows = processes(installation)
    if not rows:
        yield Finding(AVAILABILITY, False, "this node serves no client, because it is stopped")
        yield Finding("cloud", False, "not running; `ringstack up` starts it")
        return
    yield from survey_findings(installation)
    yield from check_shared_settings(installation)
    env = RealEnv()
    yield from asyncio.run(
        check_cloud(env, installation, rows, lambda: fetch_network_agents(env, installation))
    )
    yield from asyncio.run(check_damage(env, installation, rows))
    config = installation.config()
    yield from asyncio.run(check_events(env, installation))
    if config.database and config.cluster_listen is not None:
        from ringstack.apid.operate.ha_checks import check_high_availability

        yield from asyncio.run(check_high_availability(env, installation))
        if is_serving(rows, "apid"):
            yield from check_floating_ips(installation)
    if "compute-api" not in disabled_services(config.without):
        from ringstack.cli.cloud.guest_checks import check_guests

        yield from asyncio.run(check_guests(env, installation))
    yield from check_haproxy(config.without)
    if config.network.bridges:
        yield from check_ipxe(config.without)
    if runs_guests(installation.config().without) and installation.separate_agents():
        yield from check_separate_agents(installation, rows)
    elif runs_guests(installation.config().without) and is_serving(rows, "apid"):
        from networkd.agent import prerequisites  # Imported here, because the service is optional.

        if not prerequisites.missing():
            yield from check_egress(installation)


def check_haproxy(without: Collection[str]) -> Iterator[Finding]:
    """Check that HAProxy is installed, unless the setting `without` excludes load balancers."""
    if not runs_guests(without) or "load-balancer" in disabled_services(without):
        return
    # Imported here, because the service is optional.
    from ringstack.services.load_balancer.agent import haproxy

    if missing := haproxy.missing_prerequisite():
        advice = "load balancers cannot run on this machine until you install it"
        yield Finding("HAProxy", True, f"{missing}; {advice}", note=True)
    else:
        yield Finding("HAProxy", True, "installed")


def check_ipxe(without: Collection[str]) -> Iterator[Finding]:
    """Note missing boot loaders, unless the setting `without` excludes bare metal."""
    if not runs_guests(without) or "baremetal" in disabled_services(without):
        return
    from networkd.plan import dhcp  # Imported here, because the service is optional.

    if not all(Path(dhcp.IPXE_DIRECTORY, name).is_file() for name in dhcp.IPXE_LOADERS.values()):
        advice = "to boot bare-metal machines from this machine, run `sudo apt-get install ipxe`"
        yield Finding("iPXE", True, f"not installed; {advice}", note=True)


def check_separate_agents(
    installation: Installation, rows: list[dict[str, Any]]
) -> Iterator[Finding]:
    """Check that the agents, which root runs separately, can run servers."""
    from ringstack.machine.compute_prerequisites import missing_reason

    if missing := missing_reason(installation.data):
        yield Finding("servers", True, f"not on this machine: {missing}", note=True)
    elif all(row["name"] != AGENT_SUPERVISOR for row in rows):
        advice = "the agents are not running: run `sudo systemctl start ringstack-agents`"
        yield Finding("servers", False, advice)
    elif is_serving(rows, "apid"):
        yield from check_egress(installation)


async def fetch_network_agents(env: Env, installation: Installation) -> list[dict[str, Any]]:
    """Return the network agents and their reports, or raise Unavailable."""
    keyring = Keyring(installation.keys)
    keyring.load()
    headers = {"X-Auth-Token": ServiceIdentity(env, keyring).token()}
    api = ServiceLink.to_api(env, installation)
    try:
        reply = await api.call(
            "GET", "/network/v2.0/agents", headers=headers, timeout_s=RESPONSE_TIMEOUT_S
        )
    finally:
        api.close()
    agents: list[dict[str, Any]] = reply.json()["agents"] if reply.status == 200 else []
    return agents


def check_floating_ips(installation: Installation) -> Iterator[Finding]:
    """Warn about each node on which a router's floating IPs would be unreachable."""
    try:
        warnings = asyncio.run(floating_ip_warnings(installation))
    except RingstackError as error:
        warnings = [f"not checked: {error.message}"]
    for warning in warnings:
        yield Finding("floating IPs", True, warning, note=True)


def check_egress(installation: Installation) -> Iterator[Finding]:
    """Check whether guests can reach external networks."""
    from ringstack.cli.cloud.nat import egress_problem

    try:
        text = asyncio.run(egress_problem(installation, command_line_for(installation)("nat on")))
    except RingstackError as error:
        yield Finding("egress", False, error.message)
        return
    yield Finding("egress", True, text or "guests have outbound access", note=bool(text))
