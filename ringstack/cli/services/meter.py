"""The `ringstack meter` commands, which show and verify the cloud's metering."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import click
import msgspec

from computed.agent.outbox import OUTBOX_DIR, last_acknowledged
from computed.agent.paths import DIRECTORY
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.settings.smtp import SmtpSettings
from core.timestamps import format_with_offset
from ringstack.cli.cluster.rebalance import query_cluster
from ringstack.cli.options import data_option
from ringstack.services.telemetry import mailer
from ringstack.services.telemetry.collection.chain import Chain, Finding
from ringstack.services.telemetry.metrics.times import parse_timestamp
from ringstack.services.telemetry.settings import FILE, dump_settings, load
from ringstack.services.telemetry.store.batches import RingBatches
from ringstack.settings.desired import DesiredSettings
from store.cluster import Cluster
from store.cluster_store import ClusterStore

SHOWN_MAX = 50  # Findings shown per node.


@click.group()
def meter() -> None:
    """Show the metering configuration, verify signed samples, and test alarm e-mail."""


@meter.command()
@data_option
def config(data: Path) -> None:
    """Show the effective metering configuration, in the format of DATA/policy/metering.yaml."""
    path = Installation(data).policy / FILE
    settings = load(path)
    click.echo(f"# {path}" if path.exists() else f"# the defaults: there is no {path}")
    click.echo(dump_settings(settings), nl=False)


@meter.command("test-email")
@click.argument("address")
@data_option
def send_test_email(address: str, data: Path) -> None:
    """Send a test message through the mail server in the [smtp] settings.

    The command uses the settings for the next start, so you can test them before a restart.
    """
    desired = DesiredSettings(Installation(data))
    settings, now_us = _smtp_settings(desired), RealEnv().wall_us()
    text = "This test message shows that alarms can notify this address."
    mail = mailer.Mail(address, "[Ringstack] Test message", text, f"test-{now_us}", now_us)
    try:
        mailer.check_recipient(settings, address)
        asyncio.run(mailer.send(settings, mail))
    except (Refused, Unavailable) as error:
        details = ": ".join((error.message, *getattr(error, "__notes__", ())))
        raise Refused(error.code, f"cannot send a message to {address}: {details}") from None
    click.echo(f"{settings.host} has accepted a test message for {address}.")
    if desired.applied is None or desired.applied.smtp != settings:
        click.echo("Alarms use these settings after `ringstack down` and `ringstack up`.")


def _smtp_settings(desired: DesiredSettings) -> SmtpSettings:
    """Return the desired settings, with those that the last start took from its environment."""
    desired.file.check()
    keys = {name: f"smtp.{name}" for name in SmtpSettings.__struct_fields__}
    values = {name: desired.value(key) for name, key in keys.items()}
    if (applied := desired.applied) is not None:
        inherited = set(applied.from_environment) - desired.environment.keys()
        values |= {name: getattr(applied.smtp, name) for name in keys if keys[name] in inherited}
    try:
        return msgspec.convert(values, SmtpSettings)
    except msgspec.ValidationError as error:
        raise Refused("BadSettings", f"invalid [smtp] settings: {error}") from None


@meter.command()
@data_option
@click.option("--node", help="Node name. [default: all]")
@click.option(
    "--since",
    metavar="TIME",
    help="A timestamp, or an offset such as `-7 days`. [default: all retained samples]",
)
def verify(data: Path, *, node: str | None, since: str | None) -> None:
    """Verify that each node's samples are complete, in order and match their signatures."""
    installation = Installation(data)
    try:
        since_us = (
            0 if since is None else parse_timestamp(since, RealEnv().wall_us() * 1000) // 1000
        )
    except ValueError:
        raise Refused(
            "BadTime", f"{since!r} is not a valid time: use a value such as 2026-12-01"
        ) from None
    # Read this first, so that batches sent during the check are not reported as missing.
    last_acked = last_acknowledged(installation.data / DIRECTORY / OUTBOX_DIR)
    results = query_cluster(installation, lambda cluster: _verify_batches(cluster, node, since_us))
    if results is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    if not results and node is not None:
        raise NotFound("NoBatches", f"there are no samples from node {node}")
    if not results:
        click.echo("No signed samples yet: no host has metered a server.")
    local_node = installation.config().node
    is_good = True
    for host, (chain, chain_findings) in results.items():
        end_findings = (
            chain.end(last_acked) if host == local_node and last_acked is not None else ()
        )
        findings = [*chain_findings, *end_findings]
        is_good = is_good and not findings
        _print_host_result(host, chain, findings)
    sys.exit(not is_good)


async def _verify_batches(
    cluster: Cluster, node: str | None, since_us: int
) -> dict[str, tuple[Chain, list[Finding]]]:
    """Verify the signed meter batches of `node`, or of all hosts if it is None.

    Return each host's hash chain of batches and the problems found in it, keyed by host name.
    """
    batches = RingBatches(cluster.env, ClusterStore(cluster))
    results = {}
    for host in await batches.hosts():
        if node in {None, host}:
            chain, findings = Chain(host), list[Finding]()
            async for label, raw in batches.read(host, since_us):
                findings += chain.add(*label, raw)
            results[host] = chain, findings
    return results


def _print_host_result(host: str, chain: Chain, findings: list[Finding]) -> None:
    until = "" if chain.last is None else f" until {format_with_offset(chain.last.taken_us)}"
    state = f"{len(findings)} problems" if findings else "complete"
    click.echo(f"{host}: {chain.count} batches{until}, {state}; key {chain.key.hex() or 'unknown'}")
    for finding in findings[:SHOWN_MAX]:
        click.echo(f"  {finding}")
    if len(findings) > SHOWN_MAX:
        click.echo(f"  and {len(findings) - SHOWN_MAX} more")
