"""The resources that a test cloud creates through its own APIs."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Sequence
from urllib.parse import quote

from msgspec.structs import replace

from core.errors import NotFound, Refused
from core.installation import Installation, Secrets
from ringstack.cli.api_client import Body, OpenStack, poll_until
from ringstack.cli.cloud import default_resources
from ringstack.cli.cloud.initial_resources import add_access_key
from ringstack.machine.init_data_dir import new_password
from ringstack.services.managed_guests.contract import ENGINE_PROPERTY, VERSION_PROPERTY
from ringstack.testing.daemons import HOST_COUNT, READY_TIMEOUT_S

IDENTITY = "/identity/v3"
PROJECT_TAG = "ringstack-test"
ENGINE_VERSIONS = {"postgresql": "17.6", "mariadb": "11.8.3", "spark": "4.3.0"}
IMAGE_DATA = b"This image belongs to a test cloud, and cannot boot.\n".ljust(4096, b"\0")


async def _log_in(installation: Installation) -> OpenStack:
    cloud = OpenStack(installation)
    await cloud.log_in()
    return cloud


async def seed(installation: Installation) -> None:
    """Create the default flavors and networks and placeholder images, and wait for the hosts."""
    cloud = await _log_in(installation)

    async def create_image(image: Body) -> None:
        formats = {"disk_format": "raw", "container_format": "bare"}
        created = await cloud.call("POST", "/image/v2/images", image | formats)
        await cloud.call("PUT", f"/image/v2/images/{created['id']}/file", IMAGE_DATA)

    async def has_hosts() -> bool | None:
        listing = await cloud.call("GET", "/compute/v2.1/os-hypervisors")
        return len(listing["hypervisors"]) == HOST_COUNT or None

    [service] = (await cloud.call("GET", f"{IDENTITY}/projects?name=service"))["projects"]
    private = {"owner": service["id"], "visibility": "private"}
    await asyncio.gather(
        default_resources.ensure_flavors(cloud),
        default_resources.ensure_networks(cloud, None),
        create_image({"name": default_resources.IMAGE, "visibility": "public"}),
        *(
            create_image(
                {"name": name, ENGINE_PROPERTY: name, VERSION_PROPERTY: version, **private}
            )
            for name, version in ENGINE_VERSIONS.items()
        ),
    )
    await poll_until(has_hosts, "the start of the simulated hosts", READY_TIMEOUT_S)


async def create_project(installation: Installation, roles: Sequence[str]) -> Secrets:
    """Create a project and a user with these roles, and return the user's credentials.

    Raises:
        Refused: A role does not exist.
    """
    cloud, name, password = (
        await _log_in(installation),
        f"test-{secrets.token_hex(6)}",
        new_password(),
    )
    known = {
        row["name"]: row["id"] for row in (await cloud.call("GET", f"{IDENTITY}/roles"))["roles"]
    }
    if not roles or not known.keys() >= set(roles):
        raise Refused("NoRole", f"choose one or more of these roles: {', '.join(sorted(known))}")

    async def create(kind: str, **fields: object) -> str:
        body = {kind: {"name": name, "domain_id": "default", **fields}}
        return str((await cloud.call("POST", f"{IDENTITY}/{kind}s", body))[kind]["id"])

    user_id, project_id = await asyncio.gather(
        create("user", password=password), create("project", tags=[PROJECT_TAG])
    )
    for role in roles:
        await cloud.call(
            "PUT", f"{IDENTITY}/projects/{project_id}/users/{user_id}/roles/{known[role]}"
        )
    path = f"{IDENTITY}/users/{user_id}/credentials/OS-EC2"
    key = (await cloud.call("POST", path, {"tenant_id": project_id}))["credential"]
    return Secrets(
        b"", b"", key["access"], key["secret"], f"{name}:{name}", password, f"AUTH_{project_id}"
    )


async def delete_project(installation: Installation, project_id: str) -> None:
    """Delete a project of `create_project` with its user, or raise Refused for another project."""
    cloud, path = await _log_in(installation), f"{IDENTITY}/projects/{quote(project_id, safe='')}"
    with contextlib.suppress(NotFound):  # A reset has already removed the project.
        project = (await cloud.call("GET", path))["project"]
        if PROJECT_TAG not in project["tags"]:
            raise Refused("NotTestProject", "the control API did not create this project")
        await cloud.call("DELETE", path)
        if user := await cloud.find_by_name(f"{IDENTITY}/users", "users", project["name"]):
            await cloud.call("DELETE", f"{IDENTITY}/users/{user['id']}")


async def restore_credentials(installation: Installation, own: Secrets) -> None:
    """Give the initial users of a state from another cloud the credentials of this cloud."""
    saved, cloud = installation.secrets(), await _log_in(installation)
    admin_id = cloud.administrator.user_id
    if (saved.access_key, saved.secret_key) != (own.access_key, own.secret_key):
        with contextlib.suppress(NotFound):
            await cloud.call(
                "DELETE", f"{IDENTITY}/users/{admin_id}/credentials/OS-EC2/{saved.access_key}"
            )
        await add_access_key(cloud, admin_id, own.access_key, own.secret_key)
    # The administrator comes last, because a new password revokes the token of these requests.
    for name, old, new in (
        ("demo", saved.demo_key, own.demo_key),
        (cloud.administrator.user_name, saved.key, own.key),
    ):
        path = f"{IDENTITY}/users?domain_id=default"
        if old != new and (user := await cloud.find_by_name(path, "users", name)):
            await cloud.call("PATCH", f"{IDENTITY}/users/{user['id']}", {"user": {"password": new}})
    installation.write_secrets(
        replace(
            own, cluster_key=saved.cluster_key, token_key=saved.token_key, account=saved.account
        )
    )
