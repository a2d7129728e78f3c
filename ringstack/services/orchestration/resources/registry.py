"""Registry of all resource types, with property validation and update planning."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cache, partial
from typing import Any, ClassVar

from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import (
    alarm,
    barbican,
    container,
    creation_policy,
    deployment,
    heat,
    identity,
    ignored_changes,
    nested,
    network,
    octavia,
    quota,
    resource_chain,
    router,
    scaling,
    trove,
    unsupported,
    update_policy,
    volume,
    wait_conditions,
    zaqar,
)
from ringstack.services.orchestration.resources.aws import alarm as amazon_alarm
from ringstack.services.orchestration.resources.aws import (
    balancer,
    compute,
    launch,
    messaging,
    roles,
    stack,
    user,
)
from ringstack.services.orchestration.resources.aws import network as amazon_network
from ringstack.services.orchestration.resources.aws import scaling as amazon_scaling
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.nova import admin, server
from ringstack.services.orchestration.resources.rest_resource import RestResource
from ringstack.services.orchestration.restore import SNAPSHOT_KEY, is_pending
from ringstack.services.orchestration.tables.documents import RestoreOrder
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.definition import CONSOLE_URLS, ResolvedTemplate
from ringstack.services.orchestration.template.environment import is_template
from ringstack.services.orchestration.template.functions import attributes_in
from ringstack.services.orchestration.template.hot import did_you_mean, section
from ringstack.services.orchestration.template.resolver import OMITTED, UNKNOWN, has_unknown

RESOURCE_TYPES: Mapping[str, ResourceType] = {
    **alarm.RESOURCE_TYPES,
    **balancer.RESOURCE_TYPES,
    **amazon_alarm.RESOURCE_TYPES,
    **compute.RESOURCE_TYPES,
    **launch.RESOURCE_TYPES,
    **messaging.RESOURCE_TYPES,
    **amazon_network.RESOURCE_TYPES,
    **roles.RESOURCE_TYPES,
    **amazon_scaling.RESOURCE_TYPES,
    **stack.RESOURCE_TYPES,
    **user.RESOURCE_TYPES,
    **barbican.RESOURCE_TYPES,
    **container.RESOURCE_TYPES,
    **deployment.RESOURCE_TYPES,
    **admin.RESOURCE_TYPES,
    **heat.RESOURCE_TYPES,
    **identity.RESOURCE_TYPES,
    **nested.RESOURCE_TYPES,
    **resource_chain.RESOURCE_TYPES,
    **network.RESOURCE_TYPES,
    **octavia.RESOURCE_TYPES,
    **quota.RESOURCE_TYPES,
    **router.RESOURCE_TYPES,
    **scaling.RESOURCE_TYPES,
    **server.RESOURCE_TYPES,
    **trove.RESOURCE_TYPES,
    **volume.RESOURCE_TYPES,
    **wait_conditions.RESOURCE_TYPES,
    **zaqar.RESOURCE_TYPES,
}


class External(ResourceType):
    """Externally managed resource (`external_id`), which the stack only reads."""

    properties: ClassVar = {"id": Property(required=True, change=REPLACE)}

    def _underlying_type(self, context: ResourceContext) -> ResourceType:
        return RESOURCE_TYPES[context.properties["kind"]]

    async def create(self, context: ResourceContext) -> str:
        """Verify that the external resource exists and return its ID."""
        physical_id = str(context.properties["id"])
        row: ResourceRow = {**context.row, "physical_id": physical_id}
        external_context = ResourceContext(context.service, context.stack, row, context.properties)
        await self._underlying_type(context).live_properties(external_context)
        return physical_id

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Verify on a check action that the resource still exists."""
        if action == stacks.CHECK:
            await self.create(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the attributes as the underlying resource type reports them."""
        resource_type = self._underlying_type(context)
        defaults = {name: schema.default for name, schema in resource_type.properties.items()}
        return await resource_type.get_attributes(
            ResourceContext(context.service, context.stack, context.row, defaults)
        )


EXTERNAL_TYPE, EXTERNAL = "OS::external", External()


def deletion_policy_of(row: ResourceRow) -> str:
    """Return the effect of a resource's removal from its stack: Delete, Retain or Snapshot."""
    return "Retain" if row["resolved_type"] == EXTERNAL_TYPE else row["deletion_policy"]


def check_external(target: str, row: ResourceRow) -> None:
    """Raise TemplateFault if a managed resource would become external.

    The change would count as a replacement and delete the original resource.
    """
    if target == EXTERNAL_TYPE and row["physical_id"] and row["resolved_type"] != EXTERNAL_TYPE:
        text = f"Update to property external_id of {row['name']} is not supported"
        raise TemplateFault(text, kind="NotSupported")


def resolve_resource(
    resolved: ResolvedTemplate, name: str
) -> tuple[str, ResourceType, dict[str, Any]]:
    """Return a resource's resolved type name, type and currently known properties.

    Both previews and updates call this.

    Raises:
        TemplateFault: The resource's definition is invalid.
    """
    definition, location = resolved.resources[name], f"resources.{name}"
    target = resolved.environment.type_of(name, definition.type)
    resource_type = resource_type_of(target, location)
    if definition.external_id is not None:
        # Only these types have a service that verifies ownership.
        if not isinstance(resource_type, (RestResource, heat.TestResource)):
            text = f"external_id is not supported for {target}"
            raise TemplateFault(text, location, kind="NotSupported")
        external_id = resolved.value(definition.external_id, location)
        return EXTERNAL_TYPE, EXTERNAL, {"id": external_id, "kind": target}
    values = _resolved_properties(resolved, name)
    if values is None:
        return target, resource_type, dict.fromkeys(resource_type.properties, UNKNOWN)
    values = resolved.with_dynamic_references(values)
    validated = resource_type.validate_properties(values, f"{location}.properties")
    if definition.deletion_policy == "Snapshot" and not resource_type.supports_snapshot(validated):
        text = (
            '"Snapshot" deletion policy not supported: it applies only to volumes, and to '
            "servers that boot from an image and delete no volume on termination"
        )
        raise TemplateFault(text, f"{location}.deletion_policy")
    creation_policy.resolve(resolved, name, target)
    if target == creation_policy.WAIT_CONDITION and not definition.creation_policy:
        wait_conditions.require_handle(validated, f"{location}.properties")
    if isinstance(resource_type, nested.InlineStack):
        resource_type.check(validated, resolved.region)
    # A nested stack also changes when its sources do.
    if isinstance(resource_type, nested.NestedStack):
        validated[nested.SOURCES] = resolved.sources_digest
        if referenced := resolved.nested_references.get(name):
            validated[nested.REFERENCED_MEMBERS] = sorted(referenced)
        if definition.metadata or definition.deletion_policy != "Delete":
            metadata = resolved.value(definition.metadata, f"{location}.metadata", {})
            validated[nested.FACADE] = {
                "metadata": metadata,
                "deletion_policy": definition.deletion_policy,
            }
    if definition.update_policy:
        if not isinstance(resource_type, nested.ResourceGroup):
            text = f"update_policy is not supported for {target}"
            raise TemplateFault(text, location, kind="NotSupported")
        policy = resolved.value(definition.update_policy, f"{location}.update_policy", {})
        validated[nested.UPDATE_POLICY] = update_policy.validate_update_policy(
            policy, f"{location}.update_policy"
        )
    return target, resource_type, validated


def _resolved_properties(template: ResolvedTemplate, name: str) -> dict[str, Any] | None:
    """Resolve a resource's properties, or return None if their names are unknown.

    Raises:
        TemplateFault: A function failed. For a missing parameter, the message matches Heat's.
    """
    resolved, location = {}, f"resources.{name}.properties"
    raw_properties = template.resources[name].properties
    if template.is_function(raw_properties):
        all_properties = template.value(raw_properties, location, {})
        return None if all_properties is UNKNOWN else section(all_properties, location)
    for key, raw in raw_properties.items():
        try:
            resolved[key] = template.value(raw, f"{location}.{key}", OMITTED)
        except TemplateFault as error:
            if error.code != "UserParameterMissing":
                raise
            text = f"Property error: : {location}.{key}: : {error.message}"
            raise TemplateFault(text, kind=error.code) from None
    return {key: value for key, value in resolved.items() if value is not OMITTED}


def validate_resources(
    resolved: ResolvedTemplate,
    has_api: Callable[[str], bool],
    warning_codes: Collection[str] = (),
    *,
    is_nested: bool = False,
) -> dict[str, str]:
    """Raise TemplateFault for invalid resource properties or unknown attributes.

    `has_api` returns True for the URL prefix of an enabled API, such as `/load-balancer`.

    An error whose code is in `warning_codes` is not raised. Its message is returned, keyed by
    resource name, and that resource is not checked further.

    With `is_nested`, an output may read an attribute that a template resource does not define. Heat
    allows this too, because one type often has several alternative templates.
    """
    warnings = {}
    for name, definition in resolved.resources.items():
        try:
            if (target := resolved.environment.type_of(name, definition.type)) in RESOURCE_TYPES:
                unsupported.check_enabled(target, f"resources.{name}", has_api)
            resolve_resource(resolved, name)
        except TemplateFault as error:
            if error.code not in warning_codes:
                raise
            warnings[name] = error.message
    outputs_in = cache(nested.outputs_in)  # Parse each file only once.
    for location, name, attribute in _attribute_references(resolved):
        is_output = location.startswith("outputs.")
        if attribute == CONSOLE_URLS and not is_output:
            raise TemplateFault(
                f"{CONSOLE_URLS} expire within minutes and can only be used in stack outputs",
                location,
            )
        if name not in resolved.resources or name in warnings:
            continue
        target = resolved.environment.type_of(name, resolved.resources[name].type)
        if not (is_nested and is_output and is_template(target)):
            _check_attribute(resolved, name, target, attribute, location, outputs_in)
    resolved.check_outputs()
    return warnings


def _attribute_references(resolved: ResolvedTemplate) -> Iterator[tuple[str, str, str]]:
    """Yield (location, resource name, attribute) for each attribute reference.

    References excluded by conditions and properties of `OS::Heat::None` are skipped.
    """
    values_by_location: dict[str, Any] = {
        f"resources.{name}": resource.properties
        for name, resource in resolved.resources.items()
        if not isinstance(
            RESOURCE_TYPES.get(resolved.environment.type_of(name, resource.type)), heat.NoneResource
        )
    }
    for name, output in resolved.template.outputs.items():
        is_unconditional = output.condition is None
        values_by_location[f"outputs.{name}"] = (
            output.value if is_unconditional else {"if": [output.condition, output.value]}
        )
    for location, value in values_by_location.items():
        if any(attributes_in(value)):
            has_if = resolved.is_function({"if": None})
            is_true = partial(resolved.condition_is_true, place=location) if has_if else None
            yield from ((location, *reference) for reference in attributes_in(value, is_true))


def _check_attribute(
    resolved: ResolvedTemplate,
    name: str,
    target: str,
    attribute: str,
    location: str,
    outputs_in: Callable[[str], set[str]],
) -> None:
    resource_type = resource_type_of(target, f"resources.{name}")
    available = {*resource_type.attributes, "show"}
    if isinstance(resource_type, nested.TemplateResource):
        available |= outputs_in(resolved.file(target))
    elif resource_type.any_attribute:
        return
    if attribute not in available and not attribute.startswith("resource."):
        text = (
            f"The Referenced Attribute ({name} {attribute}) is "
            f"incorrect.{did_you_mean(attribute, available)}"
        )
        raise TemplateFault(text, location, kind="InvalidTemplateAttribute")


def plan_update(
    row: ResourceRow,
    target: str,
    after: Mapping[str, Any],
    live: Mapping[str, Any],
    restored: RestoreOrder,
) -> tuple[bool, dict[str, str]]:
    """Return whether a resource can be updated in place, and its property changes.

    Both previews and updates call this. `live` holds the properties that have drifted.
    `restored` is the resource's entry in a snapshot that is being restored.
    """
    if row["physical_id"] is None or not is_same_type(row["resolved_type"], target):
        return False, {}
    resource_type = resource_type_of(target, row["name"])
    in_effect = ignored_changes.still_in_effect(row, after)
    changes = resource_type.update_behaviours({**row["properties"], **in_effect, **live}, after)
    if row["resolved_type"] != target and isinstance(resource_type, nested.TemplateResource):
        changes[nested.TEMPLATE_PATH] = IN_PLACE
    # Treat the restore as a change of the resource's source.
    if is_pending(restored, row) and SNAPSHOT_KEY in restored:
        source = {restored[SNAPSHOT_KEY]["property"]: restored[SNAPSHOT_KEY]["id"]}
        changes = resource_type.update_behaviours(after, {**after, **source}) | changes
        # Restoring a snapshot is an explicit request to discard the current contents.
        changes |= {name: REPLACE for name in changes if changes[name] == UNSUPPORTED}
    elif is_pending(restored, row):
        changes[nested.RESTORED] = IN_PLACE
    return not is_broken(row) and REPLACE not in changes.values(), changes


def is_same_type(first: str, second: str) -> bool:
    """Return True if two resolved type names have the same implementation.

    Aliases of a type count as the same type. All template files also count as one type, because
    clients name them by absolute path, which can change. The update of the nested stack then
    compares the resources inside the files.
    """
    return first == second or type(resource_type_of(first, "")) is type(
        resource_type_of(second, "")
    )


class UnsupportedUpdate(TemplateFault):
    """Error for a property change that supports neither an in-place update nor a replacement."""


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
            f"Update to properties {', '.join(rejected)} of {name} ({type_name}) is not "
            "supported. Revert the change, or rename the resource to replace it."
        )
        raise UnsupportedUpdate(message, kind="NotSupported")


def is_broken(row: ResourceRow) -> bool:
    """Return True if a resource must be replaced regardless of its properties.

    This applies if its creation failed, a check found it unhealthy, or a user marked it unhealthy.

    A failed update or suspend, a rejected deletion, an interrupted check or a `RECOVERABLE` failure
    does not count, because the resource still has its data. A nested stack is broken only if it
    was never created or was marked unhealthy. Otherwise each of its resources is assessed
    individually.
    """
    if row["status"] != "FAILED" or row["action"] in {"UPDATE", "SUSPEND", "RESUME", "SNAPSHOT"}:
        return False
    if row["action"] == "DELETE" and row["data"].get(stacks.DELETE_REJECTED):
        return False
    is_stack = row["physical_id"] and isinstance(stored_type(row), nested.NestedStack)
    has_data = row["action"] == stacks.CHECK and (
        row["reason"] in stacks.INTERRUPTED_REASONS or row["reason"].startswith(stacks.RECOVERABLE)
    )
    return not (is_stack or has_data) or bool(row["data"].get("marked"))


def stored_type(row: ResourceRow) -> ResourceType:
    """Return the type that implements a stored resource. Raises TemplateFault."""
    return resource_type_of(row["resolved_type"], row["name"])


def resource_type_of(name: str, location: str) -> ResourceType:
    """Return a resource type by name, which may be a template's. Raises TemplateFault."""
    if name in RESOURCE_TYPES:
        return RESOURCE_TYPES[name]
    if name == EXTERNAL_TYPE:
        return EXTERNAL
    if is_template(name):
        return nested.TEMPLATE_RESOURCE
    unsupported.check(name, location)
    text = f"The Resource Type ({name}) could not be found.{did_you_mean(name, RESOURCE_TYPES)}"
    raise TemplateFault(text, location, kind="ResourceTypeNotFound")
