"""Types that are one thing of another API: where it is, and which attribute of its body each property is."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import Conflict, NotFound, Refused
from core.sql.rows import Row
from stackd.db.stacks import CHECK
from stackd.resources.base import IN_PLACE, ResourceContext, ResourceType


def told(*names: str) -> dict[str, str]:
    """Attributes that are called as their service calls them."""
    return dict.fromkeys(names, "as its service shows it")


class ApiKind(ResourceType):
    """`path` is where they are made, `singular` the key of a body, `names` those of properties whose attribute is called otherwise.

    `busy` and `failed` are statuses of things that take time.
    """

    path: ClassVar[str]
    singular: ClassVar[str]
    names: ClassVar[Mapping[str, str]] = {}
    left_out: ClassVar[frozenset[str]] = frozenset()  # properties that are no attributes
    busy: ClassVar[frozenset[str]] = frozenset()
    failed: ClassVar[frozenset[str]] = frozenset()
    held: ClassVar[frozenset[str]] = frozenset()  # statuses in which it cannot be removed yet
    method: ClassVar[str] = "PUT"  # of a change
    version: ClassVar[str] = ""  # of its API, from which all that it is made of is heeded
    told_as: ClassVar[Mapping[str, str]] = {}  # attributes that Heat calls otherwise

    async def ask(self, task: ResourceContext, method: str, target: str, body: Any = None) -> Any:
        """One request of its service, with the rights that it needs. See `Task.ask`."""
        return await task.ask(method, target, body, version=self.version, as_admin=self.for_admins)

    async def specify(self, task: ResourceContext, path: str, specs: Mapping[str, Any]) -> None:
        """Make these the extra specs that are kept at a path, as texts, and no others."""
        held = (await self.ask(task, "GET", path))["extra_specs"]
        for name in held.keys() - specs.keys():
            await self.ask(task, "DELETE", f"{path}/{quote(name, safe='')}")
        if specs:
            body = {"extra_specs": {name: str(one) for name, one in specs.items()}}
            await self.ask(task, "POST", path, body)

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """The attributes for these properties."""
        del task
        return {
            self.names.get(name, name): value
            for name, value in properties.items()
            if value is not None and name not in self.left_out
        }

    async def create(self, task: ResourceContext) -> str:
        """Post it."""
        body = await self.body(task, task.properties)
        if "name" in self.properties:
            body.setdefault("name", task.own_name())
        made = await self.ask(task, "POST", self.path, {self.singular: body})
        return str(made[self.singular]["id"])

    async def adopt(self, task: ResourceContext) -> str:
        """If its service shows it to this stack's project."""
        await self.check(task)
        return task.id

    async def seen(self, task: ResourceContext) -> dict[str, Any]:
        """As its service shows it. Raises NotFound."""
        found: dict[str, Any] = (await self.ask(task, "GET", f"{self.path}/{task.id}"))[
            self.singular
        ]
        return found

    async def is_ready(self, task: ResourceContext) -> bool:
        """Not while its status says that something is being done with it."""
        if not self.busy:
            return True
        seen = await self.seen(task)
        if seen["status"] in self.failed:
            raise Refused("Failed", self.why(seen))
        return seen["status"] not in self.busy

    def why(self, seen: Mapping[str, Any]) -> str:
        """The service's own sentence on a failure."""
        fault = seen.get("fault") or {}
        return str(fault.get("message") or f"it is in status {seen['status']}")

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Texts, numbers and flags that its template has set and that can be set again."""
        seen, found = await self.seen(task), dict[str, Any]()
        for name, one in self.properties.items():
            now = seen.get(self.names.get(name, name))
            is_plain = one.change == IN_PLACE and isinstance(now, (str, int, bool))
            if is_plain and task.properties.get(name) is not None:
                found[name] = now
        return found

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Put what has changed."""
        if body := await self.body(task, changed):
            await self.ask(task, self.method, f"{self.path}/{task.id}", {self.singular: body})

    async def remove(self, task: ResourceContext) -> None:
        """Delete it. Raises Conflict while something is being done with it that must end first."""
        if self.held and (status := (await self.seen(task))["status"]) in self.held:
            raise Conflict("Busy", f"it is in status {status}")
        await self.ask(task, "DELETE", f"{self.path}/{task.id}")

    async def is_gone(self, task: ResourceContext) -> bool:
        """Its service does not find it any more."""
        try:
            await self.seen(task)
        except NotFound:
            return True
        return False

    async def act(self, task: ResourceContext, action: str) -> None:
        """It is well if its service shows it, and no failure of it."""
        if action == CHECK:
            await self.check(task)

    async def check(self, task: ResourceContext) -> None:
        """Raise Refused when it has gone or failed."""
        seen = await self.seen(task)
        if self.failed and seen["status"] in self.failed:
            raise Refused("Failed", self.why(seen))

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """By all their names."""
        names = {self.names.get(name, name) for name in changed}
        names |= {name for name, other in self.told_as.items() if other in names}
        shown = super().foretold(told.get("show", {}), after, names)
        return {**super().foretold(told, after, names), "show": shown}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """What its service shows; `show` is all of it."""
        seen = await self.seen(task)
        renamed = {name: seen.get(other) for name, other in self.told_as.items()}
        return {**seen, **renamed, "show": seen}
