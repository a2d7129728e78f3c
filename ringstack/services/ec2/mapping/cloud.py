"""Access to one project's OpenStack resources, for the EC2 API and for stacks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Protocol

from authd.read_model import MemberRow
from core.service.base import BaseService

COMPUTE = "/compute/v2.1"
NETWORK = "/network/v2.0"
VOLUME = "/volume/v3"
IMAGE = "/image/v2"


class Requester(Protocol):
    """A client of the OpenStack APIs that has the caller's rights."""

    async def __call__(
        self, method: str, target: str, body: Any = None, *, version: str = ""
    ) -> Any:
        """Send a request and return its JSON body. `version` is like `compute 2.79`.

        Raises:
            NotFound, Conflict, Refused, Unavailable: The API returned an error.
        """
        ...


@dataclass(frozen=True)
class Cloud:
    """A project, as the caller sees it.

    The mapping raises `core.errors.Refused` and its subclasses, with EC2's error code as `code`.
    A function that changes several resources must run in a shared transaction.

    Attributes:
        service: The source of the database, the time and new IDs.
        may_pass_role: Returns True if the caller may give an IAM role to an instance.
    """

    request: Requester
    service: BaseService
    project_id: str
    user_id: str
    region: str
    may_pass_role: Callable[[MemberRow], Awaitable[bool]]

    async def get(self, target: str, key: str, *, version: str = "") -> Any:
        """Send a GET, and return the value of `key` in the response."""
        return (await self.request("GET", target, version=version))[key]

    async def create(self, target: str, key: str, fields: Any, *, version: str = "") -> Any:
        """POST `{key: fields}`, and return the new resource."""
        return (await self.request("POST", target, {key: fields}, version=version))[key]

    async def list(self, target: str, key: str, *, version: str = "") -> list[Any]:
        """Return all items of a collection, following its pages."""
        items: list[Any] = []
        marker = ""
        while True:
            page = await self.request("GET", target + marker, version=version)
            items += page[key]
            links = page.get(f"{key}_links", ())
            if not page[key] or not ("next" in page or any(a["rel"] == "next" for a in links)):
                return items
            marker = f"{'&' if '?' in target else '?'}marker={items[-1]['id']}"
