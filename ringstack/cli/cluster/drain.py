"""The commands `ringstack node drain` and `undrain`, which prepare a host for maintenance."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import click
import msgspec

from core.errors import Refused
from core.installation import Installation
from ringstack.cli.api_client import OpenStack
from ringstack.cli.cluster.host_drain import Drain, DrainOptions, Outcome, find_host, undrain_host
from ringstack.cli.options import data_option, json_option

STORAGE_NOTICE = (
    "Stored data does not move: the node's devices stay in the ring, and the other replicas serve "
    "requests while the node is down."
)


async def _log_in(data: Path) -> OpenStack:
    installation = Installation(data)
    if "compute-api" in installation.config().without:
        raise Refused("NoCompute", "this cloud has no compute service, so no host needs draining")
    api = OpenStack(installation)
    await api.log_in()
    return api


@click.command()
@click.argument("name")
@data_option
@json_option
@click.option(
    "--reason",
    default="Drained for maintenance",
    show_default=True,
    help="The reason that `openstack compute service list --long` shows.",
)
@click.option(
    "--allow-restart",
    is_flag=True,
    help="If a live migration fails, shut the running server down and start it on another host.",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1),
    default=1800,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for each server.",
)
@click.option("--dry-run", is_flag=True, help="List the planned moves, and change nothing.")
def drain(
    name: str,
    data: Path,
    *,
    as_json: bool,
    reason: str,
    allow_restart: bool,
    timeout_s: int,
    dry_run: bool,
) -> None:
    """Move all servers, routers and DHCP off node NAME.

    The host is disabled first. Running and paused servers are migrated live, and stopped servers
    stay stopped. Stored data does not move. The exit status is 1 if anything remains on the host.
    The command can be repeated.
    """
    options = DrainOptions(reason, allow_restart, timeout_s, dry_run)

    async def run() -> list[Outcome]:
        api = await _log_in(data)
        host = await find_host(api, name)
        return await Drain(api, host, options, lambda text: click.echo(text, err=as_json)).run()

    outcomes = asyncio.run(run())
    remaining = [outcome for outcome in outcomes if outcome.problem]
    if as_json:
        report = {"node": name, "dry_run": dry_run, "drained": not (remaining or dry_run)}
        click.echo(json.dumps(report | {"resources": msgspec.to_builtins(outcomes)}, indent=2))
    elif remaining:
        click.echo(f"These resources {'would remain' if dry_run else 'remain'} on {name}:")
        for outcome in remaining:
            click.echo(f"  {outcome.label}: {outcome.problem}")
    elif not dry_run:
        click.echo(f"Node {name} is drained. After the maintenance: ringstack node undrain {name}")
    if not as_json:
        click.echo(STORAGE_NOTICE + "\nThis was a dry run: nothing was changed." * dry_run)
    if remaining:
        raise click.exceptions.Exit(1)


@click.command()
@click.argument("name")
@data_option
@json_option
def undrain(name: str, data: Path, *, as_json: bool) -> None:
    """Let node NAME accept servers and routers again.

    Servers and routers that were moved stay on their new hosts.
    """

    async def run() -> None:
        api = await _log_in(data)
        await undrain_host(api, await find_host(api, name))

    asyncio.run(run())
    if as_json:
        click.echo(json.dumps({"node": name, "drained": False}))
    else:
        click.echo(f"Node {name} accepts servers and routers again.")
