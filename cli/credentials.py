"""The administrator's credentials as they count now.

Their owner is the identity service. `secrets.json` has those that the cloud began with, and the only copy of the password: there is none
to be had from its hash.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

import msgspec

from cli.api_client import OpenStack
from core.errors import Unavailable
from core.installation import Installation, Secrets

RIGHT = "right"  # what the identity service says of a password that logs in
REASONS = {"expired": "the password of {} has expired", "disabled": "the user {} is disabled"}


class Credentials(NamedTuple):
    """`secrets` with the user, the project and the S3 key of now; `token` is the administrator's, "" while nobody can be asked.

    `trouble` says why the password does not count.
    """

    secrets: Secrets
    token: str = ""
    trouble: str = ""


def credentials_of(installation: Installation) -> Credentials:
    """What counts now; while the cloud does not run, what counted last. Raises as `OpenStack.log_in`."""
    if installation.supervisor_pid() is None:
        return Credentials(installation.secrets())
    return asyncio.run(_ask(installation))


async def _ask(installation: Installation) -> Credentials:
    secrets = installation.secrets()
    cloud = OpenStack(installation)
    try:
        await cloud.log_in()
    except Unavailable as error:
        return Credentials(secrets, "", f"nobody could say whether these count: {error.message}")
    access, secret = await _access_key(cloud, secrets.access_key)
    who = cloud.administrator
    secrets = msgspec.structs.replace(
        secrets,
        user=f"{who.project_name}:{who.user_name}",
        access_key=access,
        secret_key=secret,
    )
    state = await state_of_password(cloud, secrets.key)
    return Credentials(secrets, cloud.token, _trouble(installation, who.user_name, state))


async def _access_key(cloud: OpenStack, known: str) -> tuple[str, str]:
    """The key that is known, while it is there; else another one of the administrator, who gets one if there is none."""
    path = f"/identity/v3/users/{cloud.administrator.user_id}/credentials/OS-EC2"
    listed = (await cloud.call("GET", path))["credentials"]
    own = [one for one in listed if one["tenant_id"] == cloud.project_id]
    if not own:
        own = [(await cloud.call("POST", path, {"tenant_id": cloud.project_id}))["credential"]]
    one = min(own, key=lambda one: (one["access"] != known, one["access"]))
    return one["access"], one["secret"]


async def state_of_password(cloud: OpenStack, password: str) -> str:
    """`RIGHT`, "wrong" or one of `REASONS`: would it log the administrator in?"""
    path = f"/identity/v3/users/{cloud.administrator.user_id}/password/check"
    found = await cloud.call("POST", path, {"user": {"password": password}}, as_machine=True)
    return str(found["password"])


def _trouble(installation: Installation, name: str, state: str) -> str:
    if state == RIGHT:
        return ""
    from cli.cloud.up import command_line_for  # much to load, for a rare day

    new = f"`{command_line_for(installation)('password')}` makes a new one"
    if state in REASONS:
        return f"{REASONS[state].format(name)}: {new}"
    ask = f"`{command_line_for(installation)('password --ask')}` has this machine know it"
    return f"the password of {name} has been changed: {ask}, {new}"
