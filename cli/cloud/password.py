"""`ringstack password`: a new password for the administrator, whoever has forgotten or changed the old one."""

from __future__ import annotations

import asyncio
from pathlib import Path

import click
import msgspec

from cli.api_client import OpenStack
from cli.cloud.init_data_dir import new_password
from cli.credentials import RIGHT, state_of_password
from cli.options import data_option
from core.errors import Conflict
from core.installation import Installation


@click.command()
@data_option
@click.option("--ask", is_flag=True, help="Ask for it: the one that counts already, or a new one.")
def password(data: Path, *, ask: bool) -> None:
    """Give the cloud's administrator a new password, which `ringstack env` prints from now on."""
    installation = Installation(data)
    if installation.supervisor_pid() is None and installation.exists:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    known = installation.secrets()
    wanted = (
        click.prompt("Password", hide_input=True, confirmation_prompt=True)
        if ask
        else new_password()
    )
    name = asyncio.run(set_password(installation, wanted))
    installation.write(installation.config(), msgspec.structs.replace(known, key=wanted))
    click.echo(f"`ringstack env` prints the password of {name}")


async def set_password(installation: Installation, wanted: str) -> str:
    """Have the administrator log in with it; nothing changes if that is so already. Returns the name. Raises Refused, Unavailable."""
    cloud = OpenStack(installation)
    await cloud.log_in()
    who = cloud.administrator
    if await state_of_password(cloud, wanted) != RIGHT:
        # the one who chooses it is its user
        options = {"ignore_change_password_upon_first_use": True}
        body = {"user": {"password": wanted, "enabled": True, "options": options}}
        await cloud.call("PATCH", f"/identity/v3/users/{who.user_id}", body)
    return who.user_name
