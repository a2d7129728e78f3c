"""The `ringstack console` command, which prints a single-use login link."""

from __future__ import annotations

import asyncio
from pathlib import Path

import click

from cli.api_client import OpenStack
from cli.options import credentials_option
from core.installation import Installation


@click.command()
@credentials_option
def console(data: Path) -> None:
    """Print a single-use administrator login link for the web console, valid for ten minutes."""
    click.echo(link_to_console(Installation(data)))


def link_to_console(installation: Installation) -> str:
    """Return a single-use link that logs in to the console as administrator.

    Raises:
        Unavailable: The cloud is unreachable.
        Refused: The API rejected the request.
    """

    async def request_ticket() -> str:
        api = OpenStack(installation)
        await api.log_in()
        return str((await api.call("POST", "/console/ticket"))["url"])

    return asyncio.run(request_ticket())
