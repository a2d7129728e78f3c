"""The `ringstack baremetal lab` commands, which run emulated machines behind real controllers."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypeVar

import click
import msgspec
from click.core import ParameterSource
from rich.console import Console

from computed.agent.domain_xml import OVMF
from core.errors import Refused, Unavailable
from core.installation import Installation
from core.runtime.netns import host_namespace
from networkd.plan import names
from ringstack.apid.services import disabled_services, runs_guests
from ringstack.baremetal_lab import emulators
from ringstack.baremetal_lab.machines import HARDWARE, IPMI, REDFISH, Lab, Machine, Model
from ringstack.cli.api_client import Body, OpenStack
from ringstack.cli.baremetal import lab_resources
from ringstack.cli.baremetal.ramdisk import publish_ramdisk
from ringstack.cli.options import data_option, json_option
from ringstack.image_builder.image import install_tools, require_tools
from ringstack.machine import packaged
from ringstack.machine.compute_prerequisites import missing_reason
from ringstack.machine.privileges import RootRequired
from ringstack.supervisor.daemon import LAB_DIRECTORY

T = TypeVar("T")
MACHINES_MAX = 16
PACKAGES = {  # Required files and the Debian packages that provide them.
    "/usr/share/python-wheels": "python3-venv",
    "/usr/bin/ipmitool": "ipmitool",
    "/usr/lib/ipxe/ipxe.iso": "ipxe",
    OVMF.code: "ovmf",
}
COLUMNS = ("name", "driver", "firmware", "hardware", "power", "controller", "state", "address")


def _report(line: str) -> None:
    click.echo(line, err=True)


def _open(installation: Installation) -> tuple[Lab, str]:
    """Return the cloud's lab and the name of its host namespace."""
    installation.config()  # Raises if there is no cloud in the data directory.
    if os.getuid():
        raise RootRequired("only root can run the lab of the cloud in", installation.data)
    agents = installation.separate_agents() or installation
    namespace = host_namespace(agents)
    return Lab(agents.data / LAB_DIRECTORY, namespace), namespace


def _with_api(installation: Installation, action: Callable[[OpenStack], Awaitable[T]]) -> T:
    async def run() -> T:
        api = OpenStack(installation)
        await api.log_in()
        return await action(api)

    return asyncio.run(run())


def _check_cloud(installation: Installation) -> None:
    if installation.supervisor_pid() is None:
        raise Unavailable("NotRunning", "the cloud is not running: run `ringstack up` first")
    without = installation.config().without
    if not runs_guests(without) or "baremetal" in disabled_services(without):
        text = "the lab needs `compute` and `baremetal`: remove them from the setting `without`"
        raise Refused("NoLab", text)
    with packaged.as_root():
        if reason := missing_reason(installation.data):
            raise Refused("NoLab", f"the lab cannot run: {reason}")


@click.group()
def lab() -> None:
    """Run emulated machines behind Redfish or IPMI controllers, to try the service."""


def _choice(name: str, values: tuple[str, ...], description: str) -> Callable[[Any], Any]:
    choice = click.Choice(values)
    return click.option(name, type=choice, default=values[0], show_default=True, help=description)


@lab.command()
@data_option
@click.option(
    "--machines",
    "count",
    type=click.IntRange(1, MACHINES_MAX),
    help="Number of machines that the lab is to have. Default: the existing machines, or one.",
)
@_choice("--driver", (REDFISH, IPMI), "Protocol of the controller.")
@_choice("--firmware", ("bios", "uefi"), "Boot mode.")
@_choice("--hardware", tuple(HARDWARE), "virtio devices, or a SATA disk and an e1000e card.")
@click.option(
    "--disk-gib", type=click.IntRange(1, 1024), default=2, show_default=True, help="Disk size."
)
@click.option(
    "--memory-mib", type=click.IntRange(512, 65536), default=768, show_default=True, help="Memory."
)
@click.option("--enroll", is_flag=True, help="Create the nodes instead of printing the commands.")
@click.pass_context
def start(
    context: click.Context, /, data: Path, *, count: int | None, enroll: bool, **model: Any
) -> None:
    """Create the lab, add machines to it, or resume it after a restart of the cloud.

    The hardware options apply to the new machines. The machines start powered off.
    """
    installation = Installation(data)
    site, namespace = _open(installation)
    _check_cloud(installation)
    with packaged.as_root():
        existing = site.machines()
    new_count = (count or len(existing) or 1) - len(existing)
    options = (key for key in model if context.get_parameter_source(key) != ParameterSource.DEFAULT)
    differs = any(getattr(old.model, key) != model[key] for key in options for old in existing)
    if new_count < 0 or (differs and not new_count):
        text = (
            f"the lab already has {len(existing)} machines, which cannot be changed: add one with "
            f"`--machines {len(existing) + 1}`, or run `ringstack baremetal lab stop` first"
        )
        raise Refused("LabExists", text)
    _report("[1/4] Installing the controller emulators")
    with packaged.as_root():
        install_tools(PACKAGES)
        require_tools(PACKAGES)
        emulators.install(_report)
    _report("[2/4] Building and publishing the deploy ramdisk")
    publish_ramdisk(installation, Console(stderr=True, highlight=False, markup=False))
    _report(f"[3/4] Creating the network {lab_resources.NETWORK}")
    host = installation.config().node
    network = _with_api(
        installation, lambda api: lab_resources.ensure_network(api, host, namespace)
    )
    _report("[4/4] Starting the controllers")
    with packaged.as_root():
        for _ in range(new_count):
            site.add(Model(**model))
        site.start(names.bridge(network["id"]))
        machines = site.machines()

    async def enroll_or_print(api: OpenStack) -> None:
        for machine in machines:
            if enroll:
                await lab_resources.enroll(api, machine, network["id"])
            if await lab_resources.find_node(api, machine):
                _report(f"{machine.name} is enrolled; its console log: {site.console_log(machine)}")
            else:
                _report(f"To enroll {machine.name}, run these commands or add --enroll:")
                click.echo(lab_resources.enroll_commands(machine, network["id"]))

    _with_api(installation, enroll_or_print)


async def _node_status(api: OpenStack, machine: Machine) -> Body:
    node = await lab_resources.find_node(api, machine)
    path = f"{lab_resources.NETWORKING}/ports?mac_address={machine.mac}"
    ports = (await api.call("GET", path))["ports"]
    addresses = (fixed_ip["ip_address"] for port in ports for fixed_ip in port["fixed_ips"])
    state = node["provision_state"] if node else "not enrolled"
    return {"state": state, "address": next(addresses, "")}


@lab.command()
@data_option
@json_option
def status(data: Path, *, as_json: bool) -> None:
    """Show the machines, their controllers, and their nodes' states and addresses."""
    installation = Installation(data)
    site, _ = _open(installation)
    with packaged.as_root():
        machines, powered_on = site.machines(), site.powered_on()
        rows = [
            {
                "name": machine.name,
                "uuid": machine.uuid,
                "mac": machine.mac,
                **msgspec.structs.asdict(machine.model),
                "power": "on" if machine.name in powered_on else "off",
                "controller": "running" if site.emulators.pid(machine.emulator) else "stopped",
                "disk": str(site.disk(machine)),
                "console_log": str(site.console_log(machine)),
                "state": "",
                "address": "",
            }
            for machine in machines
        ]

    async def add_nodes(api: OpenStack) -> None:
        for row, machine in zip(rows, machines, strict=True):
            row.update(await _node_status(api, machine))

    if rows and installation.supervisor_pid() is not None:
        _with_api(installation, add_nodes)
    if as_json:
        click.echo(json.dumps(rows, indent=2))
    elif not rows:
        click.echo("there is no lab: create one with `ringstack baremetal lab start`")
    else:
        table = [[key.upper() for key in COLUMNS], *([row[key] for key in COLUMNS] for row in rows)]
        widths = [max(map(len, column)) for column in zip(*table, strict=True)]
        for line in table:
            click.echo("  ".join(map(str.ljust, line, widths)).rstrip())
        if any(row["controller"] == "stopped" for row in rows):
            click.echo("to resume the lab, run `ringstack baremetal lab start`")


@lab.command()
@data_option
def stop(data: Path) -> None:
    """Delete the lab: its machines with their disks, their nodes and the network."""
    installation = Installation(data)
    site, _ = _open(installation)
    _check_cloud(installation)
    with packaged.as_root():
        machines = site.machines()
    _with_api(installation, lambda api: lab_resources.check_unused(api, machines))
    _with_api(installation, lambda api: lab_resources.delete_all(api, machines))
    with packaged.as_root():
        site.delete()
    click.echo("the lab is deleted" if machines else "there is no lab")
