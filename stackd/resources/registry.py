"""All types of resources."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cache, partial
from typing import Any, ClassVar

from core.sql.rows import Row
from stackd.db.stacks import BROKEN_OFF, CHECK, UNTOUCHED
from stackd.fault import TemplateFault
from stackd.resources import (
    alarm,
    amazon_compute,
    amazon_network,
    amazon_scaling,
    amazon_stack,
    amazon_user,
    container,
    deployment,
    heat,
    identity,
    ignored_changes,
    nested,
    network,
    nova_admin,
    quota,
    router,
    scaling,
    server,
    unsupported,
    volume,
    wait_conditions,
)
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
)
from stackd.resources.rest_resource import ApiKind
from stackd.restore import HELD, is_owed
from stackd.template.definition import CONSOLES, ResolvedTemplate
from stackd.template.environment import is_template
from stackd.template.functions import NOTHING, UNKNOWN, attributes_in, has_unknown
from stackd.template.hot import nearest, section

KINDS: Mapping[str, ResourceType] = {
    **alarm.KINDS,
    **amazon_compute.KINDS,
    **amazon_network.KINDS,
    **amazon_scaling.KINDS,
    **amazon_stack.KINDS,
    **amazon_user.KINDS,
    **container.KINDS,
    **deployment.KINDS,
    **nova_admin.KINDS,
    **heat.KINDS,
    **identity.KINDS,
    **nested.KINDS,
    **network.KINDS,
    **quota.KINDS,
    **router.KINDS,
    **scaling.KINDS,
    **server.KINDS,
    **volume.KINDS,
    **wait_conditions.KINDS,
}


class External(ResourceType):
    """What another type's resource stands for although nobody here has made it: it is looked at, and nothing else."""

    properties: ClassVar = {"id": Property(required=True, change=REPLACE)}

    def _other(self, task: ResourceContext) -> ResourceType:
        return KINDS[task.properties["kind"]]

    async def create(self, task: ResourceContext) -> str:
        """It must be there."""
        name = str(task.properties["id"])
        found = ResourceContext(
            task.service, task.stack, {**task.row, "physical_id": name}, task.properties
        )
        await self._other(task).live(found)
        return name

    async def act(self, task: ResourceContext, action: str) -> None:
        """It is still there, when that is asked."""
        if action == CHECK:
            await self.create(task)

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """What its own type tells."""
        kind = self._other(task)
        usual = {name: one.default for name, one in kind.properties.items()}
        return await kind.tell(ResourceContext(task.service, task.stack, task.row, usual))


OUTSIDE, EXTERNAL = "OS::external", External()


def check_external(target: str, row: Row) -> None:
    """What a stack has made stays its own: given away, it would be removed as what was replaced. Raises TemplateFault."""
    if target == OUTSIDE and row["physical_id"] and row["kind"] != OUTSIDE:
        text = f"Update to property external_id of {row['name']} is not supported"
        raise TemplateFault(text, kind="NotSupported")


def properties_of(design: ResolvedTemplate, name: str) -> tuple[str, ResourceType, dict[str, Any]]:
    """What a resource really is, and its properties as far as they are known: who previews and who does it ask here. Raises TemplateFault."""
    definition, place = design.resources[name], f"resources.{name}"
    target = design.environment.type_of(name, definition.type)
    kind = kind_of(target, place)
    if definition.external_id is not None:
        if not isinstance(kind, (ApiKind, heat.TestResource)):  # whose owner its service knows
            text = f"external_id is not built for {target}"
            raise TemplateFault(text, place, kind="NotSupported")
        return (
            OUTSIDE,
            EXTERNAL,
            {"id": design.value(definition.external_id, place), "kind": target},
        )
    given = _given(design, name)
    if given is None:
        return target, kind, dict.fromkeys(kind.properties, UNKNOWN)
    found = kind.checked(given, f"{place}.properties")
    if definition.deletion_policy == "Snapshot" and not kind.can_be_copied(found):
        text = '"Snapshot" deletion policy not supported: it is for volumes, and servers with an image that take no volume along'
        raise TemplateFault(text, f"{place}.deletion_policy")
    if isinstance(kind, nested.Stack):
        kind.check(found, design.region)
    if isinstance(kind, nested.Nested):  # it changes with what it is made of, too
        found[nested.SOURCES] = design.sources
        if asked := design.asked_within.get(name):
            found[nested.ASKED] = sorted(asked)
        if definition.metadata or definition.deletion_policy != "Delete":
            metadata = design.value(definition.metadata, f"{place}.metadata")
            found[nested.FACADE] = {
                "metadata": metadata,
                "deletion_policy": definition.deletion_policy,
            }
    if definition.update_policy:
        if not isinstance(kind, nested.ResourceGroup):
            text = f"update_policy is not built for {target}"
            raise TemplateFault(text, place, kind="NotSupported")
        policy = design.value(definition.update_policy, f"{place}.update_policy")
        found[nested.POLICY] = nested.checked_policy(policy, f"{place}.update_policy")
    return target, kind, found


def _given(design: ResolvedTemplate, name: str) -> dict[str, Any] | None:
    """A resource's properties without functions; None when not even their names are known. Raises TemplateFault, for a parameter that is none in Heat's own words."""
    found, place = {}, f"resources.{name}.properties"
    given = design.resources[name].properties
    if design.is_function(given):
        whole = design.value(given, place)
        return None if whole is UNKNOWN else section(whole, place)
    for key, raw in given.items():
        try:
            found[key] = design.value(raw, f"{place}.{key}")
        except TemplateFault as error:
            if error.code != "UserParameterMissing":
                raise
            text = f"Property error: : {place}.{key}: : {error.message}"
            raise TemplateFault(text, kind=error.code) from None
    return {key: one for key, one in found.items() if one is not NOTHING}


def check(
    design: ResolvedTemplate, borne: Collection[str] = (), *, is_within: bool = False
) -> dict[str, str]:
    """Raise TemplateFault for what is wrong in any resource's properties, and for attributes that nobody tells.

    Faults of the kinds that are `borne` are told instead, by the names of their resources, which are judged no further. Outputs of a stack
    within may ask a template for what it does not tell: that is often one of several for a type, and Heat makes the stack.
    """
    found = {}
    for name in design.resources:
        try:
            properties_of(design, name)
        except TemplateFault as error:
            if error.code not in borne:
                raise
            found[name] = error.message
    outputs_in = cache(nested.outputs_in)  # each file is read once
    for place, name, attribute in _asked(design):
        is_output = place.startswith("outputs.")
        if attribute == CONSOLES and not is_output:
            raise TemplateFault(f"{CONSOLES} hold for minutes: outputs alone have them", place)
        if name not in design.resources or name in found:
            continue
        target = design.environment.type_of(name, design.resources[name].type)
        if not (is_within and is_output and is_template(target)):
            _check_attribute(design, name, target, attribute, place, outputs_in)
    design.check_outputs()
    return found


def _asked(design: ResolvedTemplate) -> Iterator[tuple[str, str, str]]:
    """Places with the resources and attributes that they ask for; not what conditions leave out, nor what `OS::Heat::None` is given."""
    places: dict[str, Any] = {
        f"resources.{name}": one.properties
        for name, one in design.resources.items()
        if not isinstance(KINDS.get(design.environment.type_of(name, one.type)), heat.Nothing)
    }
    for name, one in design.template.outputs.items():
        is_always = one.condition is None
        places[f"outputs.{name}"] = one.value if is_always else {"if": [one.condition, one.value]}
    for place, value in places.items():
        if any(attributes_in(value)):
            has_if = design.is_function({"if": None})
            holds = partial(design.holds, place=place) if has_if else None
            yield from ((place, *one) for one in attributes_in(value, holds))


def _check_attribute(
    design: ResolvedTemplate,
    name: str,
    target: str,
    attribute: str,
    place: str,
    outputs_in: Callable[[str], set[str]],
) -> None:
    kind = kind_of(target, f"resources.{name}")
    told = {*kind.attributes, "show"}
    if isinstance(kind, nested.File):
        told |= outputs_in(design.file(target))
    elif kind.any_attribute:
        return
    if attribute not in told and not attribute.startswith("resource."):
        text = (
            f"The Referenced Attribute ({name} {attribute}) is incorrect.{nearest(attribute, told)}"
        )
        raise TemplateFault(text, place, kind="InvalidTemplateAttribute")


def plan_update(
    row: Row, target: str, after: Mapping[str, Any], live: Mapping[str, Any], said: Row
) -> tuple[bool, dict[str, str]]:
    """Whether a resource stays the same one, and which properties change: who previews and who does it ask here. Pure.

    `live` is what has been found other than it was made, `said` what a restoration says of it.
    """
    if row["physical_id"] is None or not is_same_type(row["kind"], target):
        return False, {}
    kind = kind_of(target, row["name"])
    in_effect = ignored_changes.still_in_effect(row, after)
    changes = kind.change({**row["properties"], **in_effect, **live}, after)
    if row["kind"] != target and isinstance(kind, nested.File):
        changes[nested.TEMPLATE_PATH] = IN_PLACE
    if is_owed(said, row) and HELD in said:  # as if it were given another source
        changes = kind.change(after, {**after, said[HELD]["property"]: said[HELD]["id"]}) | changes
        # Restoring a snapshot is an explicit request to discard the current contents.
        changes |= {name: REPLACE for name in changes if changes[name] == UNSUPPORTED}
    elif is_owed(said, row):
        changes[nested.RESTORED] = IN_PLACE
    return not is_broken(row) and REPLACE not in changes.values(), changes


def is_same_type(first: str, second: str) -> bool:
    """Return True if two resolved type names have the same implementation.

    Aliases of a type are the same type. So are all template files: clients name them by absolute
    path, and the nested stack compares the resources in them.
    """
    return first == second or type(kind_of(first, "")) is type(kind_of(second, ""))


class UnsupportedUpdate(TemplateFault):
    """An update that can neither be applied in place nor justify a replacement."""


def check_supported(
    name: str, type_name: str, changes: Mapping[str, str], after: Mapping[str, Any]
) -> None:
    """Raise UnsupportedUpdate if resource `name` cannot apply `changes` in place.

    A property whose new value in `after` is not yet known passes, because it may be unchanged.
    """
    rejected = [
        key for key in changes if changes[key] == UNSUPPORTED and not has_unknown(after.get(key))
    ]
    if rejected:
        message = (
            f"Update to properties {', '.join(rejected)} of {name} ({type_name}) is not supported. "
            "Revert the change, or rename the resource to replace it."
        )
        raise UnsupportedUpdate(message, kind="NotSupported")


def is_broken(row: Row) -> bool:
    """Whether another resource is to take a resource's place whatever its properties are: it was never made, or somebody said that it is not well.

    One that a change has failed of is there, with all that it holds; so is one that cannot be suspended or removed, or whose check was broken off.
    In a stack within, each resource is judged by itself. Pure.
    """
    if row["status"] != "FAILED" or row["action"] in {"UPDATE", "SUSPEND", "RESUME", "SNAPSHOT"}:
        return False
    if row["action"] == "DELETE" and row["data"].get(UNTOUCHED):
        return False
    is_stack = row["physical_id"] and isinstance(kind_of(row["kind"], row["name"]), nested.Nested)
    is_unjudged = row["action"] == CHECK and row["reason"] == BROKEN_OFF
    return not (is_stack or is_unjudged) or bool(row["data"].get("marked"))


def kind_of(name: str, place: str) -> ResourceType:
    """A type by its name, which may be that of a template. Raises TemplateFault."""
    if name in KINDS:
        return KINDS[name]
    if name == OUTSIDE:
        return EXTERNAL
    if is_template(name):
        return nested.FILE
    unsupported.check(name, place)
    text = f"The Resource Type ({name}) could not be found.{nearest(name, KINDS)}"
    raise TemplateFault(text, place, kind="ResourceTypeNotFound")
