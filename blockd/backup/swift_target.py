"""Backup target in the Ringstack object store, using Swift and service tokens."""

from __future__ import annotations

from urllib.parse import quote

from core.auth.service_token import PROJECT_ID, ServiceIdentity
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.http.client import Client, Reply

ACCOUNT = f"/v1/AUTH_{PROJECT_ID}"
NAMES_MAX = 1000


def raise_for_status(reply: Reply, subject: str) -> Reply:
    """Return a successful reply, or raise the error that matches its HTTP status."""
    if reply.status < 300:
        return reply
    message = f"{subject}: status {reply.status}"
    if reply.status == 404:
        raise NotFound("NotFound", message)
    if reply.status == 409:
        raise Conflict("Conflict", message)
    if reply.status >= 500 or reply.status in {408, 429}:
        raise Unavailable("Neighbour", message)
    raise Refused("Neighbour", message)


class SwiftChunks:
    """Implementation of `blockd.contract.Chunks` in the service's Swift account."""

    def __init__(self, base: str, identity: ServiceIdentity) -> None:
        self._client = Client(base)
        self._identity = identity

    def _path(self, container: str, name: str = "") -> str:
        path = f"{ACCOUNT}/{quote(container, safe='')}"
        return f"{path}/{quote(name, safe='/')}" if name else path

    async def _call(self, method: str, path: str, body: bytes | None = None) -> Reply:
        headers = {"X-Auth-Token": self._identity.token()}
        return await self._client.call(method, path, body, headers=headers)

    async def put(self, container: str, name: str, data: bytes) -> None:
        """Store an object, creating its container if necessary."""
        reply = await self._call("PUT", self._path(container, name), data)
        if reply.status == 404:
            raise_for_status(await self._call("PUT", self._path(container)), "backup container")
            reply = await self._call("PUT", self._path(container, name), data)
        raise_for_status(reply, f"object {name}")

    async def get(self, container: str, name: str) -> bytes:
        """Return the contents of an object."""
        return raise_for_status(
            await self._call("GET", self._path(container, name)), f"object {name}"
        ).body

    async def names(self, container: str, prefix: str) -> list[str]:
        """Return up to `NAMES_MAX` object names that start with `prefix`.

        The list is empty if the container does not exist.
        """
        query = f"?format=json&limit={NAMES_MAX}&prefix={quote(prefix, safe='')}"
        reply = await self._call("GET", self._path(container) + query)
        if reply.status == 404:
            return []
        return [
            str(row["name"]) for row in raise_for_status(reply, f"container {container}").json()
        ]

    async def delete(self, container: str, name: str) -> None:
        """Delete an object if it exists."""
        reply = await self._call("DELETE", self._path(container, name))
        if reply.status != 404:
            raise_for_status(reply, f"object {name}")
