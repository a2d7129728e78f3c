"""The cloud's own APIs as its administrator uses them from a command: one token, plain calls, errors in the services' words."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar
from urllib.parse import quote

from core.api.client import Client, Reply
from core.auth.identity import Identity
from core.auth.identity_address import identity_place
from core.auth.keyring import Keyring
from core.auth.service_token import MACHINE_ID, ServiceIdentity, on_behalf
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.installation import Installation, near_url
from core.real import RealEnv
from core.rpc.service_client import ServiceLink

VERSIONS = {
    "compute": {"OpenStack-API-Version": "compute 2.79"},
    "volume": {"OpenStack-API-Version": "volume 3.60"},
}
LOOK_S = 0.05
LOG_IN_US = 3_600_000_000
ROLES = ("admin", "manager", "member", "reader", "ResellerAdmin")
T = TypeVar("T")
Body = dict[str, Any]


class OpenStack:
    """Calls below `/network/v2.0`, `/compute/v2.1` and the like. `log_in` first."""

    def __init__(self, installation: Installation) -> None:
        config = installation.config()
        self._secrets = installation.secrets()
        self._keys = installation.keys
        # what makes somebody an administrator never goes to another machine in clear
        self._client: Client | ServiceLink = (
            Client(near_url(config, config.api_port))
            if identity_place(installation, config).here
            else ServiceLink.to_api(RealEnv(), installation)
        )
        self.token = ""
        self._machine = ""
        self.project_id = ""
        self.administrator = Identity(user_id="")

    async def log_in(self) -> None:
        """As the administrator, in the administrator's project, whatever has become of that password: whoever may read the machine's keys may.

        Raises NotFound when nobody administers that project any more, Refused, Unavailable.
        """
        if not self._keys.exists():
            raise Unavailable("NoKeys", "this cloud has not started yet")
        keyring = Keyring(self._keys)
        keyring.load()
        service = ServiceIdentity(RealEnv(), keyring)
        self.project_id = self._secrets.account.removeprefix("AUTH_")
        self._machine = service.sealed(on_behalf(self.project_id, MACHINE_ID, is_admin=True))
        self.administrator = await self._find_administrator()
        self.token = service.sealed(self.administrator, LOG_IN_US)

    async def _find_administrator(self) -> Identity:
        """Whoever has the role on the project that the cloud began with; of several the one who had it first, if still called so."""
        path = f"/identity/v3/role_assignments?include_names&scope.project.id={self.project_id}"
        found = (await self.call("GET", path, as_machine=True))["role_assignments"]
        people = [one for one in found if "user" in one and one["role"]["name"] == "admin"]
        if not people:
            text = f"nobody has the role admin on the project {self.project_id} any more"
            raise NotFound("NoAdministrator", text)
        first = self._secrets.user.rpartition(":")[2]
        one = min(people, key=lambda one: (one["user"]["name"] != first, one["user"]["name"]))
        user, project = one["user"], one["scope"]["project"]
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
        self, method: str, path: str, body: Any = None, *, as_machine: bool = False
    ) -> Body:
        """The body of a success, `{}` when it has none. Raises NotFound, Conflict, Refused, Unavailable.

        `as_machine`: not as the administrator, but as `MACHINE_ID`.
        """
        service = path.split("/")[1]
        headers = {
            "X-Auth-Token": self._machine if as_machine else self.token,
            "Accept": "application/json",
            **VERSIONS.get(service, {}),
        }
        return answered(await self._client.call(method, path, body, headers=headers))

    async def named(self, path: str, kind: str, name: str) -> Body | None:
        """The first of a collection that has this name, or None."""
        joint = "&" if "?" in path else "?"
        found = await self.call("GET", f"{path}{joint}name={quote(name, safe='')}")
        rows: list[Body] = found[kind]
        return next((row for row in rows if row["name"] == name), None)

    async def host_is_up(self, name: str) -> bool | None:
        """True once this host takes servers, for `until`. Raises Conflict while somebody has declared it down."""
        path = f"/compute/v2.1/os-services?binary=nova-compute&host={quote(name, safe='')}"
        services = (await self.call("GET", path))["services"]
        if any(one["forced_down"] for one in services):
            again = f"openstack compute service set --up {name} nova-compute"
            raise Conflict("DeclaredDown", f"this host was declared down; to undo that: {again}")
        return True if any(one["state"] == "up" for one in services) else None


def answered(reply: Reply) -> Body:
    """The body of a success. Raises an error with the service's own words."""
    decoded = reply.json()
    body: Body = decoded if isinstance(decoded, dict) else {}
    if reply.status < 300:
        return body
    inner: Any = next(iter(body.values()), None)
    source = inner if isinstance(inner, dict) else body
    said = source.get("message") or source.get("description")  # telemetry's word for it
    said = said.get("reason") if isinstance(said, dict) else said
    message = str(said or f"the service answers {reply.status}")
    if reply.status == 404:
        raise NotFound("NotFound", message)
    if reply.status >= 500:
        raise Unavailable("Service", message)
    raise (Conflict if reply.status == 409 else Refused)("Service", message)


async def until(look: Callable[[], Awaitable[T | None]], what: str, timeout_s: float) -> T:
    """What `look` finds, once it finds something. Raises Unavailable when that takes too long."""
    began = time.monotonic()
    while True:
        found = await look()
        if found is not None:
            return found
        if time.monotonic() - began > timeout_s:
            raise Unavailable("TooSlow", f"{what} takes longer than {timeout_s:.0f} s")
        await asyncio.sleep(LOOK_S)
