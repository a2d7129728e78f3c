"""The `ringstack nat` command, which gives guests egress through this machine.

The module also provides the egress check for `up` and `doctor`.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Collection, Sequence
from pathlib import Path

import click
import msgspec

from core.installation import Installation
from ringstack.apid.operate.processes import processes
from ringstack.cli.api_client import Body, OpenStack
from ringstack.cli.cloud.apply_settings import save_edits
from ringstack.cli.options import data_option
from ringstack.settings.desired import DesiredSettings

AGENT = "network"
GUIDE_PATH = "docs/guides/networks.md"
FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
NAT_RULE = re.compile(r"\b(masquerade|snat)\b")


@click.group()
def nat() -> None:
    """Manage outbound NAT for guests through this machine's address."""


@nat.command()
@data_option
def on(data: Path) -> None:
    """Enable outbound NAT: IP forwarding, address translation and external DNS."""
    set_nat(Installation(data), enabled=True)
    click.echo(
        "NAT enabled: guests behind a router with an external gateway get outbound access "
        "within a few seconds"
    )


@nat.command()
@data_option
def off(data: Path) -> None:
    """Disable outbound NAT. IP forwarding stays enabled, because other software may need it."""
    set_nat(Installation(data), enabled=False)
    click.echo("NAT disabled: guests can reach only this machine")


def set_nat(installation: Installation, *, enabled: bool) -> None:
    """Save the NAT setting and restart the network agent so that it takes effect."""
    installation.config()  # Raises if there is no cloud in the data directory.
    desired = DesiredSettings(installation)
    desired.file.update({"network.nat": enabled or None})
    desired.file.check()
    try:
        save_edits(desired)
        config = installation.config()
        network = msgspec.structs.replace(config.network, nat=enabled)
        installation.write_config(msgspec.structs.replace(config, network=network))
        if installation.separate_agents():
            return  # The agent supervisor detects the change.
        for row in processes(installation):
            if row["name"] == AGENT and row["pid"]:
                # The restarted agent adopts the existing network state.
                os.kill(row["pid"], signal.SIGTERM)
    except PermissionError as error:
        raise click.ClickException(
            f"{error.strerror}: the cloud belongs to another user; try sudo"
        ) from None


async def egress_problem(installation: Installation, command: str) -> str:
    """Return advice if guests cannot reach external networks, or "" if none is needed.

    `command` is the command line for `nat on`.

    Raises:
        RingstackError: The APIs do not respond.
    """
    config = installation.config()
    if config.network.nat or config.identity:
        return ""  # In a cluster, guest traffic leaves through the node that runs the APIs.
    cloud = OpenStack(installation)
    await cloud.log_in()
    external_networks = await cloud.call("GET", "/network/v2.0/networks?router:external=true")
    subnets = await cloud.call("GET", "/network/v2.0/subnets")
    agents = await cloud.call("GET", "/network/v2.0/agents")
    return egress_advice(
        external_networks["networks"],
        [subnet["cidr"] for subnet in subnets["subnets"] if subnet["router:external"]],
        {
            physical
            for agent in agents["agents"]
            for physical in agent["configurations"].get("bridge_mappings", ())
        },
        rules=read_host_ruleset(),
        command=command,
    )


def read_host_ruleset() -> str:
    """Return the machine's nftables IPv4 rules, as far as this user can read them.

    Return "" if IP forwarding is off.
    """
    if FORWARDING.read_text().strip() == "0":
        return ""
    argv = ("nft", "list", "ruleset", "ip")
    try:
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout
    except FileNotFoundError:
        return ""


def egress_advice(
    external_networks: Sequence[Body],
    cidrs: Sequence[str],
    mapped_physnets: Collection[str],
    *,
    rules: str,
    command: str,
) -> str:
    """Return one line of advice about guest egress, or "" if egress is configured.

    Args:
        external_networks: The external networks.
        cidrs: The CIDRs of their subnets.
        mapped_physnets: The physical networks that are mapped to bridges.
        rules: The machine's nftables rules.
        command: The command line for `nat on`.
    """
    if not external_networks:
        return f"guests have no outbound access: there is no external network (see {GUIDE_PATH})"
    if any(
        network["provider:physical_network"] in mapped_physnets for network in external_networks
    ):
        return ""
    for line in filter(NAT_RULE.search, rules.splitlines()):
        if "saddr" not in line or any(cidr in line for cidr in cidrs):
            return ""  # The operator has configured NAT manually.
    return (
        f"guests can reach only this machine; run `{command}` to enable outbound access (see "
        f"{GUIDE_PATH})"
    )
