"""The `ringstack password` command, which resets the administrator's password."""

from __future__ import annotations

import asyncio
from pathlib import Path

import click
import msgspec

from core.errors import Conflict
from core.installation import Installation
from ringstack.cli.api_client import OpenStack
from ringstack.cli.cloud.shared_settings import share_password
from ringstack.cli.credentials import VALID, check_password
from ringstack.cli.options import data_option
from ringstack.machine.init_data_dir import new_password


@click.command()
@data_option
@click.option(
    "--prompt",
    "--ask",
    "ask",
    is_flag=True,
    help="Prompt for the password: either the current password or a new one.",
)
def password(data: Path, *, ask: bool) -> None:
    """Reset the administrator password and store it for `ringstack env`."""
    installation = Installation(data)
    if installation.supervisor_pid() is None and installation.exists:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    stored_secrets = installation.secrets()
    chosen_password = (
        click.prompt("Password", hide_input=True, confirmation_prompt=True)
        if ask
        else new_password()
    )
    name = asyncio.run(set_password(installation, chosen_password))
    share_password(installation, chosen_password)
    installation.write_secrets(msgspec.structs.replace(stored_secrets, key=chosen_password))
    click.echo(f"`ringstack env` prints the password of {name}")


async def set_password(installation: Installation, chosen_password: str) -> str:
    """Set the administrator's password unless it is already valid, and return their user name.

    Raises:
        Refused: The identity service rejected the change.
        Unavailable: The identity service is unreachable.
    """
    cloud = OpenStack(installation)
    await cloud.log_in()
    admin = cloud.administrator
    if await check_password(cloud, chosen_password) != VALID:
        # The user chose this password, so no change is required at first use.
        options = {"ignore_change_password_upon_first_use": True}
        body = {"user": {"password": chosen_password, "enabled": True, "options": options}}
        await cloud.call("PATCH", f"/identity/v3/users/{admin.user_id}", body)
    return admin.user_name
