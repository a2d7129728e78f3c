"""The `ringstack ha` commands, which make the control plane highly available."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from core.errors import Refused, RingstackError
from core.installation import Installation
from core.rpc.mtls import Trust
from ringstack.cli.ha.keepalived import keepalived
from ringstack.cli.options import data_option, json_option

Command = TypeVar("Command", bound=Callable[..., Any])


def install_option(command: Command) -> Command:
    """Add `--install`."""
    text = "Install missing packages on the nodes that run as root."
    return click.option("--install", is_flag=True, help=text)(command)


@click.group()
def ha() -> None:
    """Keep the APIs running when any one node fails.

    See docs/operations/high-availability.md.
    """


ha.add_command(keepalived)


@ha.command("install")
@click.option("--proxy-only", is_flag=True, help="Install only HAProxy, for a non-controller node.")
def install_packages(*, proxy_only: bool) -> None:
    """Install PostgreSQL, Patroni, etcd and HAProxy on this machine.

    The system services of newly installed packages are masked, because the cloud runs its own.
    """
    from ringstack.noded.database_cluster import packages

    packages.install(click.echo, is_controller=not proxy_only)
    click.echo("All packages are installed.")


@ha.command()
@data_option
@click.option(
    "--controllers",
    default="",
    metavar="A,B,C",
    help="The three nodes that run the database. [default: this node and two in other zones]",
)
@install_option
def enable(data: Path, controllers: str, *, install: bool) -> None:
    """Make a cloud of three or more nodes highly available. Run this on the primary node.

    The data moves from SQLite to a replicated PostgreSQL database, unless the cloud already uses
    PostgreSQL. The APIs pause briefly, and guests and storage keep running. After an interruption,
    repeat the command.
    """
    from ringstack.ha.enable import Enabling
    from ringstack.ha.nodes import exclusive_command

    installation = _cluster_node(data)
    membership = Trust(installation.identity).membership()
    requested = [name.strip() for name in controllers.split(",") if name.strip()]
    enabling = Enabling(installation, requested)
    if membership.keeper != installation.config().node:
        if not membership.controllers:
            raise Refused("NotKeeper", f"run this command on the primary node, {membership.keeper}")
        click.echo(
            "High availability is already enabled; see `ringstack ha status`. To complete an "
            f"interrupted run, repeat this command on the primary node, {membership.keeper}."
        )
        return
    with exclusive_command(installation):
        asyncio.run(enabling.run(install=install))
    click.echo(f"High availability is enabled. Controllers: {', '.join(enabling.controllers)}.")
    _print_next_steps(installation)


def _print_next_steps(installation: Installation) -> None:
    from ring.store import RingStore
    from ringstack.apid.operate.ring_facts import node_loss_warnings
    from ringstack.cli.cloud.floating_ips import floating_ip_warnings

    try:
        warnings = asyncio.run(floating_ip_warnings(installation))
    except RingstackError as error:
        warnings = [f"the check failed ({error.message}): run `ringstack doctor`"]
    click.echo("Every node now serves the APIs. Next steps:")
    for warning in node_loss_warnings(RingStore(installation.ring).current()):
        click.echo(f"  - Warning: {warning}.")
    click.echo("  - Check the cluster with `ringstack ha status`.")
    click.echo("  - Give clients one address that survives a node: see `ringstack ha keepalived`.")
    click.echo("  - Create a backup with `ringstack backup create`.")
    for warning in warnings:
        click.echo(f"  - Floating IPs: {warning}.")


@ha.command()
@data_option
@json_option
def status(data: Path, *, as_json: bool) -> None:
    """Show the controller nodes, etcd and PostgreSQL. This works without the database.

    The exit status is 0 if healthy, 1 if degraded, 2 if unavailable and 3 if disabled.
    """
    from ringstack.cli.ha.status import EXIT_STATUS, format_status, query_status

    document = asyncio.run(query_status(Installation(data)))
    click.echo(json.dumps(document, indent=2) if as_json else format_status(document))
    sys.exit(EXIT_STATUS[document["verdict"]])


@ha.command()
@click.argument("old")
@click.argument("new")
@data_option
@install_option
def replace(old: str, new: str, data: Path, *, install: bool) -> None:
    """Make node NEW a controller instead of OLD. Run this on one of the other two controllers.

    OLD may be running or lost. If OLD and NEW are the same node, its etcd and PostgreSQL files are
    deleted and copied again. After an interruption, repeat the command.
    """
    from ringstack.ha.nodes import exclusive_command
    from ringstack.ha.replace import Replacement

    installation = _cluster_node(data)
    replacement = Replacement(installation, old, new)
    with exclusive_command(installation):
        asyncio.run(replacement.run(install=install))
    click.echo(f"The controllers are {', '.join(replacement.controllers)}.")
    if old != new and Trust(installation.identity).membership().member(old):
        click.echo(f"{old} is still a node; `ringstack node remove {old}` removes it.")


@ha.command()
@click.argument("node", required=False)
@data_option
def switchover(node: str | None, data: Path) -> None:
    """Move the PostgreSQL primary to NODE, or to any standby. Run this on a controller.

    The APIs return 503 for a few seconds.
    """
    from ringstack.ha.switchover import switch_over

    primary = asyncio.run(switch_over(_cluster_node(data), node or ""))
    click.echo(f"The PostgreSQL primary is on node {primary}.")


def _cluster_node(data: Path) -> Installation:
    installation = Installation(data)
    if installation.config().cluster_listen is None:
        raise Refused(
            "TooFewNodes",
            "high availability needs 3 nodes, but this cloud has 1: restart it with "
            "--cluster-listen, and add nodes with `ringstack node token` and `node join`",
        )
    return installation
