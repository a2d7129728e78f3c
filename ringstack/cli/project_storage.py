"""The administrator's S3 client for one project of the local cloud."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import NamedTuple

from core.aws.caller import RESELLER_ROLE
from core.aws.s3_signature import Account
from core.errors import Conflict, NotFound
from core.installation import Installation, local_url
from core.real import RealEnv
from proxy.transfer.client import Endpoint, S3Client
from ringstack.cli.api_client import OpenStack, ensure_access_key

V3 = "/identity/v3"


class ProjectStorage(NamedTuple):
    """The clients for a project. `client` cannot reach another project's bucket of a given name."""

    cloud: OpenStack
    project_id: str
    client: S3Client


@contextlib.asynccontextmanager
async def project_storage(
    installation: Installation, project: str | None
) -> AsyncIterator[ProjectStorage]:
    """Connect to a project by name or ID, by default the administrator's, or raise Refused."""
    config = installation.config()
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with `ringstack up`")
    cloud = OpenStack(installation)
    await cloud.log_in()
    project_id = await _find_project(cloud, project) if project else cloud.project_id
    for name in ("admin", RESELLER_ROLE) if project_id != cloud.project_id else ():
        if role := await cloud.find_by_name(f"{V3}/roles", "roles", name):
            user_id = cloud.administrator.user_id
            await cloud.call(
                "PUT", f"{V3}/projects/{project_id}/users/{user_id}/roles/{role['id']}"
            )
    keys = await ensure_access_key(cloud, installation.secrets().access_key, project_id)
    endpoint = Endpoint(local_url(config, config.object_port), Account(*keys, config.region))
    client = S3Client(RealEnv(), endpoint, {"x-amz-expected-bucket-owner": project_id})
    async with contextlib.aclosing(client):
        yield ProjectStorage(cloud, project_id, client)


async def _find_project(cloud: OpenStack, name: str) -> str:
    rows = (await cloud.call("GET", f"{V3}/projects"))["projects"]
    matches = [row for row in rows if row["id"] == name] or [
        row for row in rows if row["name"] == name
    ]
    if len(matches) != 1:
        text = f"{len(matches)} projects have the name {name!r}: see `openstack project list`"
        raise NotFound("NoProject", text)
    return str(matches[0]["id"])
