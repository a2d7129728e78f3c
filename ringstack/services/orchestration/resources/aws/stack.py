"""`AWS::CloudFormation::Stack`: a nested stack with a template at a URL.

The template is an object in the project (as uploaded by `aws cloudformation package`), a public
URL, or one of the parent stack's files.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, ClassVar

import msgspec

from ringstack.services.orchestration import image_catalog, sources
from ringstack.services.orchestration.db import exports, stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    Disruption,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.nested import IMAGES, NestedStack
from ringstack.services.orchestration.template.definition import OUTPUT_ERRORS, StackDefinition
from ringstack.services.orchestration.template.hot import load_document

IMPORTS = "imports"  # Resource data key: `StackDefinition.imports` for the nested stack.


class AmazonStack(NestedStack):
    """AWS::CloudFormation::Stack: a nested stack with `Outputs.NAME` attributes."""

    properties: ClassVar = {
        "TemplateURL": Property(required=True, change=IN_PLACE),
        "Parameters": Property("map", default={}, change=IN_PLACE),
        "TimeoutInMinutes": Property("integer", change=IN_PLACE),
    }

    async def prepare_update(self, context: ResourceContext) -> dict[str, Any]:
        """Return the template text, from the stack's files or its URL, with images and imports."""
        url = str(context.properties["TemplateURL"])
        text = stacks.load_definition(context.stack["definition"]).files.get(url)
        if text is None:
            text = await sources.fetch_text(context.service, context.stack, url)
        owner = context.service.context(context.stack["project_id"], context.stack["user_id"])
        data = {"template": text, IMAGES: await image_catalog.load(context.service, owner, text)}
        if "ImportValue" not in text:
            return data
        async with context.service.database.read() as db:
            exported = await exports.list_for_project(db, context.stack["project_id"])
        trial = ResourceContext(context.service, context.stack, context.row, context.properties)
        trial.data |= data | {IMPORTS: {row["name"]: row["value"] for row in exported}}
        return data | {IMPORTS: await context.service.offload(self._used_imports, trial)}

    def _used_imports(self, context: ResourceContext) -> dict[str, Any]:
        """Return the exports that the template imports, which therefore cannot be deleted."""
        available, resolved = context.data[IMPORTS], self._resolve_nested(context)
        for name, resource in resolved.resources.items():
            policies = resource.update_policy, resource.creation_policy
            resolved.value([resource.properties, resource.metadata, *policies], f"resources.{name}")
        for name in resolved.template.outputs:
            resolved.output(name)
        resolved.exported()
        return {name: available[name] for name in sorted(resolved.imported_names)}

    async def prepare_create(self, context: ResourceContext) -> None:
        """Fetch the template into the resource data."""
        context.data |= await self.prepare_update(context)

    def disruption(self, after: Mapping[str, Any], changed: Collection[str]) -> Disruption | None:
        """Return "unknown", because a preview does not fetch the template."""
        del after, changed
        return "unknown"

    def timeout_min(self, context: ResourceContext) -> int | None:
        """Return `TimeoutInMinutes`, or the inherited timeout if it is unset."""
        return context.properties["TimeoutInMinutes"] or super().timeout_min(context)

    def nested_definition(self, context: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition, moving the template out of the resource data."""
        if "template" not in context.data:
            raise TemplateFault("its template is not available until the resource is created")
        template = load_document(context.data.pop("template"))
        definition = self._build_definition(context, template, context.properties["Parameters"])
        imports = context.data.pop(IMPORTS, {})
        files = stacks.load_definition(context.stack["definition"]).files
        if context.properties["TemplateURL"] in files and not imports:
            return definition
        # Any project member could have written that object or an export.
        return msgspec.structs.replace(definition, admins=(), imports=imports)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the nested stack's outputs as `Outputs.NAME` attributes."""
        nested_attributes = await super().get_attributes(context)
        outputs = {f"Outputs.{name}": value for name, value in nested_attributes["outputs"].items()}
        failures = {
            f"Outputs.{name}": error
            for name, error in nested_attributes.get(OUTPUT_ERRORS, {}).items()
        }
        return outputs | ({OUTPUT_ERRORS: failures} if failures else {})


RESOURCE_TYPES: dict[str, ResourceType] = {"AWS::CloudFormation::Stack": AmazonStack()}
