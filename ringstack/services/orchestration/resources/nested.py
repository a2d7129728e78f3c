"""Nested stack types: `OS::Heat::Stack`, template files and resource groups.

A nested stack has its parent in `owner_id`. The root stack's job processes all nested stacks.
Cancelling the root stack therefore cancels them too, and their failure reasons reach the root.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

import msgspec

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.table import Partial
from ringstack.services.orchestration import abandon_adopt, admin_rights, custom_constraints, quota
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REQUIRED_STRING,
    Disruption,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.nested_members import (
    apply_snapshot_membership,
    member_attributes,
    member_reference,
    referenced_members,
    removed_members,
    resolved_members,
    restore_order,
    substitute_index,
)
from ringstack.services.orchestration.resources.update_policy import BATCH, ROLLING, batch_size
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRef, StackRow
from ringstack.services.orchestration.template import hot, resolver
from ringstack.services.orchestration.template.definition import (
    MEMBERS,
    MORE_ATTRIBUTES_LATER,
    OUTPUT_ERRORS,
    ResolvedTemplate,
    StackDefinition,
    secrets_of,
)
from ringstack.services.orchestration.template.environment import Environment
from ringstack.services.orchestration.template.languages import parse_template
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator

GROUP_SIZE_MAX = 1000
SOURCES = "OS::sources"  # Internal property: a digest of the files and environment.
# Internal property with the data for `resource_facade` in the nested stack.
FACADE = "OS::facade"
# Internal property with the nested resources whose attributes the parent uses.
REFERENCED_MEMBERS = "OS::asked"
# Internal property with the batch policy for creating and updating group members.
UPDATE_POLICY = "OS::update_policy"
MEMBER_SCHEMA = {
    "type": REQUIRED_STRING,
    "properties": Property("map"),
    "metadata": Property("map"),
}
# Properties that `members` reads.
SIZE_PROPERTIES = ("count", "index_var", "min_size", "max_size", "desired_capacity")
# Empty values of parameter types, where they differ from "".
EMPTY_VALUES = {"number": 0, "boolean": False, "json": "{}"}
# Reported as changed if a restore has not reached the resource yet.
RESTORED = "OS::restored"
IMAGES = "images"  # Resource data key: `StackDefinition.images` for a template that was fetched.
TEMPLATE_PATH = "OS::template"  # Reported as changed if the type resolves to another file.


class NestedStack(ResourceType):
    """Base class for resources that are implemented as a nested stack."""

    only_waits = any_attribute = True

    def nested_definition(self, context: ResourceContext) -> StackDefinition:
        """Return the nested stack's definition. Raises TemplateFault."""
        raise NotImplementedError

    def sample_definition(self, context: ResourceContext) -> StackDefinition | None:
        """Return the part of the definition that can be validated in advance, or None.

        Properties may be UNKNOWN. Raises Refused if they are invalid.
        """
        del context
        return None

    def disruption(self, after: Mapping[str, Any], changed: Collection[str]) -> Disruption | None:
        """Return "unknown" if the nested stack's update cannot be previewed."""
        del changed
        return "unknown" if resolver.has_unknown(after) else None

    async def prepare_create(self, context: ResourceContext) -> None:
        """Validate the nested template and its constraints. Raises TemplateFault."""
        await custom_constraints.check(
            context, await context.service.offload(self._resolve_nested, context)
        )

    def _resolve_nested(self, context: ResourceContext) -> ResolvedTemplate:
        placeholder_row: StackRef = {
            "name": context.generated_name(),
            "id": "",
            "project_id": context.stack["project_id"],
        }
        return ResolvedTemplate(
            self.nested_definition(context),
            stacks.pseudo_parameters(placeholder_row),
            evaluate=YaqlEvaluator(),
        )

    async def create(self, context: ResourceContext) -> str:
        """Insert the nested stack in the parent's transaction and return its ID."""
        parent = context.stack
        await self._check_depth(context)
        nested = stacks.new_row(
            context.service,
            name=context.generated_name(),
            project_id=parent["project_id"],
            user_id=parent["user_id"],
            owner_id=parent["id"],
            root_id=parent["root_id"],
            timeout_min=self.timeout_min(context),
            definition=msgspec.to_builtins(self.nested_definition(context)),
        )
        async with context.service.database.write() as db:
            await stacks.insert(db, context.service, nested)
        return nested["id"]

    async def adopt(self, context: ResourceContext) -> str:
        """Create a new nested stack that adopts the abandoned one's resources."""
        adopted_resources = context.data.pop("within", {})
        stack_id = await self.create(context)
        async with context.service.database.write() as db:
            nested = await stacks.get(db, stack_id)
            await rows.update(db, stacks.TABLE, stack_id, {"action": stacks.ADOPT})
            await abandon_adopt.adopt(db, context.service, nested, adopted_resources)
        return stack_id

    def timeout_min(self, context: ResourceContext) -> int | None:
        """Return the nested stack's timeout, which by default is the parent's."""
        return context.stack["timeout_min"]

    async def _start_stack_action(
        self, context: ResourceContext, nested: StackRow, action: str, columns: Partial[StackRow]
    ) -> None:
        """Start an action on the nested stack."""
        columns |= stacks.start_columns(context.service, nested, action)
        columns["timeout_min"] = self.timeout_min(context)
        async with context.service.database.write() as db:
            await stacks.update_stack(db, context.service, nested, **columns)

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Start the same action on the nested stack."""
        await self._start_stack_action(context, await self.nested_stack(context), action, {})

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True once the nested stack has completed the action."""
        del action
        return await self.check_create_complete(context)

    async def _check_depth(self, context: ResourceContext) -> None:
        depth, parent = 1, context.stack
        async with context.service.database.read() as db:
            while parent["owner_id"] is not None:
                depth, parent = depth + 1, await stacks.get(db, parent["owner_id"])
        if depth > stacks.DEPTH_MAX:
            raise Refused("RequestLimitExceeded", f"Recursion depth exceeds {stacks.DEPTH_MAX}.")

    async def nested_stack(self, context: ResourceContext) -> StackRow:
        """Return the nested stack's row. Raises NotFound if it was deleted."""
        async with context.service.database.read() as db:
            row = await rows.by_id(db, stacks.TABLE, context.id)
        if row is None or row["deleted_us"]:
            raise NotFound("NotFound", "the nested stack no longer exists")
        return stacks.with_files(row, context.stack["definition"]["files"])

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the nested stack is complete, or raise Refused with its failure."""
        nested = await self.nested_stack(context)
        if nested["status"] == stacks.FAILED:
            raise Refused("Failed", nested["reason"])
        return bool(nested["status"] == stacks.COMPLETE)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Report a fake change, so that the update checks the nested resources for drift too."""
        await self.nested_stack(context)
        return {SOURCES: None}

    async def plan_nested_update(self, context: ResourceContext) -> None:
        """Store update decisions in the resource data before the definition is built.

        It must only read from the database, because previews also call it.
        """

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Start updating the nested stack to its new definition."""
        del changed
        await self.plan_nested_update(context)
        definition = msgspec.to_builtins(self.nested_definition(context))
        nested = await self.nested_stack(context)
        grown_bytes = quota.size_of(definition) - nested["summary"].get("bytes", 0)
        async with context.service.database.read() as db:
            await quota.check_nested(db, nested["project_id"], grown_bytes)
        await self._start_stack_action(context, nested, stacks.UPDATE, {"definition": definition})

    async def remove(self, context: ResourceContext) -> None:
        """Start deleting the nested stack and its resources."""
        nested = await self.nested_stack(context)
        if nested["action"] != stacks.DELETE or nested["status"] == stacks.FAILED:
            removers = admin_rights.admins_of(context.stack)
            definition = nested["definition"] | {"files": {}, "removers": removers}
            await self._start_stack_action(
                context, nested, stacks.DELETE, {"definition": definition}
            )

    async def prepare_retain(self, context: ResourceContext) -> None:
        """Turn the nested stack into a root stack that users can update and delete."""
        nested = await self.nested_stack(context)
        async with context.service.database.write() as db:
            # The stack may contain values derived from its former parent's hidden parameters.
            hides = await stacks.has_hidden_parameters(db, nested["root_id"])
            nested["summary"] = {**nested["summary"], "hides": hides}
            level_ids = [nested["id"]]
            while level_ids:
                children = await rows.filter_in(db, stacks.TABLE, "owner_id", level_ids)
                level_ids = [nested_stack["id"] for nested_stack in children]
                in_level = stacks.TABLE.c.id.in_(level_ids)
                await rows.update_where(db, stacks.TABLE, {"root_id": nested["id"]}, in_level)
            new_root = await stacks.update_stack(
                db,
                context.service,
                nested,
                owner_id=None,
                root_id=nested["id"],
                definition=nested["definition"],
            )
            if new_root["status"] == stacks.IN_PROGRESS:
                await stacks.enqueue(db, context.service, new_root)

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Return True once the nested stack is deleted. Raises Refused if that failed."""
        try:
            nested = await self.nested_stack(context)
        except NotFound:
            return True
        if nested["status"] == stacks.FAILED:
            raise Refused("Failed", nested["reason"])
        return False

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        """Mark all attributes as unknown, for previews that skip the nested stack."""
        del after, changed
        return dict.fromkeys(
            current_attributes.keys() - {OUTPUT_ERRORS, MEMBERS}, resolver.UNKNOWN
        ) | {MORE_ATTRIBUTES_LATER: True}

    def predict_attributes(
        self, context: ResourceContext, resolved: ResolvedTemplate
    ) -> JsonObject:
        """Predict the attributes from the nested template as resolved by a preview."""
        values = {name: resolved.predict_output(name) for name in resolved.template.outputs}
        predicted = {"stack_name": context.generated_name(), "OS::stack_id": context.id, **values}
        predicted["outputs"] = values
        return (
            predicted | {MEMBERS: resolved_members(resolved)}
            if referenced_members(context)
            else predicted
        )

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the nested stack's outputs, both under `outputs` and by name."""
        nested = await self.nested_stack(context)
        async with context.service.database.read() as db:
            resource_rows = await stacks.list_resources(db, nested["id"])
        outputs = await context.service.offload(stacks.outputs, nested, resource_rows)
        attributes = {**outputs.values, "outputs": outputs.values}
        attributes = {"stack_name": nested["name"], "OS::stack_id": nested["id"], **attributes}
        if referenced := referenced_members(context):
            current = (row for row in resource_rows if not row["replaced"])
            attributes[MEMBERS] = {
                row["name"]: member_attributes(row) for row in current if row["name"] in referenced
            }
        return {**attributes, OUTPUT_ERRORS: outputs.failures} if outputs.failures else attributes

    def _build_definition(
        self, context: ResourceContext, template: dict[str, Any], parameters: dict[str, Any]
    ) -> StackDefinition:
        parent = stacks.load_definition(context.stack["definition"])
        registry = parent.environment.for_nested_stack(
            context.row["name"], context.row["resolved_type"]
        )
        environment = Environment(parameters, parent.environment.parameter_defaults, registry)
        return StackDefinition(
            template,
            environment,
            images=context.data.pop(IMAGES, parent.images),
            region=parent.region,
            converge=parent.converge,
            admins=parent.admins,
            secrets=secrets_of(parent),
            hiders=parent.hiders,
            facade={"metadata": {}, "deletion_policy": "Delete", "update_policy": {}}
            | context.properties.get(FACADE, {}),
            restoring=restore_order(context),
        )


class InlineStack(NestedStack):
    """OS::Heat::Stack: a nested stack with an inline template."""

    properties: ClassVar = {
        "template": Property(required=True, change=IN_PLACE),
        "parameters": Property("map", default={}, change=IN_PLACE),
        "timeout": Property("integer", change=IN_PLACE),
        "context": Property(
            "map", default={}, description="region_name: must be the local region", change=IN_PLACE
        ),
    }
    attributes: ClassVar = {"stack_name": "", "outputs": "all outputs of the stack"}

    def check(self, properties: Mapping[str, Any], region: str) -> None:
        """Validate the template and require the local region.

        Raises:
            TemplateFault: Validation failed. The messages match Heat's.
        """
        context = properties["context"]
        for name in context if isinstance(context, dict) else ():
            if name != "region_name":
                raise TemplateFault(f"{name} is not supported", "context", kind="NotSupported")
        requested_region = context.get("region_name") if isinstance(context, dict) else None
        if requested_region not in (None, resolver.UNKNOWN, region):
            text = (
                f'Cannot establish connection to Heat endpoint at region "{requested_region}" '
                f'due to "public endpoint for orchestration service in {requested_region} '
                'region not found"'
            )
            raise TemplateFault(text, kind="NotSupported")
        try:
            if properties["template"] is not resolver.UNKNOWN:
                parse_template(hot.load_document(properties["template"]))
        except TemplateFault as error:
            reason = error.message.partition(hot.SUGGESTION_PREFIX)[0]
            text = (
                f'Failed validating stack template using Heat endpoint at region "{region}" '
                f'due to "ERROR: {reason}"'
            )
            raise TemplateFault(text) from None

    def timeout_min(self, context: ResourceContext) -> int | None:
        """Return the `timeout` property, or the inherited timeout if it is unset."""
        return context.properties["timeout"] or super().timeout_min(context)

    def nested_definition(self, context: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition from `template` and `parameters`."""
        values = context.properties
        return self._build_definition(
            context, hot.load_document(values["template"]), values["parameters"]
        )

    def sample_definition(self, context: ResourceContext) -> StackDefinition | None:
        """Return the full definition once the template and parameter names are known."""
        values = context.properties
        return (
            None
            if resolver.UNKNOWN in (values["template"], values["parameters"])
            else self.nested_definition(context)
        )


class TemplateResource(NestedStack):
    """Nested stack from a template file, with its properties as parameters."""

    any_property = True
    attributes: ClassVar = {
        "outputs": "all outputs of the nested stack",
        "OS::stack_id": "the ID of the nested stack",
    }

    def template_text(self, context: ResourceContext) -> str:
        """Return the template file's text. Raises TemplateFault if it is missing."""
        files, name = context.stack["definition"]["files"], context.row["resolved_type"]
        if name not in files:
            raise TemplateFault(f'the template "{name}" is not among the files')
        return files[name]

    def sample_definition(self, context: ResourceContext) -> StackDefinition | None:
        """Return the full definition, or None while the property names are unknown."""
        return self.nested_definition(context) if context.properties else None

    def parameter_values(self, context: ResourceContext) -> dict[str, Any]:
        """Return the parameter values, excluding nulls and internal properties."""
        return {
            key: value
            for key, value in context.properties.items()
            if value is not None and key not in {SOURCES, FACADE, REFERENCED_MEMBERS}
        }

    def nested_definition(self, context: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition from the template file.

        As in Heat, null means the parameter's default, or else its type's empty value.
        """
        template = hot.load_document(self.template_text(context))
        values = self.parameter_values(context)
        if nulls := [key for key, value in context.properties.items() if value is None]:
            declared = parse_template(template).parameters
            defaults = stacks.load_definition(
                context.stack["definition"]
            ).environment.parameter_defaults
            for key in nulls:
                if key in declared and defaults.get(key, declared[key].get("default")) is None:
                    values[key] = EMPTY_VALUES.get(str(declared[key].get("type")), "")
        return self._build_definition(context, template, values)

    def reference(self, row: ResourceRow) -> Any:
        """Return the `OS::stack_id` output, or else the nested stack's ID."""
        return row["attributes"].get("OS::stack_id") or row["physical_id"]


class ResourceGroup(NestedStack):
    """OS::Heat::ResourceGroup: `count` resources of one definition, named by index."""

    properties: ClassVar = {
        "count": Property("integer", default=1, minimum=0, change=IN_PLACE),
        "index_var": Property(default="%index%", change=IN_PLACE),
        "resource_def": Property("map", required=True, change=IN_PLACE, parts=MEMBER_SCHEMA),
        "removal_policies": Property(
            "list", default=[], change=IN_PLACE, parts={"resource_list": Property("list")}
        ),
        "removal_policies_mode": Property(
            default="append", allowed=("append", "update"), change=IN_PLACE
        ),
    }
    attributes: ClassVar = {
        "refs": "the reference IDs of the members",
        "refs_map": "the reference IDs of the members, by member name",
        "attributes": "the values of an attribute for all members, by member name",
        "removed_rsrc_list": "names of removed members, which are not used again",
    }

    def member_spec(self, context: ResourceContext) -> tuple[int, Mapping[str, Any], str, set[str]]:
        """Return the member count, definition, index placeholder and removed names.

        Raises:
            Refused: The count is out of range.
        """
        values = context.properties
        if not 0 <= values["count"] <= GROUP_SIZE_MAX:
            raise Refused("Refused", f"count must be between 0 and {GROUP_SIZE_MAX}")
        return (
            values["count"],
            values["resource_def"],
            values["index_var"],
            removed_members(context),
        )

    def member_definitions(self, context: ResourceContext) -> dict[str, Any]:
        """Return the member definitions by name."""
        count, definition, index_var, removed = self.member_spec(context)
        if count * resolver.json_size(definition) > resolver.RESULT_CHARS_MAX:
            raise Refused("Refused", f"{count} members produce too much data for one template")
        numbers = (str(number) for number in itertools.count() if str(number) not in removed)
        names = list(itertools.islice(numbers, count))
        return {name: substitute_index(definition, index_var, name) for name in names}

    def update_policy(self, context: ResourceContext) -> Mapping[str, Any]:
        """Return the group's update policy."""
        return context.properties.get(UPDATE_POLICY) or {}

    def nested_definition(self, context: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition with all members.

        Under a batch policy, each member depends on the member one batch earlier.
        """
        resources = self.member_definitions(context)
        policy = self.update_policy(context).get(
            BATCH if context.row["physical_id"] is None else ROLLING
        )
        if policy is not None:
            names, size = list(resources), batch_size(policy, len(resources))
            for before, name in zip(names, names[size:], strict=False):
                resources[name] = {**resources[name], "depends_on": before}
        pause_s = (policy or {}).get("pause_time") or 0
        return msgspec.structs.replace(self._group_definition(context, resources), pause_s=pause_s)

    def _group_definition(
        self, context: ResourceContext, resources: dict[str, Any]
    ) -> StackDefinition:
        version = context.stack["definition"]["template"].get(hot.VERSION_KEY, hot.VERSIONS[-1])
        return self._build_definition(
            context, {"heat_template_version": version, "resources": resources}, {}
        )

    def sample_members(self, context: ResourceContext) -> dict[str, Any]:
        """Return a representative member for validation, if one is certain to exist.

        Raises Refused for an invalid count.
        """
        values = context.properties
        if any(values.get(name) is resolver.UNKNOWN for name in SIZE_PROPERTIES):
            return {}
        count, definition, index_var, _ = self.member_spec(context)
        return {"0": substitute_index(definition, index_var, "0")} if count else {}

    def sample_definition(self, context: ResourceContext) -> StackDefinition | None:
        """Return a definition with the example members whose types are known."""
        resolved_examples = {
            name: example
            for name, example in self.sample_members(context).items()
            if example is not resolver.UNKNOWN
            and not resolver.has_unknown(
                [example[part] for part in example.keys() - {"properties", "metadata"}]
            )
        }
        return self._group_definition(context, resolved_examples) if resolved_examples else None

    async def prepare_create(self, context: ResourceContext) -> None:
        """Load the membership from a snapshot being restored, then validate the group."""
        context.data |= restore_order(context).get("members", {})
        await super().prepare_create(context)

    async def plan_nested_update(self, context: ResourceContext) -> None:
        """Apply `removal_policies`, which list members by name or by reference ID."""
        if apply_snapshot_membership(context):
            return
        if policies := context.properties.get("removal_policies"):
            to_remove = {
                str(member) for policy in policies for member in policy.get("resource_list") or ()
            }
            before, member_rows = removed_members(context), await self.member_rows(context)
            removed = {
                row["name"]
                for row in member_rows
                if to_remove & {row["name"], str(member_reference(row))}
            }
            is_append = context.properties["removal_policies_mode"] == "append"
            context.data.setdefault(stacks.REMOVED_BEFORE_UPDATE, sorted(before))
            context.data["gone"] = sorted(removed | (before if is_append else before & to_remove))

    async def member_rows(self, context: ResourceContext) -> list[ResourceRow]:
        """Return the rows of the group's current members."""
        async with context.service.database.read() as db:
            resource_rows = await stacks.list_resources(db, context.id)
        return [row for row in resource_rows if not row["replaced"]]

    def predict_attributes(
        self, context: ResourceContext, resolved: ResolvedTemplate
    ) -> JsonObject:
        """Predict the group's attributes.

        Attributes added by subclasses are unknown if any member changes.
        """
        members, before = resolved_members(resolved), context.row["attributes"]
        refs = {name: resolved.reference(name) for name in resolved.resources}
        predicted = {"refs": list(refs.values()), "refs_map": refs, MEMBERS: members}
        inherited = (
            before if members == before.get(MEMBERS) else dict.fromkeys(before, resolver.UNKNOWN)
        )
        return {
            **inherited,
            **predicted,
            "removed_rsrc_list": sorted(removed_members(context), key=int),
        }

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the members' references in order, and their attributes."""
        member_rows = sorted(await self.member_rows(context), key=lambda row: int(row["name"]))
        refs = {row["name"]: member_reference(row) for row in member_rows}
        members = {row["name"]: member_attributes(row) for row in member_rows}
        attributes = {"refs": list(refs.values()), "refs_map": refs, MEMBERS: members}
        return {**attributes, "removed_rsrc_list": sorted(removed_members(context), key=int)}


def outputs_in(text: str) -> set[str]:
    """Return the output names in a template's text. Raises TemplateFault."""
    return set(hot.section(hot.load_document(text).get("outputs"), "outputs"))


TEMPLATE_RESOURCE = TemplateResource()
RESOURCE_TYPES: dict[str, ResourceType] = {
    "OS::Heat::Stack": InlineStack(),
    "OS::Heat::ResourceGroup": ResourceGroup(),
}
