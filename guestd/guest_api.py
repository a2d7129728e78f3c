"""The interface through which services run their engines in managed guests."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from core.api.context import RequestContext
from core.json_types import JsonObject
from core.sql.database import Connection
from guestd.contract import Guest, GuestImage, GuestRequest, Ingress


class GuestAPI:
    """Managed guests for services in the same process.

    The methods change rows in the caller's transaction, which must be a
    `Database.shared_transaction` for every write. They raise the errors of `core.errors`.
    """

    async def context(self, db: Connection) -> RequestContext:
        """Return an administrator's context in the service project, whose quotas are unlimited.

        Use it with `ServerAPI` and `VolumeAPI`, for example to stop or resize a guest's server.
        """
        raise NotImplementedError

    async def request(
        self, db: Connection, method: str, target: str, body: Any = None, *, version: str = ""
    ) -> Any:
        """Send an in-process API request with the rights of `context`, and return its body."""
        raise NotImplementedError

    async def images(self, db: Connection, engine: str) -> list[GuestImage]:
        """Return the service project's images for an engine, newest first."""
        raise NotImplementedError

    async def create(self, db: Connection, request: GuestRequest) -> Guest:
        """Create a guest with its security group, port and server."""
        raise NotImplementedError

    async def get(self, db: Connection, guest_ids: Collection[str]) -> dict[str, Guest]:
        """Return guests by ID. A deleted guest is absent once all its resources are gone."""
        raise NotImplementedError

    async def set_desired(self, db: Connection, guest_id: str, desired: JsonObject) -> int:
        """Store the sealed desired state and return its generation, which changes only with it."""
        raise NotImplementedError

    async def set_ingress(self, db: Connection, guest_id: str, rules: Sequence[Ingress]) -> None:
        """Replace the ingress rules of the guest's security group."""
        raise NotImplementedError

    async def delete(self, db: Connection, guest_id: str) -> None:
        """Revoke the token and start deleting the server, port and group. This is idempotent."""
        raise NotImplementedError

    def on_report(self, wake: Callable[[str], None]) -> None:
        """Call `wake(guest_id)` after this process has stored a report that differs from the last.

        This only shortens delays. Other API processes also store reports, so poll as well.
        """
        raise NotImplementedError

    async def server_certificate(self, name: str, addresses: Sequence[str]) -> tuple[str, str]:
        """Return a new PEM key and TLS certificate, signed by the authority of `ca_certificate`."""
        raise NotImplementedError

    async def ca_certificate(self) -> str:
        """Return the PEM certificate with which clients verify `server_certificate`."""
        raise NotImplementedError
