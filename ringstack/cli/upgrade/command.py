"""The `ringstack upgrade` commands. The upgrade itself is part of `ringstack up`."""

from __future__ import annotations

from pathlib import Path

import click
import msgspec

from core.installation import Installation
from ringstack.cli.options import data_option, json_option


@click.group()
def upgrade() -> None:
    """Show the progress of an upgrade, or prepare a rollback.

    To upgrade, install the new release and restart the nodes one at a time.
    """


@upgrade.command()
@data_option
@json_option
def status(data: Path, *, as_json: bool) -> None:
    """Show each node's release and formats, and whether the next node can be stopped."""
    from ringstack.cli.upgrade.status import format_report, gather_report

    report = gather_report(Installation(data))
    if as_json:
        click.echo(msgspec.json.format(msgspec.json.encode(report), indent=2))
    else:
        click.echo("\n".join(format_report(report)))


@upgrade.command()
@data_option
def rollback(data: Path) -> None:
    """Convert the files of a stopped node, so that the previous release can start it.

    Objects, keys and the database are unchanged, so nothing that was stored since the upgrade is
    lost. The command refuses if the node already requires a newer shared format.
    """
    from ringstack.upgrade.rollback import roll_back

    for line in roll_back(Installation(data)):
        click.echo(line)
    click.echo("Install the previous release, and start the node with `ringstack up`.")
