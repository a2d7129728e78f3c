"""The administrator's current credentials.

The identity service is authoritative. `secrets.json` holds the initial credentials and the only
plaintext copy of the password, which cannot be recovered from its hash.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

import msgspec

from core.errors import Unavailable
from core.installation import Installation, Secrets
from ringstack.cli.api_client import OpenStack, ensure_access_key

VALID = "right"  # The identity service's result for a valid password.
REASONS = {"expired": "the password of {} has expired", "disabled": "the user {} is disabled"}


class Credentials(NamedTuple):
    """The administrator's current credentials and the state of the password.

    Attributes:
        secrets: The secrets with the current user, project and S3 key.
        token: An administrator token, or "" if the identity service is unreachable.
        problem: The reason that the password may not work, or "".
    """

    secrets: Secrets
    token: str = ""
    problem: str = ""


def credentials_of(installation: Installation) -> Credentials:
    """Fetch the administrator's credentials from the running cloud.

    If the cloud is down, return the credentials stored in the data directory. Raises the same
    errors as `OpenStack.log_in`.
    """
    if installation.supervisor_pid() is None:
        return Credentials(installation.secrets())
    return asyncio.run(_fetch_credentials(installation))


async def _fetch_credentials(installation: Installation) -> Credentials:
    secrets = installation.secrets()
    cloud = OpenStack(installation)
    try:
        await cloud.log_in()
    except Unavailable as error:
        return Credentials(secrets, "", f"could not verify these credentials: {error.message}")
    access, secret = await ensure_access_key(cloud, secrets.access_key)
    admin = cloud.administrator
    secrets = msgspec.structs.replace(
        secrets,
        user=f"{admin.project_name}:{admin.user_name}",
        access_key=access,
        secret_key=secret,
    )
    state = await check_password(cloud, secrets.key)
    return Credentials(
        secrets, cloud.token, _describe_problem(installation, admin.user_name, state)
    )


async def check_password(cloud: OpenStack, password: str) -> str:
    """Check a password for the administrator without logging in.

    Returns:
        The identity service's result: "right" (`VALID`), "wrong", "expired" if the password has
        expired, or "disabled" if the user is disabled.
    """
    path = f"/identity/v3/users/{cloud.administrator.user_id}/password/check"
    response = await cloud.call("POST", path, {"user": {"password": password}}, as_machine=True)
    return str(response["password"])


def _describe_problem(installation: Installation, name: str, state: str) -> str:
    if state == VALID:
        return ""
    # Imported here because it is slow to load and rarely needed.
    from ringstack.cli.cloud.up import command_line_for

    reset_hint = f"run `{command_line_for(installation)('password')}` to reset it"
    if state in REASONS:
        return f"{REASONS[state].format(name)}: {reset_hint}"
    store_hint = (
        f"run `{command_line_for(installation)('password --prompt')}` to store it on this machine"
    )
    return f"the password of {name} has been changed: {store_hint}, {reset_hint}"
