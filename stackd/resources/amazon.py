"""What Amazon's types of resources have in common: most are one of our own types by other names.

Reference: AWS CloudFormation User Guide, "AWS resource and property types reference". A property that is not named here is refused, and so is a
part of one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from core.sql import rows
from core.sql.rows import Row
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources.base import IN_PLACE, Property, ResourceContext, ResourceType
from stackd.template.functions import UNKNOWN, has_unknown
from stackd.template.hot import nearest

TAGS = Property("list", default=[], change=IN_PLACE)


def tags_of(given: Mapping[str, Any]) -> dict[str, str]:
    """Tags as a map."""
    held = given.get("Tags")
    found = {}
    for one in held if isinstance(held, list) else ():
        if isinstance(one, dict):
            parts(one, ("Key", "Value", "PropagateAtLaunch"), "Tags")
            found[str(one.get("Key"))] = one.get("Value", "")
    return found


def named(given: Mapping[str, Any]) -> dict[str, Any]:
    """The name that a tag gives, and all tags as texts."""
    tags = tags_of(given)
    found: dict[str, Any] = {"tags": [f"{name}={value}" for name, value in tags.items()]}
    return found | ({"name": tags["Name"]} if tags.get("Name") else {})


def parts(one: Any, known: Iterable[str], place: str) -> Mapping[str, Any]:
    """A map that has nothing but these keys. Raises TemplateFault."""
    if one is UNKNOWN:
        return {}
    if not isinstance(one, dict):
        raise TemplateFault("it must be a map", place)
    for name in one:
        if name not in known:
            text = f"{name} is not built{nearest(str(name), tuple(known))}"
            raise TemplateFault(text, place, kind="NotSupported")
    return one


async def made(task: ResourceContext, physical_id: str, kind: str) -> Row:
    """The resource of a stack of this project that something stands for. Raises NotFound."""
    async with task.service.database.read() as db:
        for row in await rows.filter_in(
            db, stacks.RESOURCES, "physical_id", [physical_id], "created_us"
        ):
            home = await rows.by_id(db, stacks.TABLE, row["stack_id"])
            mine = home is not None and home["project_id"] == task.stack["project_id"]
            if row["kind"] == kind and mine:
                return row
    raise NotFound("NotFound", f"there is no {kind} {physical_id[:80]}")


class Translated(ResourceType):
    """One of our own types (`native`) with Amazon's properties."""

    native: ClassVar[ResourceType]

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """The native type's properties for these. Pure. Raises TemplateFault."""
        raise NotImplementedError

    def _native(self, given: Mapping[str, Any]) -> dict[str, Any]:
        return self.native.checked(self.translated(given), "Properties")

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """As far as they are known, right for the native type as well."""
        found = super().checked(given, place)
        if not has_unknown(found):
            self._native(found)
        return found

    def can_be_copied(self, properties: Mapping[str, Any]) -> bool:
        """See `Kind`."""
        return self.native.can_be_copied(properties)

    def inside(self, task: ResourceContext) -> ResourceContext:
        """The native type's view of a resource; what it keeps is kept."""
        found = ResourceContext(task.service, task.stack, task.row, self._native(task.properties))
        found.data = task.data
        return found

    async def create(self, task: ResourceContext) -> str:
        """See `Kind`."""
        return await self.native.create(self.inside(task))

    async def adopt(self, task: ResourceContext) -> str:
        """See `Kind`."""
        return await self.native.adopt(self.inside(task))

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Whether it is there: the native type's properties have other names."""
        await self.native.live(self.inside(task))
        return {}

    async def is_ready(self, task: ResourceContext) -> bool:
        """See `Kind`."""
        return await self.native.is_ready(self.inside(task))

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """See `Kind`."""
        del changed
        after = self.inside(task)
        how = self.native.change(self._native(task.row["properties"]), after.properties)
        await self.native.update(after, {name: after.properties.get(name) for name in how})

    async def gives_room(self, task: ResourceContext) -> bool:
        """See `Kind`."""
        return await self.native.gives_room(self.inside(task))

    async def remove(self, task: ResourceContext) -> None:
        """See `Kind`."""
        await self.native.remove(self.inside(task))

    async def is_gone(self, task: ResourceContext) -> bool:
        """See `Kind`."""
        return await self.native.is_gone(self.inside(task))

    async def act(self, task: ResourceContext, action: str) -> None:
        """See `Kind`."""
        await self.native.act(self.inside(task), action)

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """See `Kind`."""
        return await self.native.has_acted(self.inside(task), action)

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Amazon's attributes, of what the native type tells."""
        return self.told(task, await self.native.tell(self.inside(task)))

    def told(self, task: ResourceContext, seen: Mapping[str, Any]) -> dict[str, Any]:
        """The attributes by Amazon's names. Pure."""
        del task, seen
        return {}
