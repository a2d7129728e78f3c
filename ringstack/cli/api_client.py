"""Minimal client that CLI commands use to call the cloud's APIs as administrator.

It uses one token and raises errors with the services' own messages.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar
from urllib.parse import quote

from core.auth.identity import Identity
from core.auth.identity_address import locate_identity_service
from core.auth.keyring import Keyring
from core.auth.service_token import MACHINE_ID, ServiceIdentity, on_behalf
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.http.client import Client, Reply
from core.installation import Installation, local_url
from core.real import RealEnv
from core.rpc.service_client import ServiceLink

VERSIONS = {
    "compute": {"OpenStack-API-Version": "compute 2.79"},
    "volume": {"OpenStack-API-Version": "volume 3.60"},
    "baremetal": {"X-OpenStack-Ironic-API-Version": "1.89"},
}
POLL_INTERVAL_S = 0.05
TOKEN_LIFETIME_US = 3_600_000_000
ROLES = ("admin", "manager", "member", "reader", "ResellerAdmin")
T = TypeVar("T")
Body = dict[str, Any]


class OpenStack:
    """The CLI's administrator client for this cloud's OpenStack APIs. Call `log_in` first."""

    def __init__(self, installation: Installation) -> None:
        config = installation.config()
        self._secrets = installation.secrets()
        self._keys = installation.keys
        # Never send administrator tokens to another machine unencrypted.
        self._client: Client | ServiceLink = (
            Client(local_url(config, config.api_port))
            if locate_identity_service(installation, config).here
            else ServiceLink.to_api(RealEnv(), installation)
        )
        self.token = ""
        self._machine_token = ""
        self.project_id = ""
        self.administrator = Identity(user_id="")

    async def log_in(self) -> None:
        """Create an administrator token for the admin project from this machine's keys.

        No password is needed, because read access to the keys grants administrator rights.

        Raises:
            NotFound: The project has no administrator.
            Refused: The identity service rejected the request.
            Unavailable: The cloud has not started or is unreachable.
        """
        if not self._keys.exists():
            raise Unavailable("NoKeys", "this cloud has not started yet")
        keyring = Keyring(self._keys)
        keyring.load()
        service = ServiceIdentity(RealEnv(), keyring)
        self.project_id = self._secrets.account.removeprefix("AUTH_")
        self._machine_token = service.issue(on_behalf(self.project_id, MACHINE_ID, is_admin=True))
        self.administrator = await self._find_administrator()
        self.token = service.issue(self.administrator, TOKEN_LIFETIME_US)

    async def _find_administrator(self) -> Identity:
        """Return a user with the admin role on the cloud's initial project.

        If there are several, prefer the user with the original administrator's name.
        """
        path = f"/identity/v3/role_assignments?include_names&scope.project.id={self.project_id}"
        assignments = (await self.call("GET", path, as_machine=True))["role_assignments"]
        admins = [
            assignment
            for assignment in assignments
            if "user" in assignment and assignment["role"]["name"] == "admin"
        ]
        if not admins:
            text = f"no user has the admin role on project {self.project_id} any more"
            raise NotFound("NoAdministrator", text)
        original_name = self._secrets.user.rpartition(":")[2]
        chosen = min(
            admins,
            key=lambda assignment: (
                assignment["user"]["name"] != original_name,
                assignment["user"]["name"],
            ),
        )
        user, project = chosen["user"], chosen["scope"]["project"]
        return Identity(
            user_id=user["id"],
            user_name=user["name"],
            user_domain_id=user["domain"]["id"],
            project_id=project["id"],
            project_name=project["name"],
            project_domain_id=project["domain"]["id"],
            roles=ROLES,
        )

    async def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        as_machine: bool = False,
        microversion: str = "",
    ) -> Body:
        """Send a request and return the response body, or `{}` if it has none.

        The request is sent as the administrator. With `as_machine`, it is sent as `MACHINE_ID`, the
        identity of a local user who can read this machine's keys. `microversion` overrides the
        one in `VERSIONS`.

        Raises:
            NotFound: Status 404.
            Conflict: Status 409.
            Refused: Another client error.
            Unavailable: A server error or no response.
        """
        service = path.split("/")[1]
        headers = {
            "X-Auth-Token": self._machine_token if as_machine else self.token,
            "Accept": "application/json",
            **VERSIONS.get(service, {}),
        }
        if isinstance(body, bytes):
            headers["Content-Type"] = "application/octet-stream"
        if microversion:
            headers["OpenStack-API-Version"] = f"{service} {microversion}"
        return checked_body(await self._client.call(method, path, body, headers=headers))

    async def find_by_name(self, path: str, kind: str, name: str) -> Body | None:
        """Return the first item of a collection with this name, or None."""
        separator = "&" if "?" in path else "?"
        listing = await self.call("GET", f"{path}{separator}name={quote(name, safe='')}")
        rows: list[Body] = listing[kind]
        return next((row for row in rows if row["name"] == name), None)

    async def find_default(self, path: str, kind: str, name: str) -> Body | None:
        """Return the admin project's network or image with this name, or None.

        An administrator's lists include the resources of all projects, which can use any name.
        """
        owner = "owner" if kind == "images" else "project_id"
        return await self.find_by_name(f"{path}?{owner}={self.project_id}", kind, name)

    async def host_is_up(self, name: str) -> bool | None:
        """Return True if the compute host is up, else None, for use with `poll_until`.

        Raises:
            Conflict: An operator has forced the host down.
        """
        path = f"/compute/v2.1/os-services?binary=nova-compute&host={quote(name, safe='')}"
        services = (await self.call("GET", path))["services"]
        if any(service["forced_down"] for service in services):
            undo_command = f"openstack compute service set --up {name} nova-compute"
            raise Conflict(
                "DeclaredDown", f"this host was forced down; to undo that, run: {undo_command}"
            )
        return True if any(service["state"] == "up" for service in services) else None


def checked_body(reply: Reply) -> Body:
    """Return a successful reply's body, or raise an error with the service's message."""
    decoded = reply.json()
    body: Body = decoded if isinstance(decoded, dict) else {}
    if reply.status < 300:
        return body
    inner: Any = next(iter(body.values()), None)
    if isinstance(body.get("error_message"), str):  # The Bare Metal API nests JSON text.
        inner = json.loads(body["error_message"])
    source = inner if isinstance(inner, dict) else body
    # The telemetry API uses `description`, and the Load Balancer API uses `faultstring`.
    detail = source.get("message") or source.get("description") or source.get("faultstring")
    detail = detail.get("reason") if isinstance(detail, dict) else detail
    message = str(detail or f"the service returned HTTP {reply.status}")
    if reply.status == 404:
        raise NotFound("NotFound", message)
    if reply.status >= 500:
        raise Unavailable("Service", message)
    raise (Conflict if reply.status == 409 else Refused)("Service", message)


async def poll_until(poll: Callable[[], Awaitable[T | None]], what: str, timeout_s: float) -> T:
    """Call a polling function until it returns a value other than None, and return it.

    Raises:
        Unavailable: No value was returned within `timeout_s` seconds.
    """
    began = time.monotonic()
    while True:
        result = await poll()
        if result is not None:
            return result
        if time.monotonic() - began > timeout_s:
            raise Unavailable("TooSlow", f"{what} timed out after {timeout_s:.0f} s")
        await asyncio.sleep(POLL_INTERVAL_S)


async def ensure_access_key(
    cloud: OpenStack, stored_access_key: str, project_id: str = ""
) -> tuple[str, str]:
    """Return an S3 key pair of the administrator, preferring the stored key.

    A new pair is created if the administrator has none for the project, by default its own.
    """
    project_id = project_id or cloud.project_id
    path = f"/identity/v3/users/{cloud.administrator.user_id}/credentials/OS-EC2"
    listed = (await cloud.call("GET", path))["credentials"]
    project_keys = [credential for credential in listed if credential["tenant_id"] == project_id]
    if not project_keys:
        project_keys = [(await cloud.call("POST", path, {"tenant_id": project_id}))["credential"]]
    chosen = min(
        project_keys,
        key=lambda credential: (credential["access"] != stored_access_key, credential["access"]),
    )
    return chosen["access"], chosen["secret"]
