"""`AWS::CloudFormation::Stack`: a stack whose template is an object of its project, where `aws cloudformation package` puts it, at a public address, or a file beside the outer one."""

from __future__ import annotations

from typing import Any, ClassVar

import msgspec

from stackd import sources
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources.base import IN_PLACE, Property, ResourceContext, ResourceType
from stackd.resources.nested import Nested
from stackd.template.definition import FAILURES, StackDefinition
from stackd.template.hot import loaded


class AmazonStack(Nested):
    """Its outputs are told as `Outputs.NAME`."""

    properties: ClassVar = {
        "TemplateURL": Property(required=True, change=IN_PLACE),
        "Parameters": Property("map", default={}, change=IN_PLACE),
        "TimeoutInMinutes": Property("integer", change=IN_PLACE),
    }

    async def fetch(self, task: ResourceContext) -> dict[str, Any]:
        """The template's text."""
        url = str(task.properties["TemplateURL"])
        text = stacks.load_definition(task.stack["wanted"]).files.get(url)
        if text is None:
            text = await sources.text_at(task.service, task.stack, url)
        return {"template": text}

    async def prepare(self, task: ResourceContext) -> None:
        """The same."""
        task.data |= await self.fetch(task)

    def timeout_min(self, task: ResourceContext) -> int | None:
        """As long as it says itself."""
        return task.properties["TimeoutInMinutes"] or super().timeout_min(task)

    def wanted(self, task: ResourceContext) -> StackDefinition:
        """What was fetched; its stack keeps it from now on."""
        if "template" not in task.data:
            raise TemplateFault("its template is read when it is made")
        template = loaded(task.data.pop("template"))
        found = self._inside(task, template, task.properties["Parameters"])
        if task.properties["TemplateURL"] in stacks.load_definition(task.stack["wanted"]).files:
            return found
        return msgspec.structs.replace(found, admins=())  # any member may write that object

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """By Amazon's names."""
        found = await super().tell(task)
        told = {f"Outputs.{name}": one for name, one in found["outputs"].items()}
        failures = {f"Outputs.{name}": one for name, one in found.get(FAILURES, {}).items()}
        return told | ({FAILURES: failures} if failures else {})


KINDS: dict[str, ResourceType] = {"AWS::CloudFormation::Stack": AmazonStack()}
