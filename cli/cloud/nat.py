"""`ringstack nat`: let guests out to the world by this machine's address; and whether they have a way out, for `up` and `doctor`."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Collection, Sequence
from pathlib import Path

import click
import msgspec

from apid.operate.processes import processes
from cli.api_client import Body, OpenStack
from cli.options import data_option
from core.installation import Installation
from networkd.agent import settings

AGENT = "network"
PAGE = "docs/guides/networks.md"
FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
TRANSLATES = re.compile(r"\b(masquerade|snat)\b")


@click.group()
def nat() -> None:
    """Guests' way to the world, by this machine's address."""


@nat.command()
@data_option
def on(data: Path) -> None:
    """Let guests out: forwarding, translation, and the world's names."""
    switch(Installation(data), wanted=True)
    click.echo("guests behind a router with a gateway reach the world within a few seconds")


@nat.command()
@data_option
def off(data: Path) -> None:
    """Let them out no more. What others may need, forwarding as such, stays on."""
    switch(Installation(data), wanted=False)
    click.echo("guests reach this machine and no further")


def switch(installation: Installation, *, wanted: bool) -> None:
    """Write it down, and have the network agent read it."""
    installation.config()  # a cloud is there
    known = settings.load(installation.data)
    try:
        settings.save(installation.data, msgspec.structs.replace(known, nat=wanted))
        for row in processes(installation):
            if row["name"] == AGENT and row["pid"]:
                os.kill(row["pid"], signal.SIGTERM)  # the next one finds everything as it is
    except PermissionError as error:
        raise click.ClickException(
            f"{error.strerror}: the cloud is somebody else's; sudo?"
        ) from None


async def egress_problem(installation: Installation, command: str) -> str:
    """What guests lack to reach the world, and what helps; empty when nothing is missing that can be seen. `command`: of `nat on`.

    Raises RingstackError when the APIs do not answer.
    """
    if settings.load(installation.data).nat or installation.config().identity:
        return ""  # of several nodes guests leave by the one that has the APIs
    cloud = OpenStack(installation)
    await cloud.log_in()
    outside = await cloud.call("GET", "/network/v2.0/networks?router:external=true")
    subnets = await cloud.call("GET", "/network/v2.0/subnets")
    agents = await cloud.call("GET", "/network/v2.0/agents")
    return advice(
        outside["networks"],
        [one["cidr"] for one in subnets["subnets"] if one["router:external"]],
        {
            physical
            for one in agents["agents"]
            for physical in one["configurations"].get("bridge_mappings", ())
        },
        rules=own_rules(),
        command=command,
    )


def own_rules() -> str:
    """The rules of the machine, as far as this user may see them; none where it forwards nothing."""
    if FORWARDING.read_text().strip() == "0":
        return ""
    run = ("nft", "list", "ruleset", "ip")
    try:
        return subprocess.run(run, capture_output=True, text=True, check=False).stdout
    except FileNotFoundError:
        return ""


def advice(
    outside: Sequence[Body],
    cidrs: Sequence[str],
    carried: Collection[str],
    *,
    rules: str,
    command: str,
) -> str:
    """One line about external networks, their addresses, physical networks that bridges carry, and the machine's rules. Pure."""
    if not outside:
        return f"guests have no way out: there is no external network (see {PAGE})"
    if any(one["provider:physical_network"] in carried for one in outside):
        return ""
    for line in filter(TRANSLATES.search, rules.splitlines()):
        if "saddr" not in line or any(cidr in line for cidr in cidrs):
            return ""  # somebody has seen to it by hand
    return f"guests reach this machine and no further; `{command}` lets them out (see {PAGE})"
