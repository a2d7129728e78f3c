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
from core.sql import rows
from core.sql.rows import Row
from stackd import abandon_adopt, admin_rights, custom_constraints, quota, restore
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources.base import (
    IN_PLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
)
from stackd.resources.nested_members import (
    member_attributes,
    member_reference,
    numbered,
    referenced_members,
    removed_members,
    resolved_members,
)
from stackd.resources.update_policy import BATCH, ROLLING, batch_size
from stackd.restore import MEMBERSHIP
from stackd.template.definition import (
    FAILURES,
    LATER,
    MEMBERS,
    ResolvedTemplate,
    StackDefinition,
    secrets_of,
)
from stackd.template.environment import Environment
from stackd.template.hot import SUGGESTION_PREFIX, VERSION, VERSIONS, load_document, section
from stackd.template.languages import parse_template
from stackd.template.resolver import RESULT_CHARS_MAX, UNKNOWN, has_unknown, json_size
from stackd.template.yaql_client import Expressions

GROUP_MAX = 1000
SOURCES = "OS::sources"  # Internal property: a digest of the files and environment.
# Internal property with the data for `resource_facade` in the nested stack.
FACADE = "OS::facade"
# Internal property with the nested resources whose attributes the parent uses.
REFERENCED_MEMBERS = "OS::asked"
# Internal property with the batch policy for creating and updating group members.
POLICY = "OS::update_policy"
MEMBER = {"type": REQUIRED_STRING, "properties": Property("map"), "metadata": Property("map")}
# Properties that `members` reads.
SIZES = ("count", "index_var", "min_size", "max_size", "desired_capacity")
# Empty values of parameter types, where they differ from "".
EMPTY = {"number": 0, "boolean": False, "json": "{}"}
# Reported as changed if a restore has not reached the resource yet.
RESTORED = "OS::restored"
TEMPLATE_PATH = "OS::template"  # Reported as changed if the type resolves to another file.


class Nested(ResourceType):
    """Base class for resources that are implemented as a nested stack."""

    only_waits = any_attribute = True

    def nested_definition(self, task: ResourceContext) -> StackDefinition:
        """Return the nested stack's definition. Raises TemplateFault."""
        raise NotImplementedError

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """Return the part of the definition that can be validated in advance, or None.

        Properties may be UNKNOWN. Raises Refused if they are invalid.
        """
        del task
        return None

    async def prepare(self, task: ResourceContext) -> None:
        """Validate the nested template and its constraints. Raises TemplateFault."""
        await custom_constraints.check(task, await task.service.offload(self._check, task))

    def _check(self, task: ResourceContext) -> ResolvedTemplate:
        facts = {"name": task.generated_name(), "id": "", "project_id": task.stack["project_id"]}
        return ResolvedTemplate(
            self.nested_definition(task), stacks.pseudo_parameters(facts), evaluate=Expressions()
        )

    async def create(self, task: ResourceContext) -> str:
        """Insert the nested stack in the parent's transaction and return its ID."""
        owner = task.stack
        await self._check_depth(task)
        inner = stacks.new_row(
            task.service,
            task.generated_name(),
            owner["project_id"],
            owner["user_id"],
            owner_id=owner["id"],
            root_id=owner["root_id"],
            timeout_min=self.timeout_min(task),
            definition=msgspec.to_builtins(self.nested_definition(task)),
        )
        async with task.service.database.write() as db:
            await stacks.insert(db, task.service, inner)
        return str(inner["id"])

    async def adopt(self, task: ResourceContext) -> str:
        """Create a new nested stack that adopts the abandoned one's resources."""
        within = task.data.pop("within", {})
        stack_id = await self.create(task)
        async with task.service.database.write() as db:
            inner = await stacks.get(db, stack_id)
            await rows.update(db, stacks.TABLE, stack_id, {"action": stacks.ADOPT})
            await abandon_adopt.adopt(db, task.service, inner, within)
        return stack_id

    def timeout_min(self, task: ResourceContext) -> int | None:
        """Return the nested stack's timeout, which by default is the parent's."""
        minutes: int | None = task.stack["timeout_min"]
        return minutes

    async def _change(self, task: ResourceContext, inner: Row, action: str, **columns: Any) -> None:
        """Start an action on the nested stack."""
        columns |= {"action": action, "status": stacks.IN_PROGRESS}
        columns |= {"revision": inner["revision"] + 1, "started_us": task.service.now_us()}
        columns |= {"reason": f"Stack {action} started", "timeout_min": self.timeout_min(task)}
        async with task.service.database.write() as db:
            await stacks.change(db, task.service, inner, **columns)

    async def act(self, task: ResourceContext, action: str) -> None:
        """Start the same action on the nested stack."""
        await self._change(task, await self.nested_stack(task), action)

    async def check_action_complete(self, task: ResourceContext, action: str) -> bool:
        """Return True once the nested stack has completed the action."""
        del action
        return await self.check_create_complete(task)

    async def _check_depth(self, task: ResourceContext) -> None:
        depth, above = 1, task.stack
        async with task.service.database.read() as db:
            while above["owner_id"] is not None:
                depth, above = depth + 1, await stacks.get(db, above["owner_id"])
        if depth > stacks.DEPTH_MAX:
            raise Refused("RequestLimitExceeded", f"Recursion depth exceeds {stacks.DEPTH_MAX}.")

    async def nested_stack(self, task: ResourceContext) -> Row:
        """Return the nested stack's row. Raises NotFound if it was deleted."""
        async with task.service.database.read() as db:
            row = await rows.by_id(db, stacks.TABLE, task.id)
        if row is None or row["deleted_us"]:
            raise NotFound("NotFound", "the nested stack no longer exists")
        return stacks.with_files(row, task.stack["definition"]["files"])

    async def check_create_complete(self, task: ResourceContext) -> bool:
        """Return True once the nested stack is complete, or raise Refused with its failure."""
        inner = await self.nested_stack(task)
        if inner["status"] == stacks.FAILED:
            raise Refused("Failed", inner["reason"])
        return bool(inner["status"] == stacks.COMPLETE)

    async def live_properties(self, task: ResourceContext) -> dict[str, Any]:
        """Report the sources as changed, so that nested resources are checked for drift."""
        await self.nested_stack(task)
        return {SOURCES: None}

    async def plan(self, task: ResourceContext) -> None:
        """Store update decisions in the resource data before the definition is built.

        It must only read from the database, because previews also call it.
        """

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Start updating the nested stack to its new definition."""
        del changed
        await self.plan(task)
        definition = msgspec.to_builtins(self.nested_definition(task))
        inner = await self.nested_stack(task)
        grown_bytes = quota.size_of(definition) - inner["summary"].get("bytes", 0)
        async with task.service.database.read() as db:
            await quota.check_nested(db, inner["project_id"], grown_bytes)
        await self._change(task, inner, stacks.UPDATE, definition=definition)

    async def remove(self, task: ResourceContext) -> None:
        """Start deleting the nested stack and its resources."""
        inner = await self.nested_stack(task)
        if inner["action"] != stacks.DELETE or inner["status"] == stacks.FAILED:
            removers = admin_rights.admins_of(task.stack)
            definition = {**inner["definition"], "files": {}, "removers": removers}
            await self._change(task, inner, stacks.DELETE, definition=definition)

    async def release(self, task: ResourceContext) -> None:
        """Turn the nested stack into a root stack that users can update and delete."""
        inner = await self.nested_stack(task)
        root_columns: Row = {
            "owner_id": None,
            "root_id": inner["id"],
            "definition": inner["definition"],
        }
        async with task.service.database.write() as db:
            # The stack may contain values derived from its former parent's hidden parameters.
            hides = await stacks.has_hidden_parameters(db, inner["root_id"])
            inner["summary"] = {**inner["summary"], "hides": hides}
            within = [inner["id"]]
            while within:
                below = await rows.filter_in(db, stacks.TABLE, "owner_id", within)
                within = [nested_stack["id"] for nested_stack in below]
                belongs = stacks.TABLE.c.id.in_(within)
                await rows.update_where(db, stacks.TABLE, {"root_id": inner["id"]}, belongs)
            alone = await stacks.change(db, task.service, inner, **root_columns)
            if alone["status"] == stacks.IN_PROGRESS:
                await stacks.enqueue(db, task.service, alone)

    async def is_deleted(self, task: ResourceContext) -> bool:
        """Return True once the nested stack is deleted. Raises Refused if that failed."""
        try:
            inner = await self.nested_stack(task)
        except NotFound:
            return True
        if inner["status"] == stacks.FAILED:
            raise Refused("Failed", inner["reason"])
        return False

    def preview_attributes(
        self, current_attributes: Row, after: Mapping[str, Any], changed: Collection[str]
    ) -> Row:
        """Mark all attributes as unknown, for previews that skip the nested stack."""
        del after, changed
        return dict.fromkeys(current_attributes.keys() - {FAILURES, MEMBERS}, UNKNOWN) | {
            LATER: True
        }

    def predict_attributes(self, task: ResourceContext, design: ResolvedTemplate) -> Row:
        """Predict the attributes from the nested template as resolved by a preview."""
        values = {name: design.predict_output(name) for name in design.template.outputs}
        predicted = {"stack_name": task.generated_name(), "OS::stack_id": task.id, **values}
        predicted["outputs"] = values
        return (
            predicted | {MEMBERS: resolved_members(design)}
            if referenced_members(task)
            else predicted
        )

    async def get_attributes(self, task: ResourceContext) -> dict[str, Any]:
        """Return the nested stack's outputs, both under `outputs` and by name."""
        inner = await self.nested_stack(task)
        async with task.service.database.read() as db:
            resource_rows = await stacks.resources_of(db, inner["id"])
        outputs = await task.service.offload(stacks.outputs, inner, resource_rows)
        attributes = {**outputs.values, "outputs": outputs.values}
        attributes = {"stack_name": inner["name"], "OS::stack_id": inner["id"], **attributes}
        if referenced := referenced_members(task):
            current = (row for row in resource_rows if not row["replaced"])
            attributes[MEMBERS] = {
                row["name"]: member_attributes(row) for row in current if row["name"] in referenced
            }
        return {**attributes, FAILURES: outputs.failures} if outputs.failures else attributes

    def _build_definition(
        self, task: ResourceContext, template: dict[str, Any], parameters: dict[str, Any]
    ) -> StackDefinition:
        above = stacks.load_definition(task.stack["definition"])
        registry = above.environment.for_nested_stack(task.row["name"], task.row["resolved_type"])
        environment = Environment(parameters, above.environment.parameter_defaults, registry)
        return StackDefinition(
            template,
            environment,
            region=above.region,
            converge=above.converge,
            admins=above.admins,
            secrets=secrets_of(above),
            hiders=above.hiders,
            facade={"metadata": {}, "deletion_policy": "Delete", "update_policy": {}}
            | task.properties.get(FACADE, {}),
            restoring=_restored(task),
        )


class Stack(Nested):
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
        if requested_region not in (None, UNKNOWN, region):
            text = (
                f'Cannot establish connection to Heat endpoint at region "{requested_region}" '
                f'due to "public endpoint for orchestration service in {requested_region} '
                'region not found"'
            )
            raise TemplateFault(text, kind="NotSupported")
        try:
            if properties["template"] is not UNKNOWN:
                parse_template(load_document(properties["template"]))
        except TemplateFault as error:
            reason = error.message.partition(SUGGESTION_PREFIX)[0]
            text = (
                f'Failed validating stack template using Heat endpoint at region "{region}" '
                f'due to "ERROR: {reason}"'
            )
            raise TemplateFault(text) from None

    def timeout_min(self, task: ResourceContext) -> int | None:
        """Return the `timeout` property, or the inherited timeout if it is unset."""
        return task.properties["timeout"] or super().timeout_min(task)

    def nested_definition(self, task: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition from `template` and `parameters`."""
        values = task.properties
        return self._build_definition(task, load_document(values["template"]), values["parameters"])

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """Return the full definition once the template and parameter names are known."""
        values = task.properties
        return (
            None
            if UNKNOWN in (values["template"], values["parameters"])
            else self.nested_definition(task)
        )


class File(Nested):
    """Nested stack from a template file, with its properties as parameters."""

    any_property = True
    attributes: ClassVar = {
        "outputs": "all outputs of the nested stack",
        "OS::stack_id": "the ID of the nested stack",
    }

    def text(self, task: ResourceContext) -> str:
        """Return the template file's text. Raises TemplateFault if it is missing."""
        files, name = task.stack["definition"]["files"], task.row["resolved_type"]
        if name not in files:
            raise TemplateFault(f'the template "{name}" is not among the files')
        return str(files[name])

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """Return the full definition, or None while the property names are unknown."""
        return self.nested_definition(task) if task.properties else None

    def parameter_values(self, task: ResourceContext) -> dict[str, Any]:
        """Return the parameter values, excluding nulls and internal properties."""
        return {
            key: value
            for key, value in task.properties.items()
            if value is not None and key not in {SOURCES, FACADE, REFERENCED_MEMBERS}
        }

    def nested_definition(self, task: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition from the template file.

        As in Heat, null means the parameter's default, or else its type's empty value.
        """
        template, values = load_document(self.text(task)), self.parameter_values(task)
        if nulls := [key for key, value in task.properties.items() if value is None]:
            declared = parse_template(template).parameters
            defaults = stacks.load_definition(
                task.stack["definition"]
            ).environment.parameter_defaults
            for key in nulls:
                if key in declared and defaults.get(key, declared[key].get("default")) is None:
                    values[key] = EMPTY.get(str(declared[key].get("type")), "")
        return self._build_definition(task, template, values)

    def reference(self, row: Row) -> Any:
        """Return the `OS::stack_id` output, or else the nested stack's ID."""
        return row["attributes"].get("OS::stack_id") or row["physical_id"]


class ResourceGroup(Nested):
    """OS::Heat::ResourceGroup: `count` resources of one definition, named by index."""

    properties: ClassVar = {
        "count": Property("integer", default=1, minimum=0, change=IN_PLACE),
        "index_var": Property(default="%index%", change=IN_PLACE),
        "resource_def": Property("map", required=True, change=IN_PLACE, parts=MEMBER),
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

    def members(self, task: ResourceContext) -> tuple[int, Mapping[str, Any], str, set[str]]:
        """Return the member count, definition, index placeholder and removed names.

        Raises:
            Refused: The count is out of range.
        """
        values = task.properties
        if not 0 <= values["count"] <= GROUP_MAX:
            raise Refused("Refused", f"count must be between 0 and {GROUP_MAX}")
        return values["count"], values["resource_def"], values["index_var"], removed_members(task)

    def resources(self, task: ResourceContext) -> dict[str, Any]:
        """Return the member definitions by name."""
        count, definition, mark, gone = self.members(task)
        if count * json_size(definition) > RESULT_CHARS_MAX:
            raise Refused("Refused", f"{count} members produce too much data for one template")
        numbers = (str(number) for number in itertools.count() if str(number) not in gone)
        names = list(itertools.islice(numbers, count))
        return {name: numbered(definition, mark, name) for name in names}

    def policy(self, task: ResourceContext) -> Mapping[str, Any]:
        """Return the group's update policy."""
        return task.properties.get(POLICY) or {}

    def nested_definition(self, task: ResourceContext) -> StackDefinition:
        """Build the nested stack's definition with all members.

        Under a batch policy, each member depends on the member one batch earlier.
        """
        resources = self.resources(task)
        policy = self.policy(task).get(BATCH if task.row["physical_id"] is None else ROLLING)
        if policy is not None:
            names, size = list(resources), batch_size(policy, len(resources))
            for before, name in zip(names, names[size:], strict=False):
                resources[name] = {**resources[name], "depends_on": before}
        pause_s = (policy or {}).get("pause_time") or 0
        return msgspec.structs.replace(self._group_definition(task, resources), pause_s=pause_s)

    def _group_definition(
        self, task: ResourceContext, resources: dict[str, Any]
    ) -> StackDefinition:
        version = task.stack["definition"]["template"].get(VERSION, VERSIONS[-1])
        return self._build_definition(
            task, {"heat_template_version": version, "resources": resources}, {}
        )

    def examples(self, task: ResourceContext) -> dict[str, Any]:
        """Return a representative member for validation, if one is certain to exist.

        Raises Refused for an invalid count.
        """
        values = task.properties
        if any(values.get(name) is UNKNOWN for name in SIZES):
            return {}
        count, definition, mark, _ = self.members(task)
        return {"0": numbered(definition, mark, "0")} if count else {}

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """Return a definition with the example members whose types are known."""
        resolved_examples = {
            name: example
            for name, example in self.examples(task).items()
            if example is not UNKNOWN
            and not has_unknown(
                [example[part] for part in example.keys() - {"properties", "metadata"}]
            )
        }
        return self._group_definition(task, resolved_examples) if resolved_examples else None

    async def prepare(self, task: ResourceContext) -> None:
        """Load the membership from a snapshot being restored, then validate the group."""
        task.data |= _restored(task).get("members", {})
        await super().prepare(task)

    async def plan(self, task: ResourceContext) -> None:
        """Apply `removal_policies`, which list members by name or by reference ID."""
        if _apply_snapshot_membership(task):
            return
        if policies := task.properties.get("removal_policies"):
            to_remove = {
                str(member) for policy in policies for member in policy.get("resource_list") or ()
            }
            before, member_rows = removed_members(task), await self.member_rows(task)
            gone = {
                row["name"]
                for row in member_rows
                if to_remove & {row["name"], str(member_reference(row))}
            }
            is_append = task.properties["removal_policies_mode"] == "append"
            task.data.setdefault(stacks.REMOVED_BEFORE_UPDATE, sorted(before))
            task.data["gone"] = sorted(gone | (before if is_append else before & to_remove))

    async def member_rows(self, task: ResourceContext) -> list[Row]:
        """Return the rows of the group's current members."""
        async with task.service.database.read() as db:
            resource_rows = await stacks.resources_of(db, task.id)
        return [row for row in resource_rows if not row["replaced"]]

    def predict_attributes(self, task: ResourceContext, design: ResolvedTemplate) -> Row:
        """Predict the group's attributes.

        Attributes added by subclasses are unknown if any member changes.
        """
        members, before = resolved_members(design), task.row["attributes"]
        refs = {name: design.reference(name) for name in design.resources}
        predicted = {"refs": list(refs.values()), "refs_map": refs, MEMBERS: members}
        more = before if members == before.get(MEMBERS) else dict.fromkeys(before, UNKNOWN)
        return {**more, **predicted, "removed_rsrc_list": sorted(removed_members(task), key=int)}

    async def get_attributes(self, task: ResourceContext) -> dict[str, Any]:
        """Return the members' references in order, and their attributes."""
        member_rows = sorted(await self.member_rows(task), key=lambda row: int(row["name"]))
        refs = {row["name"]: member_reference(row) for row in member_rows}
        members = {row["name"]: member_attributes(row) for row in member_rows}
        attributes = {"refs": list(refs.values()), "refs_map": refs, MEMBERS: members}
        return {**attributes, "removed_rsrc_list": sorted(removed_members(task), key=int)}


def _restored(task: ResourceContext) -> Row:
    """Return the part of an unfinished restore that applies to this nested stack."""
    return restore.part(
        restore.order_of(task.stack["definition"]), task.row["name"], task.row["type"]
    )


def _apply_snapshot_membership(task: ResourceContext) -> bool:
    """Apply a snapshot's membership and return True if the group is being restored.

    If a failed restore is abandoned, the earlier membership is put back.
    """
    restored, before = _restored(task), task.data.pop("unrestored", None)
    members = {name: task.data.pop(name) for name in MEMBERSHIP if name in task.data}
    if before is not None and task.row["status"] == stacks.FAILED:
        members = before
    is_now = restore.is_pending(restored, task.row)
    task.data |= {**restored["members"], "unrestored": members} if is_now else members
    return is_now


def outputs_in(text: str) -> set[str]:
    """Return the output names in a template's text. Raises TemplateFault."""
    return set(section(load_document(text).get("outputs"), "outputs"))


FILE = File()
KINDS: dict[str, ResourceType] = {
    "OS::Heat::Stack": Stack(),
    "OS::Heat::ResourceGroup": ResourceGroup(),
}
