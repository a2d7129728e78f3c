"""The `ringstack console` command, which prints a single-use login link."""

from __future__ import annotations

import asyncio
from pathlib import Path

import click

from core.auth import renewal_key
from core.auth.keyring import Keyring
from core.auth.token import decrypt_identity
from core.installation import Installation
from core.real import RealEnv
from ringstack.cli.api_client import OpenStack
from ringstack.cli.options import credentials_option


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
        body = {"renewal_key": _create_renewal_key(installation, api.token)}
        return str((await api.call("POST", "/console/ticket", body))["url"])

    return asyncio.run(request_ticket())


def _create_renewal_key(installation: Installation, token: str) -> str:
    """Return a renewal key for a token. The token keys already allow issuing any token."""
    env, keyring = RealEnv(), Keyring(installation.keys)
    keyring.load()
    contents = renewal_key.for_login(env, decrypt_identity(keyring.keys, token))
    return renewal_key.encrypt(env, keyring, contents)
