"""`OS::Heat::*` types that need no other service.

They cover random strings, values, software configs, delays and a test resource.
"""

from __future__ import annotations

import string
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.orchestration.db import software_configs, software_deployments
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
    coerce_property,
    not_implemented,
    optional_strings,
)
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template import user_data
from ringstack.services.orchestration.template.hot import section
from ringstack.services.orchestration.template.parameters import TYPES, convert_value
from ringstack.services.orchestration.template.resolver import UNKNOWN, has_unknown
from ringstack.services.orchestration.template.value_checks import check_scalar_list

CHARACTER_CLASSES = {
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
MINIMUM_COUNT = Property("integer", minimum=1, maximum=LENGTH_MAX)
IO_COMMON = {
    "name": REQUIRED_STRING,
    "description": Property(),
    "type": Property(allowed=("String", "Number", "CommaDelimitedList", "Json", "Boolean")),
}
INPUT = {**IO_COMMON, "default": Property("any"), **not_implemented("replace_on_change")}
OUTPUT = {**IO_COMMON, "error_output": Property("boolean")}
MIME_PART = {
    **optional_strings("filename", "subtype"),
    "config": REQUIRED_STRING,
    "type": Property(allowed=("text", "multipart")),
}


class NoneResource(ResourceType):
    """OS::Heat::None: a placeholder that accepts any property and has no attributes."""

    any_property = any_attribute = True


class RandomString(ResourceType):
    """OS::Heat::RandomString: a generated random string."""

    properties: ClassVar = {
        "length": Property("integer", default=32, minimum=1, maximum=LENGTH_MAX, change=REPLACE),
        "character_classes": Property(
            "list",
            parts={"class": Property(allowed=tuple(CHARACTER_CLASSES)), "min": MINIMUM_COUNT},
            change=REPLACE,
        ),
        "character_sequences": Property(
            "list", parts={"sequence": REQUIRED_STRING, "min": MINIMUM_COUNT}, change=REPLACE
        ),
        "sequence": Property(allowed=tuple(CHARACTER_CLASSES), change=REPLACE),
        "salt": Property(change=REPLACE),
    }
    attributes: ClassVar = {"value": "the generated string"}

    async def create(self, context: ResourceContext) -> str:
        """Generate a string of `length` with the minimum count from each character class."""
        values = context.properties
        size = values["length"]
        requirements = [
            (
                CHARACTER_CLASSES[character_class.get("class") or "lettersdigits"],
                int(character_class.get("min") or 1),
            )
            for character_class in values["character_classes"] or ()
        ]
        requirements += [
            (sequence["sequence"], int(sequence.get("min") or 1))
            for sequence in values["character_sequences"] or ()
        ]
        requirements = requirements or [
            (CHARACTER_CLASSES[values["sequence"] or "lettersdigits"], 1)
        ]
        if not all(letters for letters, _ in requirements):
            raise Refused("Refused", "each entry of character_sequences needs a non-empty sequence")
        if sum(minimum for _, minimum in requirements) > size:
            raise Refused(
                "Refused", "length must not be smaller than the sum of the character class minimums"
            )
        random = context.service.env
        pools = [letters for letters, minimum in requirements for _ in range(minimum)]
        pools += ["".join(letters for letters, _ in requirements)] * (size - len(pools))
        chosen = [pool[int.from_bytes(random.random_bytes(8), "big") % len(pool)] for pool in pools]
        order = sorted(range(size), key=lambda _: random.random_bytes(8))
        context.data["value"] = "".join(chosen[index] for index in order)
        return context.generated_name()

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the generated string as `value`."""
        return {"value": context.data["value"]}

    def reference(self, row: ResourceRow) -> Any:
        """Return the generated string."""
        return row["data"]["value"]


class Value(ResourceType):
    """OS::Heat::Value: a value exposed as an attribute."""

    properties: ClassVar = {
        "value": Property("any", required=True, change=IN_PLACE),
        "type": Property(allowed=TYPES, change=IN_PLACE),
    }
    attributes: ClassVar = {"value": "the configured value"}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and convert `value` to `type`, if that is set."""
        validated = super().validate_properties(values, location)
        if validated["type"] and not has_unknown(validated):
            validated["value"] = convert_value(validated, validated["value"], f"{location}.value")
        return validated

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        del current_attributes, changed
        return {"value": after["value"]}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the `value` property."""
        return {"value": context.properties["value"]}


class SoftwareConfig(ResourceType):
    """OS::Heat::SoftwareConfig: an immutable configuration text for guests."""

    properties: ClassVar = {
        "group": Property(default="Heat::Ungrouped", change=REPLACE),
        "config": Property(default="", change=REPLACE),
        "options": Property("map", default={}, change=REPLACE),
        "inputs": Property("list", default=[], parts=INPUT, change=REPLACE),
        "outputs": Property("list", default=[], parts=OUTPUT, change=REPLACE),
    }
    attributes: ClassVar = {"config": "the config text"}
    structured: ClassVar[bool] = False
    group: ClassVar[str] = "Heat::Ungrouped"  # Default for templates that set no group.

    def config_text(self, values: Mapping[str, Any]) -> str:
        """Return the config text that guests receive."""
        return str(values["config"])

    async def create(self, context: ResourceContext) -> str:
        """Insert the software config row."""
        values = context.properties
        config_row = software_configs.new_row(
            context.service, context.stack["project_id"], context.generated_name()
        )
        config_row |= {
            "inputs": values.get("inputs") or [],
            "outputs": values.get("outputs") or [],
            "options": values.get("options") or {},
            "config": self.config_text(values),
            "group": values.get("group") or self.group,
        }
        config_row["structured"] = self.structured
        async with context.service.database.write() as db:
            await software_configs.insert(db, config_row)
        return config_row["id"]

    async def adopt(self, context: ResourceContext) -> str:
        """Insert a new copy of the config, because the original may be in use."""
        return await self.create(context)

    async def remove(self, context: ResourceContext) -> None:
        """Delete the software config row."""
        async with context.service.database.write() as db:
            table, project_id = software_configs.TABLE, context.stack["project_id"]
            if not await rows.delete(
                db, table, table.c.id == context.id, table.c.project_id == project_id
            ):
                raise NotFound("NotFound", "the software config no longer exists")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the config text."""
        return {"config": self.config_text(context.properties)}


class StructuredConfig(SoftwareConfig):
    """OS::Heat::StructuredConfig: a software config that is a map or a list."""

    structured = True
    properties: ClassVar = {
        **SoftwareConfig.properties,
        "config": Property("any", default={}, change=REPLACE),
    }

    def config_text(self, values: Mapping[str, Any]) -> str:
        """Return the config serialized as JSON."""
        return software_deployments.serialize_config(values["config"])

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the structured config."""
        return {"config": context.properties["config"]}


class SoftwareComponent(SoftwareConfig):
    """OS::Heat::SoftwareComponent: one config per stack action.

    The agent's hook selects the config to run.
    """

    structured, group = True, software_deployments.COMPONENT
    properties: ClassVar = {
        "configs": Property(
            "list", required=True, description="actions, config, tool", change=REPLACE
        ),
        **{name: SoftwareConfig.properties[name] for name in ("inputs", "outputs", "options")},
    }
    attributes: ClassVar = {
        "configs": "the list of configs",
        "config": "the list of configs, wrapped in an object",
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate that each config has a tool and each action has at most one config."""
        validated = super().validate_properties(values, location)
        if has_unknown(validated["configs"]):
            return validated
        defaults = {"actions": ["CREATE", "UPDATE"], "config": ""}
        configs = [
            defaults | section(config, f"{location}.configs") for config in validated["configs"]
        ]
        for config in configs:
            check_scalar_list(config["actions"], f"{location}.configs.actions")
        actions = [action for config in configs for action in config["actions"]]
        if not actions or len(actions) > len(set(actions)):
            raise TemplateFault(
                "each action must have exactly one configuration", f"{location}.configs"
            )
        for config in configs:
            if config.keys() != {"actions", "config", "tool"}:
                raise TemplateFault(
                    "each entry must have the keys actions, config and tool", f"{location}.configs"
                )
        return {**validated, "configs": configs}

    def config_text(self, values: Mapping[str, Any]) -> str:
        """Return the configs serialized as JSON."""
        return software_deployments.serialize_config({"configs": values["configs"]})

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return all of the component's configs."""
        document = {"configs": context.properties["configs"]}
        return {**document, "config": document}


class CloudConfig(SoftwareConfig):
    """OS::Heat::CloudConfig: settings for cloud-init."""

    properties: ClassVar = {"cloud_config": Property("map", default={}, change=REPLACE)}

    def config_text(self, values: Mapping[str, Any]) -> str:
        """Return the settings in cloud-config format."""
        return user_data.as_cloud_config(values["cloud_config"])


class MultipartMime(SoftwareConfig):
    """OS::Heat::MultipartMime: several cloud-init parts in one MIME message."""

    properties: ClassVar = {
        "parts": Property("list", default=[], parts=MIME_PART, change=REPLACE),
        "group": Property(default="Heat::Ungrouped", change=REPLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Assemble the MIME message, resolving parts that reference software configs."""
        parts = []
        for part in context.properties["parts"]:
            text = str(part.get("config") or "")
            if len(text) == 36:  # It may be the ID of a software config.
                async with context.service.database.read() as db:
                    config_row = await software_configs.find(db, context.stack["project_id"], text)
                text = text if config_row is None else config_row["config"]
            subtype, name = str(part.get("subtype") or ""), str(part.get("filename") or "")
            parts.append(user_data.Part(text, subtype, name))
        context.data["text"] = user_data.multipart_message(
            parts, context.row["id"].replace("-", "")
        )
        context.properties = {**context.properties, "config": context.data["text"]}
        return await super().create(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the assembled MIME message."""
        return {"config": context.data["text"]}


class TimedResource(ResourceType):
    """Base class for types whose actions only wait for a set time."""

    only_waits = True

    def wait_s(self, context: ResourceContext, action: str) -> float:
        """Return the wait in seconds for an upper-case `action`."""
        raise NotImplementedError

    def _until_us(self, context: ResourceContext, action: str) -> int:
        return context.service.now_us() + int(min(self.wait_s(context, action), WAIT_S_MAX) * 1e6)

    async def create(self, context: ResourceContext) -> str:
        """Start the wait for CREATE."""
        context.data["until_us"] = self._until_us(context, "CREATE")
        return context.generated_name()

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the wait is over."""
        return bool(context.service.now_us() >= context.data["until_us"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Start the wait for UPDATE."""
        del changed
        context.data["until_us"] = self._until_us(context, "UPDATE")

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Start the wait for a stack action."""
        context.data["until_us"] = self._until_us(context, action)

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True once the wait is over."""
        del action
        return bool(context.service.now_us() >= context.data["until_us"])

    async def remove(self, context: ResourceContext) -> None:
        """Start the wait for DELETE."""
        context.data.setdefault("gone_us", self._until_us(context, "DELETE"))

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Return True once the wait for DELETE is over."""
        return bool(context.service.now_us() >= context.data["gone_us"])


class Delay(TimedResource):
    """OS::Heat::Delay: a pause with random jitter for dependent resources."""

    properties: ClassVar = {
        "min_wait": Property(
            "number", default=0, change=IN_PLACE, minimum=0, description="seconds"
        ),
        "max_jitter": Property("number", default=0, minimum=0, change=IN_PLACE),
        "jitter_multiplier": Property("number", default=1, change=IN_PLACE, minimum=0),
        "actions": Property(
            "list",
            default=["CREATE"],
            change=IN_PLACE,
            allowed=("CREATE", "DELETE", "SUSPEND", "RESUME"),
        ),
    }

    def wait_s(self, context: ResourceContext, action: str) -> float:
        """Return `min_wait` plus random jitter, or 0 for actions without a delay."""
        values = context.properties
        if action not in values["actions"]:
            return 0
        fraction = int.from_bytes(context.service.env.random_bytes(4), "big") / 2**32
        return float(
            values["min_wait"] + values["max_jitter"] * values["jitter_multiplier"] * fraction
        )


class TestResource(TimedResource):
    """OS::Heat::TestResource: a resource with configurable behaviour for tests."""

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
        **not_implemented("attr_wait_secs"),
    }
    attributes: ClassVar = {"output": "the `value` property"}

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviour of each changed property.

        Every change requires replacement if `update_replace` is set or `update_replace_value` has
        changed.
        """
        changes = super().update_behaviours(before, after)
        if changes and (after.get("update_replace") or "update_replace_value" in changes):
            return dict.fromkeys(changes, REPLACE)
        return changes

    def wait_s(self, context: ResourceContext, action: str) -> float:
        """Return the configured wait for an action."""
        values = context.properties
        seconds = values["action_wait_secs"].get(action.lower(), values["wait_secs"]) or 0
        try:
            return float(coerce_property(Property("number"), seconds, ""))
        except TemplateFault:
            text = "action_wait_secs is not of the form {action: seconds}"
            raise TemplateFault(text) from None

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True after the wait, or raise Refused if `fail` is set."""
        if not await super().check_create_complete(context):
            return False
        if context.properties["fail"]:
            raise Refused("ValueError", f"Test Resource failed {context.row['name']}")
        return True

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        del changed
        extra_attributes = after["attributes"]
        if extra_attributes is UNKNOWN:
            return dict.fromkeys(current_attributes, UNKNOWN)
        return {"output": after["value"], **extra_attributes}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the value as `output`, plus the configured attributes."""
        return {"output": context.properties["value"], **context.properties["attributes"]}


RESOURCE_TYPES: dict[str, ResourceType] = {
    "OS::Heat::Delay": Delay(),
    "OS::Heat::None": NoneResource(),
    "OS::Heat::RandomString": RandomString(),
    "OS::Heat::Value": Value(),
    "OS::Heat::SoftwareComponent": SoftwareComponent(),
    "OS::Heat::SoftwareConfig": SoftwareConfig(),
    "OS::Heat::StructuredConfig": StructuredConfig(),
    "OS::Heat::CloudConfig": CloudConfig(),
    "OS::Heat::MultipartMime": MultipartMime(),
    "OS::Heat::TestResource": TestResource(),
}
