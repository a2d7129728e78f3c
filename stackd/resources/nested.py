"""Stacks within stacks: `OS::Heat::Stack`, templates by their files' names, and groups of like resources.

A nested stack is a stack with an owner. It is worked on by the job of the outermost one, so there is one who cancels, and one tree of reasons.
"""

from __future__ import annotations

import itertools
import re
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
    NEEDED_TEXT,
    Property,
    ResourceContext,
    ResourceType,
    coerce_property,
)
from stackd.restore import MEMBERSHIP
from stackd.template.definition import (
    FAILURES,
    LATER,
    MEMBERS,
    REFERENCE,
    ResolvedTemplate,
    StackDefinition,
    secrets_of,
)
from stackd.template.environment import Environment
from stackd.template.functions import RESULT_CHARS_MAX, UNKNOWN, attributes_in, has_unknown, weight
from stackd.template.hot import GUESS, VERSION, VERSIONS, loaded, section
from stackd.template.languages import parsed
from stackd.template.yaql_client import Expressions

GROUP_MAX = 1000
SOURCES = "OS::sources"  # a property of ours: by what files and environment are known
FACADE = "OS::facade"  # another: what the stack within may ask of the resource that it is
ASKED = "OS::asked"  # another: resources within of which those around it need to be told
POLICY = "OS::update_policy"  # another: how many members of a group are made or changed at a time
MEMBER = {"type": NEEDED_TEXT, "properties": Property("map"), "metadata": Property("map")}
SIZES = ("count", "index_var", "min_size", "max_size", "desired_capacity")  # what `members` asks
EMPTY = {"number": 0, "boolean": False, "json": "{}"}  # values of parameters, where that is not ""
RESTORED = "OS::restored"  # why it is changed when a restoration has not come to it yet
TEMPLATE_PATH = "OS::template"  # Reported as changed if the type resolves to another file.
ROLLING, BATCH = "rolling_update", "batch_create"
BATCHES = Property(
    "map",
    change=IN_PLACE,
    parts={
        "max_batch_size": Property("integer", least=1),
        "min_in_service": Property("integer", least=0),
        "pause_time": Property("number", least=0, description="seconds"),
    },
)
AMAZONS = {
    "MaxBatchSize": "max_batch_size",
    "MinInstancesInService": "min_in_service",
    "PauseTime": "pause_time",
}
DURATION = re.compile(r"PT(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,9})S)?")


class Nested(ResourceType):
    """What is made of a template of its own."""

    only_waits = any_attribute = True

    def wanted(self, task: ResourceContext) -> StackDefinition:
        """What the inner stack is to be. Raises TemplateFault."""
        raise NotImplementedError

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """So much of that as is judged beforehand, of properties that may be UNKNOWN; None for nothing. Raises Refused."""
        del task
        return None

    async def prepare(self, task: ResourceContext) -> None:
        """Raise TemplateFault for what cannot be a stack."""
        await custom_constraints.check(task, await task.service.offload(self._check, task))

    def _check(self, task: ResourceContext) -> ResolvedTemplate:
        facts = {"name": task.own_name(), "id": "", "project_id": task.stack["project_id"]}
        return ResolvedTemplate(self.wanted(task), stacks.facts_of(facts), evaluate=Expressions())

    async def create(self, task: ResourceContext) -> str:
        """Begin the inner stack, in the transaction of the outer one."""
        owner = task.stack
        await self._check_depth(task)
        inner = stacks.new_row(
            task.service,
            task.own_name(),
            owner["project_id"],
            owner["user_id"],
            owner_id=owner["id"],
            root_id=owner["root_id"],
            timeout_min=self.timeout_min(task),
            wanted=msgspec.to_builtins(self.wanted(task)),
        )
        async with task.service.database.write() as db:
            await stacks.insert(db, task.service, inner)
        return str(inner["id"])

    async def adopt(self, task: ResourceContext) -> str:
        """A new stack that takes up all that was in the other one."""
        within = task.data.pop("within", {})
        made = await self.create(task)
        async with task.service.database.write() as db:
            inner = await stacks.get(db, made)
            await rows.update(db, stacks.TABLE, made, {"action": stacks.ADOPT})
            await abandon_adopt.adopt(db, task.service, inner, within)
        return made

    def timeout_min(self, task: ResourceContext) -> int | None:
        """How long what is done with it may take: as long as with all around it."""
        found: int | None = task.stack["timeout_min"]
        return found

    async def _change(self, task: ResourceContext, inner: Row, action: str, **columns: Any) -> None:
        """Begin to do something with its stack."""
        columns |= {"action": action, "status": stacks.IN_PROGRESS}
        columns |= {"revision": inner["revision"] + 1, "begun_us": task.service.now_us()}
        columns |= {"reason": f"Stack {action} started", "timeout_min": self.timeout_min(task)}
        async with task.service.database.write() as db:
            await stacks.change(db, task.service, inner, **columns)

    async def act(self, task: ResourceContext, action: str) -> None:
        """The same with all in it."""
        await self._change(task, await self.inner(task), action)

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """When it has been done with all in it."""
        del action
        return await self.is_ready(task)

    async def _check_depth(self, task: ResourceContext) -> None:
        depth, above = 1, task.stack
        async with task.service.database.read() as db:
            while above["owner_id"] is not None:
                depth, above = depth + 1, await stacks.get(db, above["owner_id"])
        if depth > stacks.DEPTH_MAX:
            raise Refused("RequestLimitExceeded", f"Recursion depth exceeds {stacks.DEPTH_MAX}.")

    async def inner(self, task: ResourceContext) -> Row:
        """Its stack. Raises NotFound."""
        async with task.service.database.read() as db:
            row = await rows.by_id(db, stacks.TABLE, task.id)
        if row is None or row["deleted_us"]:
            raise NotFound("NotFound", "the nested stack has gone")
        return stacks.with_files(row, task.stack["wanted"]["files"])

    async def is_ready(self, task: ResourceContext) -> bool:
        """When all in it is; a failure's reason begins where it was."""
        inner = await self.inner(task)
        if inner["status"] == stacks.FAILED:
            raise Refused("Failed", inner["reason"])
        return bool(inner["status"] == stacks.COMPLETE)

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """All in it is looked at, too."""
        await self.inner(task)
        return {SOURCES: None}

    async def plan(self, task: ResourceContext) -> None:
        """What a change decides before `wanted` is asked, into `task.data`. It only reads: a preview asks it, too."""

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """It becomes what its template says now."""
        del changed
        await self.plan(task)
        wanted = msgspec.to_builtins(self.wanted(task))
        inner = await self.inner(task)
        grown_bytes = quota.size_of(wanted) - inner["brief"].get("bytes", 0)
        async with task.service.database.read() as db:
            await quota.check_within(db, inner["project_id"], grown_bytes)
        await self._change(task, inner, stacks.UPDATE, wanted=wanted)

    async def remove(self, task: ResourceContext) -> None:
        """All in it goes, then it."""
        inner = await self.inner(task)
        if inner["action"] != stacks.DELETE or inner["status"] == stacks.FAILED:
            removers = admin_rights.admins_of(task.stack)
            wanted = {**inner["wanted"], "files": {}, "removers": removers}
            await self._change(task, inner, stacks.DELETE, wanted=wanted)

    async def release(self, task: ResourceContext) -> None:
        """A stack of its own from now on, which its users change and delete."""
        inner = await self.inner(task)
        own: Row = {"owner_id": None, "root_id": inner["id"], "wanted": inner["wanted"]}
        async with task.service.database.write() as db:
            hides = await stacks.hides(db, inner["root_id"])  # it may be made of that
            inner["brief"] = {**inner["brief"], "hides": hides}
            within = [inner["id"]]
            while within:
                below = await rows.filter_in(db, stacks.TABLE, "owner_id", within)
                within = [one["id"] for one in below]
                belongs = stacks.TABLE.c.id.in_(within)
                await rows.update_where(db, stacks.TABLE, {"root_id": inner["id"]}, belongs)
            alone = await stacks.change(db, task.service, inner, **own)
            if alone["status"] == stacks.IN_PROGRESS:
                await stacks.enqueue(db, task.service, alone)

    async def is_gone(self, task: ResourceContext) -> bool:
        """Its stack has been deleted."""
        try:
            inner = await self.inner(task)
        except NotFound:
            return True
        if inner["status"] == stacks.FAILED:
            raise Refused("Failed", inner["reason"])
        return False

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """Nothing, for who does not look into it."""
        del after, changed
        return dict.fromkeys(told.keys() - {FAILURES, MEMBERS}, UNKNOWN) | {LATER: True}

    def foreseen(self, task: ResourceContext, design: ResolvedTemplate) -> Row:
        """What `tell` will say, of the design within as a preview has left it. Pure."""
        values = {name: design.foreseen(name) for name in design.template.outputs}
        told = {"stack_name": task.own_name(), "OS::stack_id": task.id, **values}
        told["outputs"] = values
        return told | {MEMBERS: _members(design)} if _asked(task) else told

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its outputs, also each by its own name."""
        inner = await self.inner(task)
        async with task.service.database.read() as db:
            held = await stacks.resources_of(db, inner["id"])
        outputs = await task.service.offload(stacks.outputs, inner, held)
        told = {**outputs.values, "outputs": outputs.values}
        told = {"stack_name": inner["name"], "OS::stack_id": inner["id"], **told}
        if asked := _asked(task):
            current = (row for row in held if not row["replaced"])
            told[MEMBERS] = {row["name"]: _told(row) for row in current if row["name"] in asked}
        return {**told, FAILURES: outputs.failures} if outputs.failures else told

    def _inside(
        self, task: ResourceContext, template: dict[str, Any], parameters: dict[str, Any]
    ) -> StackDefinition:
        above = stacks.load_definition(task.stack["wanted"])
        registry = above.environment.within(task.row["name"], task.row["kind"])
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
    """OS::Heat::Stack."""

    properties: ClassVar = {
        "template": Property(required=True, change=IN_PLACE),
        "parameters": Property("map", default={}, change=IN_PLACE),
        "timeout": Property("integer", change=IN_PLACE),
        "context": Property(
            "map", default={}, description="region_name: this cloud's own", change=IN_PLACE
        ),
    }
    attributes: ClassVar = {"stack_name": "", "outputs": "all of them"}

    def check(self, properties: Mapping[str, Any], region: str) -> None:
        """It is made here, of a template that can be. Raises TemplateFault, in Heat's own words."""
        context = properties["context"]
        for name in context if isinstance(context, dict) else ():
            if name != "region_name":
                raise TemplateFault(f"{name} is not built", "context", kind="NotSupported")
        asked = context.get("region_name") if isinstance(context, dict) else None
        if asked not in {None, UNKNOWN, region}:
            text = (
                f'Cannot establish connection to Heat endpoint at region "{asked}" due to '
                f'"public endpoint for orchestration service in {asked} region not found"'
            )
            raise TemplateFault(text, kind="NotSupported")
        try:
            if properties["template"] is not UNKNOWN:
                parsed(loaded(properties["template"]))
        except TemplateFault as error:
            why = error.message.partition(GUESS)[0]
            text = (
                f'Failed validating stack template using Heat endpoint at region "{region}" due to '
                f'"ERROR: {why}"'
            )
            raise TemplateFault(text) from None

    def timeout_min(self, task: ResourceContext) -> int | None:
        """As long as it says itself."""
        return task.properties["timeout"] or super().timeout_min(task)

    def wanted(self, task: ResourceContext) -> StackDefinition:
        """Its own template."""
        given = task.properties
        return self._inside(task, loaded(given["template"]), given["parameters"])

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """All, once the names of its parameters are known."""
        given = task.properties
        return None if UNKNOWN in (given["template"], given["parameters"]) else self.wanted(task)


class File(Nested):
    """A template by the name of its file: its parameters are the properties."""

    any_property = True
    attributes: ClassVar = {"outputs": "all of them", "OS::stack_id": "the stack's own id"}

    def text(self, task: ResourceContext) -> str:
        """The file's. Raises TemplateFault."""
        files, name = task.stack["wanted"]["files"], task.row["kind"]
        if name not in files:
            raise TemplateFault(f'the template "{name}" is not among the files')
        return str(files[name])

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """All, once the names of its properties are known: without them it has none at all."""
        return self.wanted(task) if task.properties else None

    def given(self, task: ResourceContext) -> dict[str, Any]:
        """Values of its parameters, but for nulls."""
        return {
            key: one
            for key, one in task.properties.items()
            if one is not None and key not in {SOURCES, FACADE, ASKED}
        }

    def wanted(self, task: ResourceContext) -> StackDefinition:
        """The file's template. As in Heat, null is a parameter's default, or else its empty value."""
        template, given = loaded(self.text(task)), self.given(task)
        if nulls := [key for key, one in task.properties.items() if one is None]:
            declared = parsed(template).parameters
            defaults = stacks.load_definition(task.stack["wanted"]).environment.parameter_defaults
            for key in nulls:
                if key in declared and defaults.get(key, declared[key].get("default")) is None:
                    given[key] = EMPTY.get(str(declared[key].get("type")), "")
        return self._inside(task, template, given)

    def reference(self, row: Row) -> Any:
        """What its output OS::stack_id says, or the stack's own id."""
        return row["attributes"].get("OS::stack_id") or row["physical_id"]


class ResourceGroup(Nested):
    """OS::Heat::ResourceGroup: as many of one kind as `count` says, named by their numbers."""

    properties: ClassVar = {
        "count": Property("integer", default=1, least=0, change=IN_PLACE),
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
        "refs": "what stands for each",
        "refs_map": "the same by name",
        "attributes": "of an attribute, the values of all by name",
        "removed_rsrc_list": "names that are not used any more",
    }

    def members(self, task: ResourceContext) -> tuple[int, Mapping[str, Any], str, set[str]]:
        """How many, of what, where their numbers go, and which are to have gone. Raises Refused."""
        given = task.properties
        if not 0 <= given["count"] <= GROUP_MAX:
            raise Refused("Refused", f"count must be 0 to {GROUP_MAX}")
        return given["count"], given["resource_def"], given["index_var"], _removed(task)

    def resources(self, task: ResourceContext) -> dict[str, Any]:
        """All in it, by name."""
        count, definition, mark, gone = self.members(task)
        if count * weight(definition) > RESULT_CHARS_MAX:
            raise Refused("Refused", f"{count} of them are too much for one template")
        numbers = (str(number) for number in itertools.count() if str(number) not in gone)
        names = list(itertools.islice(numbers, count))
        return {name: _numbered(definition, mark, name) for name in names}

    def policy(self, task: ResourceContext) -> Mapping[str, Any]:
        """What its template says of how it is changed."""
        return task.properties.get(POLICY) or {}

    def wanted(self, task: ResourceContext) -> StackDefinition:
        """A template with so many resources. Where few may be worked on at a time, each one waits for an earlier one."""
        resources = self.resources(task)
        policy = self.policy(task).get(BATCH if task.row["physical_id"] is None else ROLLING)
        if policy is not None:
            names, size = list(resources), batch_size(policy, len(resources))
            for before, name in zip(names, names[size:], strict=False):
                resources[name] = {**resources[name], "depends_on": before}
        pause_s = (policy or {}).get("pause_time") or 0
        return msgspec.structs.replace(self._of(task, resources), pause_s=pause_s)

    def _of(self, task: ResourceContext, resources: dict[str, Any]) -> StackDefinition:
        version = task.stack["wanted"]["template"].get(VERSION, VERSIONS[-1])
        return self._inside(task, {"heat_template_version": version, "resources": resources}, {})

    def examples(self, task: ResourceContext) -> dict[str, Any]:
        """Members that stand for all: the first, if there is sure to be one. Raises Refused."""
        given = task.properties
        if any(given.get(name) is UNKNOWN for name in SIZES):
            return {}
        count, definition, mark, _ = self.members(task)
        return {"0": _numbered(definition, mark, "0")} if count else {}

    def sample(self, task: ResourceContext) -> StackDefinition | None:
        """Its examples, as far as their types are known."""
        known = {
            name: one
            for name, one in self.examples(task).items()
            if one is not UNKNOWN
            and not has_unknown([one[part] for part in one.keys() - {"properties", "metadata"}])
        }
        return self._of(task, known) if known else None

    async def prepare(self, task: ResourceContext) -> None:
        """It may be one that a snapshot brings back."""
        task.data |= _restored(task).get("members", {})
        await super().prepare(task)

    async def plan(self, task: ResourceContext) -> None:
        """Those that are to go for good are told by their names, or by what stands for them."""
        if _recall(task):
            return
        if policies := task.properties.get("removal_policies"):
            asked = {str(one) for policy in policies for one in policy.get("resource_list") or ()}
            before, held = _removed(task), await self.held(task)
            gone = {row["name"] for row in held if asked & {row["name"], str(_reference(row))}}
            kept = task.properties["removal_policies_mode"] == "append"
            task.data.setdefault(stacks.GONE_BEFORE, sorted(before))
            task.data["gone"] = sorted(gone | (before if kept else before & asked))

    async def held(self, task: ResourceContext) -> list[Row]:
        """Rows of all in it."""
        async with task.service.database.read() as db:
            every = await stacks.resources_of(db, task.id)
        return [row for row in every if not row["replaced"]]

    def foreseen(self, task: ResourceContext, design: ResolvedTemplate) -> Row:
        """See the base; what kinds of groups tell besides is not known when a member changes."""
        members, before = _members(design), task.row["attributes"]
        refs = {name: design.reference(name) for name in design.resources}
        told = {"refs": list(refs.values()), "refs_map": refs, MEMBERS: members}
        more = before if members == before.get(MEMBERS) else dict.fromkeys(before, UNKNOWN)
        return {**more, **told, "removed_rsrc_list": sorted(_removed(task), key=int)}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """What stands for each, in their order, and what each tells."""
        held = sorted(await self.held(task), key=lambda row: int(row["name"]))
        refs = {row["name"]: _reference(row) for row in held}
        members = {row["name"]: _told(row) for row in held}
        told = {"refs": list(refs.values()), "refs_map": refs, MEMBERS: members}
        return {**told, "removed_rsrc_list": sorted(_removed(task), key=int)}


def _restored(task: ResourceContext) -> Row:
    """What a restoration that has not ended says of a stack within."""
    return restore.part(restore.of(task.stack["wanted"]), task.row["name"], task.row["type"])


def _recall(task: ResourceContext) -> bool:
    """Whether a group is restored now, and has the members of the snapshot. When that has failed and is given up, it has those from before."""
    said, before = _restored(task), task.data.pop("unrestored", None)
    members = {name: task.data.pop(name) for name in MEMBERSHIP if name in task.data}
    if before is not None and task.row["status"] == stacks.FAILED:
        members = before
    is_now = restore.is_owed(said, task.row)
    task.data |= {**said["members"], "unrestored": members} if is_now else members
    return is_now


def _reference(row: Row) -> Any:
    """How others name a resource."""
    return row["data"].get("reference", row["physical_id"])


def _told(row: Row) -> dict[str, Any]:
    """What a resource within tells whoever is around it."""
    return {**row["attributes"], REFERENCE: _reference(row)}


def _members(design: ResolvedTemplate) -> dict[str, Any]:
    """The same for all that a design knows of."""
    known = design.known.items()
    told = {name: {**one.attributes, REFERENCE: one.reference} for name, one in known}
    return {name: told.get(name, UNKNOWN) for name in design.resources}


def _asked(task: ResourceContext) -> set[str]:
    """Names of resources within that the template around them asks for, as `resource.NAME`."""
    every = attributes_in(task.stack["wanted"]["template"])
    mine = [attribute for name, attribute in every if name == task.row["name"]]
    return {one.split(".")[1] for one in mine if one.startswith("resource.")}


def _removed(task: ResourceContext) -> set[str]:
    """Names of a group that are not used any more."""
    return set(task.data.get("gone", ()))


class ResourceChain(ResourceGroup):
    """OS::Heat::ResourceChain: one resource of each type in a list, with the same properties, at once or one after the other."""

    properties: ClassVar = {
        "resources": Property("list", required=True, change=IN_PLACE),
        "resource_properties": Property("map", default={}, change=IN_PLACE),
        "concurrent": Property("boolean", default=False, change=IN_PLACE),
    }

    def resources(self, task: ResourceContext) -> dict[str, Any]:
        """All in it, by number."""
        given, found = task.properties, dict[str, Any]()
        for number, kind in enumerate(given["resources"]):
            found[str(number)] = {"type": kind, "properties": given["resource_properties"]}
            if number and not given["concurrent"]:
                found[str(number)]["depends_on"] = str(number - 1)
        return found

    def examples(self, task: ResourceContext) -> dict[str, Any]:
        """Each type once."""
        given = task.properties
        several = () if given["resources"] is UNKNOWN else given["resources"]
        first = {str(kind): (number, kind) for number, kind in reversed(list(enumerate(several)))}
        if len(first) * weight(given["resource_properties"]) > RESULT_CHARS_MAX:
            return {}
        return {
            str(number): {"type": kind, "properties": given["resource_properties"]}
            for number, kind in sorted(first.values())
        }


def checked_policy(given: Any, place: str) -> dict[str, Any]:
    """An update policy of a group, in Heat's own words, as far as it is known. Raises TemplateFault."""
    if given is UNKNOWN:
        return dict.fromkeys((BATCH, ROLLING), UNKNOWN)
    found = {}
    for name, one in section(given, place).items():
        said = one or {}
        if name in {"RollingUpdate", "AutoScalingRollingUpdate"}:
            if said is not UNKNOWN:
                told = section(said, f"{place}.{name}")
                said = {AMAZONS.get(part, part): _seconds(value) for part, value in told.items()}
        elif name not in {ROLLING, BATCH}:
            raise TemplateFault(f"{name} is not built", place, kind="NotSupported")
        found[BATCH if name == BATCH else ROLLING] = coerce_property(
            BATCHES, said, f"{place}.{name}"
        )
    return found


def _seconds(value: Any) -> Any:
    """Those of a duration as ISO 8601 has it; anything else stays what it is."""
    found = DURATION.fullmatch(value) if isinstance(value, str) else None
    if found is None:
        return value
    hours, minutes, seconds = (int(one or 0) for one in found.groups())
    return (hours * 60 + minutes) * 60 + seconds


def batch_size(policy: Mapping[str, int], count: int) -> int:
    """How many of so many may be worked on at a time. Pure."""
    free = count - (policy.get("min_in_service") or 0)
    return max(1, min(policy.get("max_batch_size") or 1, free))


def _numbered(value: Any, mark: str, number: str) -> Any:
    if isinstance(value, str):
        return value.replace(mark, number)
    if isinstance(value, list):
        return [_numbered(one, mark, number) for one in value]
    if isinstance(value, dict):
        return {
            _numbered(name, mark, number): _numbered(one, mark, number)
            for name, one in value.items()
        }
    return value


def outputs_in(text: str) -> set[str]:
    """Names of what a template's text tells. Raises TemplateFault."""
    return set(section(loaded(text).get("outputs"), "outputs"))


FILE = File()
KINDS: dict[str, ResourceType] = {
    "OS::Heat::Stack": Stack(),
    "OS::Heat::ResourceGroup": ResourceGroup(),
    "OS::Heat::ResourceChain": ResourceChain(),
}
