"""Stack definitions: a template with its environment and files. Pure.

This module has both the stored form and the resolved form.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from ringstack.services.orchestration import restore
from ringstack.services.orchestration.admin_rights import Admins
from ringstack.services.orchestration.cloudformation.template import AWS_VERSION_KEY, VERSIONS
from ringstack.services.orchestration.fault import TOO_DEEP, TemplateFault
from ringstack.services.orchestration.tables.documents import RestoreOrder
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template import hot, image_parameters, parameters
from ringstack.services.orchestration.template.environment import (
    Environment,
    is_template,
    merge_environments,
)
from ringstack.services.orchestration.template.functions import attributes_in
from ringstack.services.orchestration.template.hidden_values import (
    SECRET_PREFIX_CHARS,
    hidden_in,
    strings_in,
    without_secrets,
)
from ringstack.services.orchestration.template.languages import (
    parse_template,
    pseudo_parameters_in,
    template_version,
)
from ringstack.services.orchestration.template.resolver import (
    OMITTED,
    UNKNOWN,
    Evaluate,
    Resolver,
    has_unknown,
    value_at_path,
)
from ringstack.services.orchestration.template.structure import structure_of

EXPORT_CHARS_MAX = 255
# Nested stack attribute: the errors of outputs that failed to resolve.
OUTPUT_ERRORS = "OS::output_errors"
MEMBERS = "OS::members"  # Nested stack attribute: each member's attributes, by name.
REFERENCE = "OS::reference"  # Key in a member's attributes: its reference.
# In a preview, marks a resource that may gain attributes after the update.
MORE_ATTRIBUTES_LATER = "OS::later"
CONSOLE_URLS = "console_urls"  # Server attribute. See `orchestration.api.consoles`.
COMPOSITE_TYPES = {  # Parameter types whose values a template can pass on in parts.
    "json": "json",
    **dict.fromkeys(("comma_delimited_list", "CommaDelimitedList"), "comma_delimited_list"),
}
PseudoParameters = Mapping[str, Any]  # A stack's pseudo parameters, by name.


class ResourceData(msgspec.Struct, frozen=True):
    """The `get_resource` value and the attributes of an existing resource."""

    reference: Any
    attributes: dict[str, Any] = {}


class StackDefinition(msgspec.Struct, frozen=True):
    """A stack's template and files as submitted, with the environments merged."""

    template: dict[str, Any]
    environment: Environment = Environment()
    files: dict[str, str] = {}
    imports: dict[str, Any] = {}  # Other stacks' exports at the time of the request.
    # Image IDs by Systems Manager parameter name at the time of the request. None in validation.
    images: dict[str, str] | None = {}
    region: str = ""
    converge: bool = False  # Also revert changes made outside the stack.
    # Administrators that supplied the definition, if no other user contributed.
    admins: Admins = ()
    removers: Admins = ()  # The administrator that requested the deletion.
    hiders: Admins = ()  # An administrator whose hidden values the definition may contain.
    # Hidden parameter values of enclosing stacks, already substituted here.
    secrets: tuple[str, ...] = ()
    # For groups: delay between creating or updating a member and starting its dependents.
    pause_s: float = 0
    # Values for `resource_facade`: settings of the parent resource that this stack implements.
    facade: dict[str, Any] = {}
    # Restore order, kept until the stack is complete. See `orchestration.restore`.
    restoring: RestoreOrder = {}


def check_request(body: Mapping[str, Any]) -> None:
    """Raise TemplateFault if a definition field of a request body has the wrong type."""
    if not isinstance(body.get("template") or "", str | dict):
        raise TemplateFault("expected an object or a string", "template")
    for field in ("files", "parameters"):
        hot.section(body.get(field) or None, field)
    for field in ("environment_files", "clear_parameters", "admins", "hiders"):
        names = body.get(field) or ()
        if not isinstance(names, list | tuple) or not all(isinstance(name, str) for name in names):
            raise TemplateFault("expected a list of strings", field)


def build_definition(
    body: Mapping[str, Any], previous_definition: StackDefinition | None = None
) -> StackDefinition:
    """Build a stack definition from a request body.

    With `previous_definition`, anything that the request omits keeps its previous value.

    Raises:
        TemplateFault: The template or environment is missing or invalid.
    """
    check_request(body)
    files = {str(name): str(text) for name, text in (body.get("files") or {}).items()}
    new_template = body.get("template")
    if body.get("template_url") and not new_template:
        new_template = files.pop(
            str(body["template_url"]), None
        )  # Fetched by `orchestration.sources`.
    if not new_template and previous_definition is None:
        raise TemplateFault("No template specified", kind="HTTPBadRequest")
    if isinstance(new_template, str):
        new_template = hot.load_document(new_template)
    elif new_template:
        hot.check_limits(new_template, "template")
    template = new_template or (previous_definition and previous_definition.template)
    files = {**(previous_definition.files if previous_definition else {}), **files}
    names = body.get("environment_files") or ()
    types = functools.cache(lambda: _parameter_types(template or {}, files, names))
    environment = merge_environments(
        body.get("environment"), names, files, lambda name: types().get(name)
    )
    # Drop environment files, which may contain secrets.
    files = {name: text for name, text in files.items() if name not in names}
    values = {**environment.parameters, **(body.get("parameters") or {})}
    if previous_definition is not None:
        cleared = set(body.get("clear_parameters") or ())
        previous = previous_definition.environment
        # As in Heat, stored values of parameters that the template dropped are unset.
        if new_template:
            cleared |= previous.parameters.keys() - parse_template(new_template).parameters.keys()
        values = {
            name: value for name, value in previous.parameters.items() if name not in cleared
        } | values
        environment = msgspec.structs.replace(
            environment,
            parameter_defaults=previous.parameter_defaults | environment.parameter_defaults,
            resource_registry=previous.resource_registry | environment.resource_registry,
        )
    environment = msgspec.structs.replace(environment, parameters=values)
    _check_keys([template, environment.resource_registry, environment.parameter_defaults])
    converge = bool(body.get("converge"))
    return StackDefinition(dict(template or {}), environment, files, converge=converge)


def _check_keys(value: Any) -> None:
    """Raise TemplateFault for a non-JSON key. YAML reads a bare `on` as a boolean."""
    try:
        msgspec.json.encode(value)
    except TypeError:
        raise TemplateFault("every key must be a string or a number; put it in quotes") from None


def _parameter_types(
    template: Mapping[str, Any], files: Mapping[str, str], environment_files: Collection[str]
) -> dict[str, str]:
    """Return the parameter types of a template and of the templates in its files.

    Raises:
        TemplateFault: The main template is invalid.
    """
    schemas: dict[str, dict[str, Any]] = {}
    for name, text in files.items():
        if is_template(name) and name not in environment_files:
            # The file is meant for a guest, or the error is reported where it is used.
            with contextlib.suppress(TemplateFault):
                schemas |= parse_template(hot.load_document(text)).parameters
    return {
        name: str(schema.get("type"))
        for name, schema in (schemas | parse_template(template).parameters).items()
    }


def environment_of(definition: StackDefinition) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the registry and parameter defaults, which nested stacks inherit."""
    return definition.environment.resource_registry, definition.environment.parameter_defaults


def secrets_of(definition: StackDefinition) -> tuple[str, ...]:
    """Return the hidden parameter values of a stack and its parents, for nested stacks to mask.

    Values shorter than half of `SECRET_PREFIX_CHARS` are omitted.
    """
    values = {**definition.environment.parameter_defaults, **definition.environment.parameters}
    secrets = set(definition.secrets)
    for name, schema in hidden_in(definition.template).items():
        value = values.get(name, schema.get("default", schema.get("Default", "")))
        secrets.add(str(value))
        if kind := COMPOSITE_TYPES.get(str(schema.get("type", schema.get("Type")))):
            # The error is reported where the value is used.
            with contextlib.suppress(TemplateFault):
                secrets.update(strings_in(parameters.convert_value({"type": kind}, value, name)))
    return tuple(sorted(secret for secret in secrets if len(secret) >= SECRET_PREFIX_CHARS // 2))


def _without_expressions(expression: str, data: Any, path: str) -> Any:
    del expression, data
    raise TemplateFault("expressions cannot be evaluated here", path)


class ResolvedTemplate:
    """A validated template with its parameter values, in which functions are evaluated.

    The constructor takes the pseudo parameters, such as OS::stack_name. Its `unknown` argument
    names the parameters that have no value yet. It raises TemplateFault for an invalid template.
    """

    def __init__(
        self,
        definition: StackDefinition,
        pseudo_parameters: PseudoParameters,
        *,
        evaluate: Evaluate = _without_expressions,
        unknown: Collection[str] = (),
    ) -> None:
        self.evaluate = evaluate
        self._structure = structure_of(
            definition.template, definition.environment, pseudo_parameters
        )
        self.template = self._structure.template
        self.version = self.template.version
        self.environment, self.converges = definition.environment, definition.converge
        self._secrets = definition.secrets
        self.region, self.restoring = definition.region, definition.restoring
        self.resource_data: dict[str, ResourceData] = {}
        self._files, self._facade = definition.files, definition.facade
        values, defaults = self.environment.parameters, self.environment.parameter_defaults
        parameters.check_declarations(self.template, defaults)
        self.parameters = parameters.values(self.template, values, defaults, unknown)
        self._pseudo_parameters = pseudo_parameters_in(
            self.version, pseudo_parameters, definition.region
        )
        self._imports, self.imported_names = definition.imports, set[str]()
        self._images = definition.images
        language = template_version(self.version)
        # A single resolver, so that its limits apply to the whole template.
        self._resolver = Resolver(self, language)
        sources = msgspec.to_builtins((definition.files, environment_of(definition)), str_keys=True)
        self.sources_digest = hashlib.sha256(
            msgspec.json.encode(sources, order="sorted")
        ).hexdigest()
        self._condition_results: dict[str, bool | None] = {}
        # Errors of the outputs that resolved to None, by name.
        self.failures: dict[str, str] = {}
        for name in self.template.image_parameters:
            self.parameter(name)  # Fails if no image has the name.
        self.resources = {
            name: resource
            for name, resource in self.template.resources.items()
            if resource.condition is None
            or self.condition_is_true(resource.condition, f"resources.{name}.condition")
        }
        self.resources = {
            name: self._with_policy(resource) for name, resource in self.resources.items()
        }
        dependencies = self._structure.dependencies
        self.dependencies = {
            name: dependencies[name] & self.resources.keys() for name in self.resources
        }

    def _with_policy(self, resource: hot.ResourceDefinition) -> hot.ResourceDefinition:
        """Resolve the deletion policy, which may be a function of parameters."""
        if isinstance(resource.deletion_policy, str):
            return resource
        path = f"resources.{resource.name}.deletion_policy"
        if any(self._structure.resources_in(resource.deletion_policy)):
            raise TemplateFault("the deletion policy cannot depend on a resource", path)
        resolved = self.value(resource.deletion_policy, path)
        policy = hot.policy_of(None if resolved is UNKNOWN else resolved, path)
        return msgspec.structs.replace(resource, deletion_policy=policy)

    @property
    def output_resources(self) -> set[str]:
        """Names of the resources that outputs refer to."""
        outputs = self.template.outputs.values()
        return {name for output in outputs for name in self._structure.resources_in(output.value)}

    @functools.cached_property
    def nested_references(self) -> dict[str, set[str]]:
        """Return, for each nested stack, the members that are read as `resource.NAME`."""
        members: dict[str, set[str]] = {}
        values = [[resource.properties, resource.metadata] for resource in self.resources.values()]
        for name, attribute in attributes_in(values):
            if attribute.startswith("resource."):
                members.setdefault(name, set()).add(attribute.split(".")[1])
        return members

    def _is_enabled(self, output: hot.Output) -> bool:
        path = f"outputs.{output.name}.condition"
        return output.condition is None or self.condition_is_true(output.condition, path)

    def check_outputs(self) -> None:
        """Raise TemplateFault if an output reads an attribute of an undefined resource."""
        for name, output in self.template.outputs.items():
            path = f"outputs.{name}"
            if all(
                resource_name in self.template.resources
                for resource_name, _ in attributes_in(output.value)
            ):
                continue
            if self._is_enabled(output):
                try:
                    # The reference may be in a branch that is not taken.
                    self.value(output.value, path)
                except TemplateFault as error:
                    raise TemplateFault(error.message, path, kind=error.code) from None

    def add_resource_data(self, resources: Iterable[ResourceRow]) -> None:
        """Store the values that `get_resource` and `get_attr` return for these resources.

        Resources that are not COMPLETE or that have been replaced are skipped.
        """
        for row in resources:
            if row["status"] == "COMPLETE" and not row["replaced"]:
                self.resource_data[row["name"]] = ResourceData(
                    row["data"].get("reference", row["physical_id"]), row["attributes"]
                )

    @property
    def output_size(self) -> int:
        """Number of characters that the template's functions have generated."""
        return self._resolver.charged_chars

    def reset_budget(self, evaluate: Evaluate) -> None:
        """Reset the count of characters that functions generated, and switch to `evaluate`.

        `evaluate` is a new yaql evaluator, which has its own CPU time limit.
        """
        self.evaluate = evaluate
        self._resolver = Resolver(self, template_version(self.version))

    def value(self, raw: Any, path: str, default: Any = None) -> Any:
        """Resolve all functions in `raw`.

        Values that depend on resources that do not exist yet become UNKNOWN. If `if` or
        `AWS::NoValue` omits the whole value, the result is `default`.

        Raises:
            TemplateFault: A function call is invalid.
        """
        try:
            return self._resolver.value_or(default, raw, path)
        except RecursionError:
            raise TemplateFault(TOO_DEEP, path) from None

    def restricted_action(self, name: str, changes: Collection[str], *, in_place: bool) -> str:
        """Return "update" or "replace" if the resource needs that action but may not have it.

        The environment's `restricted_actions` lists the forbidden actions. Return "" if the change
        is allowed.
        """
        action = ("update" if changes else "") if in_place else "replace"
        restricted = self.environment.resource_setting(name, "restricted_actions")
        return action if action in restricted else ""

    def restore_entry(self, name: str) -> RestoreOrder:
        """Return a resource's part of the plan for an unfinished snapshot restore, or {}."""
        return restore.entry_for(self.restoring, name, self.resources[name].type)

    def is_function(self, raw: Mapping[str, Any]) -> bool:
        """Return True if `raw` is a call of an intrinsic function."""
        return len(raw) == 1 and next(iter(raw)) in template_version(self.version).functions

    def condition_is_true(self, raw: Any, place: str) -> bool:
        """Evaluate a condition."""
        return self._resolver.evaluate_condition(raw, place)

    def has_parameter(self, name: str) -> bool:
        return name in self._structure.parameter_names

    def mapping(self, name: str) -> Any:
        if name not in self.template.mappings:
            text = (
                f'there is no mapping "{name[:80]}"{hot.did_you_mean(name, self.template.mappings)}'
            )
            raise TemplateFault(text)
        return self.template.mappings[name]

    def imported(self, name: str) -> Any:
        if self._images is None:  # Validation does not depend on the project's images or exports.
            return UNKNOWN
        if name not in self._imports:
            raise TemplateFault(f"No export named {name[:255]} found.")
        self.imported_names.add(name)
        return self._imports[name]

    def parameter(self, name: str) -> Any:
        if name in self._pseudo_parameters:
            return self._pseudo_parameters[name]
        if name not in self.parameters:
            text = (
                f"The Parameter ({name}) was not provided.{hot.did_you_mean(name, self.parameters)}"
            )
            raise TemplateFault(text, kind="UserParameterMissing")
        if name in self.template.image_parameters:
            return image_parameters.lookup(self._images, self.parameters[name])
        return self.parameters[name]

    def with_dynamic_references(self, values: dict[str, Any]) -> dict[str, Any]:
        """Resolve `{{resolve:…}}` in a resource of an AWS template. Raises TemplateFault."""
        is_aws = self.version == VERSIONS[AWS_VERSION_KEY]
        return image_parameters.substitute(self._images, values) if is_aws else values

    @functools.cached_property
    def _hidden(self) -> dict[str, str]:
        """Names of hidden parameters, keyed by the prefixes of their values."""
        return {
            text[:SECRET_PREFIX_CHARS]: name
            for name, schema in self.template.parameters.items()
            if schema.get("hidden")
            for text in strings_in(self.parameters[name])
            if len(text) >= SECRET_PREFIX_CHARS // 2
        }

    def without_hidden(self, reason: str) -> str:
        """Return `reason`, or a generic message if it quotes a hidden value.

        Every reader of the stack sees the reason, and service errors often quote the rejected value
        or its prefix.
        """
        sizes = range(SECRET_PREFIX_CHARS // 2, SECRET_PREFIX_CHARS + 1)
        for start, size in itertools.product(range(len(reason) if self._hidden else 0), sizes):
            if name := self._hidden.get(reason[start : start + size]):
                return (
                    "the request was rejected; the reason is withheld because it contains the "
                    f"hidden parameter {name}"
                )
        return without_secrets(reason, self._secrets)

    def reference(self, name: str) -> Any:
        self._require_resource(name)
        if name not in self.resources:  # The resource's condition is false.
            return None
        resource = self.resource_data.get(name)
        return UNKNOWN if resource is None else resource.reference

    def attribute(self, name: str, path: Sequence[Any]) -> Any:
        self._require_resource(name)
        resource = self.resource_data.get(name)
        if resource is None:
            return UNKNOWN if name in self.resources else None
        if path and isinstance(path[0], list | dict):
            raise TemplateFault(f"the name of an attribute of {name} must be a string")
        if MORE_ATTRIBUTES_LATER in resource.attributes and not (
            path and path[0] in resource.attributes
        ):
            return UNKNOWN
        failures = resource.attributes.get(OUTPUT_ERRORS, {})
        if path and path[0] in failures:
            raise TemplateFault(f"Error in {name} output {path[0]}: {failures[path[0]]}")
        if path and path[0] == CONSOLE_URLS and CONSOLE_URLS not in resource.attributes:
            raise TemplateFault(
                f"{CONSOLE_URLS} are only available when requesting the outputs of the stack that "
                "contains the server"
            )
        if path and MEMBERS in resource.attributes:
            return self._member_attribute(resource.attributes, *path)
        return value_at_path(resource.attributes, path, self._resolver.charge)

    def _member_attribute(self, attributes: Mapping[str, Any], first: Any, *path: Any) -> Any:
        """Resolve an attribute of a nested stack or of one of its members.

        For a group, also resolve one attribute across all members, as a list or a map by member
        name.
        """
        members, count = attributes[MEMBERS], self._resolver.charge
        if str(first).startswith("resource."):
            _, name, *rest = str(first).split(".", 2)
            return value_at_path(members, [name, *(rest + list(path) or [REFERENCE])], count)
        if first in attributes or "refs_map" not in attributes:  # Only groups have `refs_map`.
            return value_at_path(attributes, [first, *path], count)
        if first in {"attributes", "outputs"}:
            return {name: value_at_path(member, path, count) for name, member in members.items()}
        path = path if first == "outputs_list" else (first, *path)
        return [value_at_path(member, path, count) for member in members.values()]

    def _require_resource(self, name: str) -> None:
        if name not in self.template.resources:
            text = (
                f'the specified reference "{name}" is '
                f"incorrect{hot.did_you_mean(name, self.template.resources)}"
            )
            raise TemplateFault(text, kind="InvalidTemplateReference")

    def file(self, name: str) -> str:
        if name not in self._files:
            raise TemplateFault(
                f'No content found in the "files" section for get_file path: {name}'
            )
        return self._files[name]

    def condition(self, name: str) -> bool:
        if name not in self.template.conditions:
            raise TemplateFault(
                f'Invalid condition "{name}"{hot.did_you_mean(name, self.template.conditions)}'
            )
        if name not in self._condition_results:
            self._condition_results[name] = None
            self._condition_results[name] = self.condition_is_true(
                self.template.conditions[name], f"conditions.{name}"
            )
        result = self._condition_results[name]
        if result is None:
            raise TemplateFault(f'the condition "{name}" refers to itself', "conditions")
        return result

    def facade(self, name: str) -> Any:
        return self._facade.get(name)

    def exported(self) -> dict[str, Any]:
        """Return the exported values by name, with UNKNOWN for unresolved ones.

        Raises:
            TemplateFault: An export name is unresolved, too long or duplicated.
        """
        exports = {}
        for name, output in self.template.outputs.items():
            if output.export is None or not self._is_enabled(output):
                continue
            export = self.value(output.export, f"outputs.{name}.export")
            if not isinstance(export, str) or not 0 < len(export) <= EXPORT_CHARS_MAX:
                raise TemplateFault(
                    "the name of an export must resolve to a non-empty string within the "
                    "length limit",
                    name,
                )
            if export in exports:
                raise TemplateFault(f"Duplicate Export names : {export}", name)
            if (value := self.value(output.value, f"outputs.{name}", OMITTED)) is not OMITTED:
                exports[export] = value
        return exports

    def output(self, name: str) -> Any:
        """Return an output's value, or None if it is unavailable.

        It is unavailable if its condition is false or it cannot be resolved (see `failures`).
        """
        value = self.predict_output(name)
        return None if has_unknown(value) else value

    def predict_output(self, name: str) -> Any:
        """Return an output's value, with UNKNOWN for parts that are not known yet."""
        output = self.template.outputs[name]
        if not self._is_enabled(output):
            return None
        try:
            return self.value(output.value, f"outputs.{name}")
        except TemplateFault as error:
            self.failures[name] = self.without_hidden(error.message)
            return None
