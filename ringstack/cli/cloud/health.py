"""The `ringstack health` command, which container engines run as a health check."""

from __future__ import annotations

import asyncio
from pathlib import Path

import click

from core.errors import Unavailable
from core.http.client import Client
from core.installation import Installation, local_url
from ringstack.cli.options import credentials_option

TIMEOUT_S = 4.0


@click.command()
@credentials_option
def health(data: Path) -> None:
    """Exit with status 0 if this node serves its clients."""
    config = Installation(data).config()
    for port in (config.object_port,) if config.identity else (config.object_port, config.api_port):
        client = Client(local_url(config, port))
        reply = asyncio.run(client.call("GET", "/healthcheck", timeout_s=TIMEOUT_S))
        if reply.status != 200:
            raise Unavailable("Unhealthy", f"port {port}: {reply.body.decode(errors='replace')}")
    click.echo("healthy")
