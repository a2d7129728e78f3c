"""`OS::Heat::*` types that need no other service: random strings, values, texts for guests, and a resource for tests."""

from __future__ import annotations

import string
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.sql import rows
from core.sql.rows import Row
from stackd.db import software_configs, software_deployments
from stackd.fault import TemplateFault
from stackd.resources.base import (
    IN_PLACE,
    NEEDED_TEXT,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
    not_built,
    texts,
)
from stackd.template import user_data
from stackd.template.functions import UNKNOWN, has_unknown
from stackd.template.hot import section
from stackd.template.parameters import TYPES, converted

CLASSES = {
    "lettersdigits": string.ascii_letters + string.digits,
    "letters": string.ascii_letters,
    "lowercase": string.ascii_lowercase,
    "uppercase": string.ascii_uppercase,
    "digits": string.digits,
    "hexdigits": string.digits + "ABCDEF",
    "octdigits": string.octdigits,
}
LENGTH_MAX = 512
WAIT_S_MAX = 3600.0
LEAST = Property("integer", least=1, most=LENGTH_MAX)
NAMED = {
    "name": NEEDED_TEXT,
    "description": Property(),
    "type": Property(allowed=("String", "Number", "CommaDelimitedList", "Json", "Boolean")),
}
INPUT = {**NAMED, "default": Property("any"), **not_built("replace_on_change")}
OUTPUT = {**NAMED, "error_output": Property("boolean")}
PART = {
    **texts("filename", "subtype"),
    "config": NEEDED_TEXT,
    "type": Property(allowed=("text", "multipart")),
}


class Nothing(ResourceType):
    """OS::Heat::None: it takes any property, tells nothing, and stands where something else was to be."""

    any_property = any_attribute = True


class RandomString(ResourceType):
    """OS::Heat::RandomString."""

    properties: ClassVar = {
        "length": Property("integer", default=32, least=1, most=LENGTH_MAX, change=REPLACE),
        "character_classes": Property(
            "list", parts={"class": Property(allowed=tuple(CLASSES)), "min": LEAST}, change=REPLACE
        ),
        "character_sequences": Property(
            "list", parts={"sequence": NEEDED_TEXT, "min": LEAST}, change=REPLACE
        ),
        "sequence": Property(allowed=tuple(CLASSES), change=REPLACE),
        "salt": Property(change=REPLACE),
    }
    attributes: ClassVar = {"value": "the text"}

    async def create(self, task: ResourceContext) -> str:
        """As many characters as it asks for, of each class at least so many."""
        given = task.properties
        size = given["length"]
        asked = [
            (CLASSES[one.get("class", "lettersdigits")], int(one.get("min", 1)))
            for one in given["character_classes"] or ()
        ]
        asked += [
            (one["sequence"], int(one.get("min", 1))) for one in given["character_sequences"] or ()
        ]
        asked = asked or [(CLASSES[given["sequence"] or "lettersdigits"], 1)]
        if sum(least for _, least in asked) > size:
            raise Refused("Refused", "length must not be smaller than all that is asked for")
        random = task.service.env
        chosen = [
            one
            for letters, least in asked
            for _ in range(least)
            for one in self._any(random, letters)
        ]
        every = "".join(letters for letters, _ in asked)
        chosen += [one for _ in range(size - len(chosen)) for one in self._any(random, every)]
        order = sorted(range(size), key=lambda _: random.random_bytes(8))
        task.data["value"] = "".join(chosen[at] for at in order)
        return task.own_name()

    def _any(self, env: Any, letters: str) -> str:
        return letters[int.from_bytes(env.random_bytes(8), "big") % len(letters)]

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """The text."""
        return {"value": task.data["value"]}

    def reference(self, row: Row) -> Any:
        """The text, too."""
        return row["data"]["value"]


class Value(ResourceType):
    """OS::Heat::Value."""

    properties: ClassVar = {
        "value": Property("any", required=True, change=IN_PLACE),
        "type": Property(allowed=TYPES, change=IN_PLACE),
    }
    attributes: ClassVar = {"value": "what it was given"}

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """A value of any type, or in the one that it names."""
        found = super().checked(given, place)
        if found["type"] and not has_unknown(found):
            found["value"] = converted(found, found["value"], f"{place}.value")
        return found

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """See the base."""
        del told, changed
        return {"value": after["value"]}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """What it was given."""
        return {"value": task.properties["value"]}


class SoftwareConfig(ResourceType):
    """OS::Heat::SoftwareConfig: a text that never changes."""

    properties: ClassVar = {
        "group": Property(default="Heat::Ungrouped", change=REPLACE),
        "config": Property(default="", change=REPLACE),
        "options": Property("map", default={}, change=REPLACE),
        "inputs": Property("list", default=[], parts=INPUT, change=REPLACE),
        "outputs": Property("list", default=[], parts=OUTPUT, change=REPLACE),
    }
    attributes: ClassVar = {"config": "the text"}
    structured: ClassVar[bool] = False
    group: ClassVar[str] = "Heat::Ungrouped"  # if its template names none

    def text(self, given: Mapping[str, Any]) -> str:
        """What guests get."""
        return str(given["config"])

    async def create(self, task: ResourceContext) -> str:
        """Write it down."""
        given = task.properties
        parts = {name: given.get(name) for name in ("inputs", "outputs", "options")}
        made = software_configs.new_row(task.service, task.stack["project_id"], task.own_name())
        made |= {name: one for name, one in parts.items() if one is not None}
        made |= {"config": self.text(given), "group": given.get("group") or self.group}
        made["structured"] = self.structured
        async with task.service.database.write() as db:
            await software_configs.insert(db, made)
        return str(made["id"])

    async def adopt(self, task: ResourceContext) -> str:
        """Write it down once more: the other one may be in use."""
        return await self.create(task)

    async def remove(self, task: ResourceContext) -> None:
        """Forget it."""
        async with task.service.database.write() as db:
            table, mine = software_configs.TABLE, task.stack["project_id"]
            if not await rows.delete(db, table, table.c.id == task.id, table.c.project_id == mine):
                raise NotFound("NotFound", "it has gone")

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """The text."""
        return {"config": self.text(task.properties)}


class StructuredConfig(SoftwareConfig):
    """OS::Heat::StructuredConfig: the same with an object or a list instead of a text."""

    structured = True
    properties: ClassVar = {
        **SoftwareConfig.properties,
        "config": Property("any", default={}, change=REPLACE),
    }

    def text(self, given: Mapping[str, Any]) -> str:
        """As it is kept."""
        return software_deployments.text_of(given["config"])

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """The object."""
        return {"config": task.properties["config"]}


class SoftwareComponent(SoftwareConfig):
    """OS::Heat::SoftwareComponent: a configuration for each thing that is done with a stack. The agent's hook chooses."""

    structured, group = True, software_deployments.COMPONENT
    properties: ClassVar = {
        "configs": Property(
            "list", required=True, description="actions, config, tool", change=REPLACE
        ),
        **{name: SoftwareConfig.properties[name] for name in ("inputs", "outputs", "options")},
    }
    attributes: ClassVar = {"configs": "all of them", "config": "the same in an object"}

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """One for each action at most, with its tool."""
        found = super().checked(given, place)
        if has_unknown(found["configs"]):
            return found
        usual = {"actions": ["CREATE", "UPDATE"], "config": ""}
        several = [usual | section(one, f"{place}.configs") for one in found["configs"]]
        actions = [action for one in several for action in one["actions"]]
        if not actions or len(actions) > len(set(actions)):
            raise TemplateFault("each action has one configuration", f"{place}.configs")
        for one in several:
            if one.keys() != {"actions", "config", "tool"}:
                raise TemplateFault("each has actions, config and tool", f"{place}.configs")
        return {**found, "configs": several}

    def text(self, given: Mapping[str, Any]) -> str:
        """As it is kept."""
        return software_deployments.text_of({"configs": given["configs"]})

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """All of them."""
        told = {"configs": task.properties["configs"]}
        return {**told, "config": told}


class CloudConfig(SoftwareConfig):
    """OS::Heat::CloudConfig: settings for cloud-init."""

    properties: ClassVar = {"cloud_config": Property("map", default={}, change=REPLACE)}

    def text(self, given: Mapping[str, Any]) -> str:
        """As cloud-init knows them."""
        return user_data.as_cloud_config(given["cloud_config"])


class MultipartMime(SoftwareConfig):
    """OS::Heat::MultipartMime: several texts for cloud-init in one."""

    properties: ClassVar = {
        "parts": Property("list", default=[], parts=PART, change=REPLACE),
        "group": Property(default="Heat::Ungrouped", change=REPLACE),
    }

    async def create(self, task: ResourceContext) -> str:
        """With the texts of the configurations that it names."""
        parts = []
        for part in task.properties["parts"]:
            config = str(part.get("config") or "")
            async with task.service.database.read() as db:
                found = (
                    await rows.by_id(db, software_configs.TABLE, config)
                    if len(config) == 36
                    else None
                )
            is_mine = found is not None and found["project_id"] == task.stack["project_id"]
            text = found["config"] if found is not None and is_mine else config
            kind, name = str(part.get("subtype") or ""), str(part.get("filename") or "")
            parts.append(user_data.Part(text, kind, name))
        task.data["text"] = user_data.joined(parts, task.row["id"].replace("-", ""))
        task.properties = {**task.properties, "config": task.data["text"]}
        return await super().create(task)

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """The whole."""
        return {"config": task.data["text"]}


class Waiting(ResourceType):
    """What takes its time for what is done with it."""

    only_waits = True

    def wait_s(self, task: ResourceContext, action: str) -> float:
        """How long: `action` is in capitals."""
        raise NotImplementedError

    def _until_us(self, task: ResourceContext, action: str) -> int:
        return task.service.now_us() + int(min(self.wait_s(task, action), WAIT_S_MAX) * 1e6)

    async def create(self, task: ResourceContext) -> str:
        """It is there after a while."""
        task.data["until_us"] = self._until_us(task, "CREATE")
        return task.own_name()

    async def is_ready(self, task: ResourceContext) -> bool:
        """After a while."""
        return bool(task.service.now_us() >= task.data["until_us"])

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """The same."""
        del changed
        task.data["until_us"] = self._until_us(task, "UPDATE")

    async def act(self, task: ResourceContext, action: str) -> None:
        """The same."""
        task.data["until_us"] = self._until_us(task, action)

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """After a while."""
        del action
        return bool(task.service.now_us() >= task.data["until_us"])

    async def remove(self, task: ResourceContext) -> None:
        """The same."""
        task.data.setdefault("gone_us", self._until_us(task, "DELETE"))

    async def is_gone(self, task: ResourceContext) -> bool:
        """After a while."""
        return bool(task.service.now_us() >= task.data["gone_us"])


class Delay(Waiting):
    """OS::Heat::Delay: what depends on it waits, each of many for another while."""

    properties: ClassVar = {
        "min_wait": Property("number", default=0, change=IN_PLACE, least=0, description="seconds"),
        "max_jitter": Property("number", default=0, least=0, change=IN_PLACE),
        "jitter_multiplier": Property("number", default=1, change=IN_PLACE, least=0),
        "actions": Property(
            "list",
            default=["CREATE"],
            change=IN_PLACE,
            allowed=("CREATE", "DELETE", "SUSPEND", "RESUME"),
        ),
    }

    def wait_s(self, task: ResourceContext, action: str) -> float:
        """By chance, between two bounds."""
        given = task.properties
        if action not in given["actions"]:
            return 0
        chance = int.from_bytes(task.service.env.random_bytes(4), "big") / 2**32
        return float(given["min_wait"] + given["max_jitter"] * given["jitter_multiplier"] * chance)


class TestResource(Waiting):
    """OS::Heat::TestResource: does what tests want of a resource."""

    any_attribute = True
    properties: ClassVar = {
        "value": Property(default="test_string", change=IN_PLACE),
        "fail": Property("boolean", default=False, change=IN_PLACE),
        "update_replace": Property("boolean", default=False, change=IN_PLACE),
        "update_replace_value": Property(change=IN_PLACE),
        "wait_secs": Property("number", default=0, change=IN_PLACE),
        "action_wait_secs": Property("map", default={}, change=IN_PLACE),
        "client_name": Property(default="", change=IN_PLACE),
        "entity_name": Property(default="", change=IN_PLACE),
        "constraint_prop_secs": Property("number", default=0, change=IN_PLACE),
        "attributes": Property("map", default={}, change=IN_PLACE),
        **not_built("attr_wait_secs"),
    }
    attributes: ClassVar = {"output": "its value"}

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """It is replaced when it says so."""
        found = super().change(before, after)
        if found and (after.get("update_replace") or "update_replace_value" in found):
            return dict.fromkeys(found, REPLACE)
        return found

    def wait_s(self, task: ResourceContext, action: str) -> float:
        """As long as it was told to."""
        given = task.properties
        return float(given["action_wait_secs"].get(action.lower(), given["wait_secs"]) or 0)

    async def is_ready(self, task: ResourceContext) -> bool:
        """Or fails, if it was told to."""
        if not await super().is_ready(task):
            return False
        if task.properties["fail"]:
            raise Refused("ValueError", f"Test Resource failed {task.row['name']}")
        return True

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """See the base."""
        del changed
        more = after["attributes"]
        if more is UNKNOWN:
            return dict.fromkeys(told, UNKNOWN)
        return {"output": after["value"], **more}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its value, and whatever it was told to tell."""
        return {"output": task.properties["value"], **task.properties["attributes"]}


KINDS: dict[str, ResourceType] = {
    "OS::Heat::Delay": Delay(),
    "OS::Heat::None": Nothing(),
    "OS::Heat::RandomString": RandomString(),
    "OS::Heat::Value": Value(),
    "OS::Heat::SoftwareComponent": SoftwareComponent(),
    "OS::Heat::SoftwareConfig": SoftwareConfig(),
    "OS::Heat::StructuredConfig": StructuredConfig(),
    "OS::Heat::CloudConfig": CloudConfig(),
    "OS::Heat::MultipartMime": MultipartMime(),
    "OS::Heat::TestResource": TestResource(),
}
