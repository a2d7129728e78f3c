"""Shared code for AWS resource types, most of which wrap a native type.

Properties and sub-properties that are not declared are rejected. Reference: AWS CloudFormation User
Guide, "AWS resource and property types reference".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from core.sql import rows
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.hot import did_you_mean
from ringstack.services.orchestration.template.resolver import UNKNOWN, has_unknown

TAGS = Property("list", default=[], change=IN_PLACE)


def tags_of(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the `Tags` property as a dict."""
    raw_tags = values.get("Tags")
    tags = {}
    for tag in raw_tags if isinstance(raw_tags, list) else ():
        if isinstance(tag, dict):
            validate_map(tag, ("Key", "Value", "PropagateAtLaunch"), "Tags")
            tags[str(tag.get("Key"))] = tag.get("Value", "")
    return tags


def name_and_tags(values: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the AWS `Tags` property to the OpenStack properties `tags` and `name`.

    `tags` is a list of `key=value` strings. `name` is set only if there is a Name tag.
    """
    tags = tags_of(values)
    fields: dict[str, Any] = {"tags": [f"{name}={value}" for name, value in tags.items()]}
    return fields | ({"name": tags["Name"]} if tags.get("Name") else {})


def validate_map(value: Any, allowed_keys: Iterable[str], location: str) -> Mapping[str, Any]:
    """Return a map after checking that it has only allowed keys. Raises TemplateFault."""
    if value is UNKNOWN:
        return {}
    if not isinstance(value, dict):
        raise TemplateFault("expected a map", location)
    for name in value:
        if name not in allowed_keys:
            text = f"{name} is not supported{did_you_mean(str(name), tuple(allowed_keys))}"
            raise TemplateFault(text, location, kind="NotSupported")
    return value


async def with_account_number(context: ResourceContext, text: str) -> str:
    """Replace the value of `AWS::AccountId` in ARNs, queue URLs and JSON strings.

    `AWS::AccountId` is the project ID, but SQS and SNS use the project's account number.
    """
    project_id = context.stack["project_id"]
    if project_id not in text:
        return text
    account = await context.service.messaging.account_of(project_id)
    pattern = rf'(?<=:){project_id}(?=:)|(?<="){project_id}(?=")'
    if not text.startswith(("{", "<")) and " " not in text:
        pattern += rf"|(?<=/){project_id}(?=/[^/]+$)"
    return re.sub(pattern, account, text)


async def find_stack_resource(
    context: ResourceContext, physical_id: str, type_name: str
) -> ResourceRow:
    """Return the project's stack resource with this physical ID and type.

    Raises:
        NotFound: No such resource exists.
    """
    async with context.service.database.read() as db:
        for row in await rows.filter_in(
            db, stacks.RESOURCES, "physical_id", [physical_id], "created_us"
        ):
            stack = await rows.by_id(db, stacks.TABLE, row["stack_id"])
            is_in_project = stack is not None and stack["project_id"] == context.stack["project_id"]
            if row["resolved_type"] == type_name and is_in_project:
                return row
    raise NotFound("NotFound", f"there is no {type_name} {physical_id[:80]}")


class Translated(ResourceType):
    """Base class for AWS resource types that delegate to an OpenStack type, stored in `native`."""

    native: ClassVar[ResourceType]

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Convert AWS properties to the native type's properties. Raises TemplateFault."""
        raise NotImplementedError

    def _native(self, values: Mapping[str, Any]) -> dict[str, Any]:
        return self.native.validate_properties(self.translate(values), "Properties")

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and, once all are known, their native translation."""
        validated = super().validate_properties(values, location)
        if not has_unknown(validated):
            self._native(validated)
        return validated

    def supports_snapshot(self, properties: Mapping[str, Any]) -> bool:
        return self.native.supports_snapshot(properties)

    def native_context(self, context: ResourceContext) -> ResourceContext:
        """Return a context with the native properties, sharing the same resource data."""
        native_context = ResourceContext(
            context.service, context.stack, context.row, self._native(context.properties)
        )
        native_context.data = context.data
        return native_context

    async def create(self, context: ResourceContext) -> str:
        return await self.native.create(self.native_context(context))

    async def adopt(self, context: ResourceContext) -> str:
        return await self.native.adopt(self.native_context(context))

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the resource exists.

        No live properties are returned, because the native ones have different names.
        """
        await self.native.live_properties(self.native_context(context))
        return {}

    async def check_create_complete(self, context: ResourceContext) -> bool:
        return await self.native.check_create_complete(self.native_context(context))

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        del changed
        native_context = self.native_context(context)
        changes = self.native.update_behaviours(
            self._native(context.row["properties"]), native_context.properties
        )
        await self.native.update(
            native_context, {name: native_context.properties.get(name) for name in changes}
        )

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        return await self.native.release_for_replacement(self.native_context(context))

    async def remove(self, context: ResourceContext) -> None:
        await self.native.remove(self.native_context(context))

    async def is_deleted(self, context: ResourceContext) -> bool:
        return await self.native.is_deleted(self.native_context(context))

    async def start_action(self, context: ResourceContext, action: str) -> None:
        await self.native.start_action(self.native_context(context), action)

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        return await self.native.check_action_complete(self.native_context(context), action)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the AWS attributes, derived from the native type's attributes."""
        return self.map_attributes(
            context, await self.native.get_attributes(self.native_context(context))
        )

    def map_attributes(
        self, context: ResourceContext, native_attributes: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Map native attributes to their AWS names."""
        del context, native_attributes
        return {}
