"""Parser and validator for Heat Orchestration Templates (HOT). Pure.

`cloudformation.template` handles CloudFormation templates. As in Heat, dates stay strings. YAML
aliases may not expand a template beyond the size limits. Errors include the path in the template.
"""

from __future__ import annotations

import difflib
import functools
import math
from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import yaml

from ringstack.services.orchestration.fault import TemplateFault

TEXT_BYTES_MAX = 512 * 1024
NODES_MAX = 50_000
RESOURCES_MAX = 1000  # Per template.
DEPTH_MAX = 60
INTEGER_CHARS_MAX = 1000
NODE_PREFIXES = (",", "\n", "[", "{", ": ")  # Nearly every value is preceded by one of these.
SUGGESTION_CHARS_MAX, SUGGESTION_CANDIDATES_MAX = 80, 500
ALIASES = {
    "newton": "2016-10-14",
    "ocata": "2017-02-24",
    "pike": "2017-09-01",
    "queens": "2018-03-02",
    "rocky": "2018-08-31",
    "wallaby": "2021-04-16",
}
VERSIONS = (
    *("2013-05-23", "2014-10-16", "2015-04-30", "2015-10-15", "2016-04-08"),
    *ALIASES.values(),
)
VERSION_KEY = "heat_template_version"
SECTIONS = frozenset(
    {
        VERSION_KEY,
        "description",
        "parameter_groups",
        "parameters",
        "resources",
        "outputs",
        "conditions",
    }
)
CONDITIONS_SINCE = "2016-10-14"
RESOURCE_KEYS = {
    **dict.fromkeys(("type", "properties", "metadata", "depends_on", "update_policy")),
    **dict.fromkeys(("deletion_policy", "condition", "external_id", "description")),
}
DELETION_POLICIES = {"delete": "Delete", "retain": "Retain", "snapshot": "Snapshot"}


class ResourceDefinition(msgspec.Struct, frozen=True):
    """A resource definition from a template.

    `condition` decides whether the resource exists. `external_id` names an existing object that the
    stack does not manage.
    """

    name: str
    type: str
    properties: dict[str, Any] = {}
    metadata: dict[str, Any] = {}
    depends_on: tuple[str, ...] = ()
    deletion_policy: Any = "Delete"  # May be a function until ResolvedTemplate resolves it.
    condition: Any = None
    update_policy: dict[str, Any] = {}
    external_id: Any = None
    creation_policy: dict[str, Any] = {}


class Output(msgspec.Struct, frozen=True):
    """An output definition from a template."""

    name: str
    value: Any
    description: str = ""
    condition: Any = None
    export: Any = None  # Name under which the project's other stacks can import it.


class Template(msgspec.Struct, frozen=True):
    """A validated template whose values may still contain functions."""

    version: str
    description: str = ""
    parameters: dict[str, dict[str, Any]] = {}
    parameter_groups: list[dict[str, Any]] = []
    conditions: dict[str, Any] = {}
    resources: dict[str, ResourceDefinition] = {}
    outputs: dict[str, Output] = {}
    mappings: dict[str, Any] = {}
    # Parameters whose values are the names of Systems Manager parameters.
    image_parameters: frozenset[str] = frozenset()


class _Loader(yaml.CSafeLoader):  # type: ignore[misc]
    """YAML loader that leaves dates as strings."""


class _TagLoader(_Loader):
    """YAML loader for CloudFormation short forms: `!Ref Name` is {"Ref": "Name"}."""


def _function(loader: _TagLoader, tag: str, node: yaml.Node) -> dict[str, Any]:
    if isinstance(node, yaml.ScalarNode):
        value: Any = loader.construct_scalar(node)
    elif isinstance(node, yaml.SequenceNode):
        value = loader.construct_sequence(node, deep=True)
    else:
        value = loader.construct_mapping(node, deep=True)
    return {tag if tag in {"Ref", "Condition"} else f"Fn::{tag}": value}


def _integer(loader: _Loader, node: yaml.ScalarNode) -> int:
    """Parse an integer of limited length, as base 60 parsing takes quadratic time."""
    if len(node.value) > INTEGER_CHARS_MAX:
        raise ValueError(f"a number has more than {INTEGER_CHARS_MAX} digits")
    return int(loader.construct_yaml_int(node))


_Loader.add_constructor("tag:yaml.org,2002:int", _integer)
_TagLoader.add_multi_constructor("!", _function)

_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag != "tag:yaml.org,2002:timestamp"]
    for first, resolvers in yaml.CSafeLoader.yaml_implicit_resolvers.items()
}


@functools.lru_cache(4)  # Many resources may share one template.
def load_document(
    text: str, label: str = "template", *, may_be_empty: bool = False
) -> dict[str, Any]:
    """Parse YAML or JSON text into a dict.

    The result is cached, so callers must not modify it.

    Raises:
        TemplateFault: The text is invalid, too large, too deep or not a map.
    """
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise TemplateFault(
            f"the {label} is larger than {TEXT_BYTES_MAX} bytes", kind="RequestLimitExceeded"
        )
    # Estimate the node count first, because parsing nodes is the slowest step.
    if sum(map(text.count, NODE_PREFIXES)) > 2 * NODES_MAX:
        raise TemplateFault(f"the {label} is too large or too deep")
    try:
        _check_text_limits(text, label)
        loader = _Loader if VERSION_KEY in text else _TagLoader
        document = yaml.load(text, loader)  # noqa: S506 - both loaders are safe
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        detail = " ".join(str(error).split())
        raise TemplateFault(f"the {label} is neither YAML nor JSON: {detail[:300]}") from None
    if document is None and may_be_empty:
        return {}
    if not isinstance(document, dict):
        raise TemplateFault(f"the {label} is not an object")
    check_limits(document, label)
    return document


def _check_text_limits(text: str, label: str) -> None:
    """Apply the limits of `check_limits` to parser events, before building any value.

    The libyaml builder crashes the process on deep nesting, and `<<` copies aliased content.
    """
    count, open_collections = 0, list[tuple[str | None, int]]()
    sizes: dict[str | None, int] = {}  # Node count by anchor.
    for event in yaml.parse(text, _Loader):
        if isinstance(event, yaml.AliasEvent):
            count += sizes.get(event.anchor, 1)
        elif isinstance(event, yaml.CollectionStartEvent):
            open_collections.append((event.anchor, count))
            sizes[event.anchor] = NODES_MAX  # A collection that contains itself is infinite.
            count += 1
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, before = open_collections.pop()
            sizes[anchor] = count - before
        elif isinstance(event, yaml.ScalarEvent):
            count += 1
        if count > NODES_MAX or len(open_collections) > DEPTH_MAX + 1:
            raise TemplateFault(f"the {label} is too large or too deep")


def check_limits(value: Any, label: str) -> None:
    """Raise TemplateFault if `value` is too large, too deeply nested, or holds NaN or infinity."""
    pending, count, chars = [(value, 0)], 0, 0
    while pending:
        node, depth = pending.pop()
        count += 1
        chars += len(node) if isinstance(node, str) else 0
        if count > NODES_MAX or depth > DEPTH_MAX or chars > 4 * TEXT_BYTES_MAX:
            raise TemplateFault(f"the {label} is too large or too deep")
        if isinstance(node, float) and not math.isfinite(node):
            # JSON cannot store infinity or NaN.
            raise TemplateFault(f"the {label} contains a non-finite number")
        if isinstance(node, dict):
            pending += [(item, depth + 1) for item in (*node, *node.values())]
        # YAML's `!!pairs` and `!!set` produce tuples and sets.
        elif isinstance(node, list | tuple | set):
            pending += [(item, depth + 1) for item in node]


SUGGESTION_PREFIX = " (did you mean "


def did_you_mean(name: str, known_names: Collection[str]) -> str:
    """Return a "did you mean" suffix for an error message, or an empty string.

    Long names are skipped, because comparing them takes quadratic time.
    """
    if len(name) > SUGGESTION_CHARS_MAX:
        return ""
    candidates = [candidate for candidate in known_names if len(candidate) <= SUGGESTION_CHARS_MAX][
        :SUGGESTION_CANDIDATES_MAX
    ]
    matches = difflib.get_close_matches(name, candidates, 1)
    return f"{SUGGESTION_PREFIX}{matches[0]}?)" if matches else ""


def section(value: Any, path: str) -> dict[str, Any]:
    """Return a template section after checking that it is a map. None becomes an empty dict.

    Raises:
        TemplateFault: The value is not a map with string keys.
    """
    if value is None:
        return {}
    if not isinstance(value, dict) or not all(isinstance(name, str) for name in value):
        raise TemplateFault("expected an object", path)
    return value


def parse_template(raw: Mapping[str, Any]) -> Template:
    """Validate a loaded HOT document and return its Template.

    Raises:
        TemplateFault: The template is invalid.
    """
    declared = str(raw.get(VERSION_KEY, ""))
    version = ALIASES.get(declared, declared)
    if version not in VERSIONS:
        if VERSION_KEY not in raw:
            raise TemplateFault(f"the key {VERSION_KEY} is missing", kind="InvalidTemplateVersion")
        supported = ", ".join((*VERSIONS, *ALIASES))
        text = (
            f'The template version is invalid: "{declared}" is not one of '
            f"{supported}{did_you_mean(declared, VERSIONS)}"
        )
        raise TemplateFault(text, VERSION_KEY, kind="InvalidTemplateVersion")
    for name in raw:
        if name not in SECTIONS or (name == "conditions" and version < CONDITIONS_SINCE):
            text = f"The template section is invalid: {name}{did_you_mean(str(name), SECTIONS)}"
            raise TemplateFault(text, kind="InvalidTemplateSection")
    conditions = section(raw.get("conditions"), "conditions")
    if len(section(raw.get("resources"), "resources")) > RESOURCES_MAX:
        text = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."
        raise TemplateFault(text, kind="RequestLimitExceeded")
    resources = {
        name: _definition(name, resource, version)
        for name, resource in section(raw.get("resources"), "resources").items()
    }
    check_depends_on(resources)
    parameters = _parameters(section(raw.get("parameters"), "parameters"))
    return Template(
        version,
        str(raw.get("description") or ""),
        parameters,
        _groups(raw.get("parameter_groups") or [], parameters),
        conditions,
        resources,
        {
            name: _output(name, output, version)
            for name, output in section(raw.get("outputs"), "outputs").items()
        },
    )


def _parameters(raw: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    return {name: section(schema, f"parameters.{name}") for name, schema in raw.items()}


def _groups(raw: Any, parameters: Collection[str]) -> list[dict[str, Any]]:
    """Validate `parameter_groups`.

    A parameter may belong to only one group.

    Raises:
        TemplateFault: A group is malformed or names an unknown or repeated parameter.
    """
    path, ungrouped = "parameter_groups", set(parameters)
    if not isinstance(raw, list):
        raise TemplateFault("expected a list", path)
    for group in raw:
        names = section(group, path).get("parameters")
        if not isinstance(names, list) or not all(isinstance(item, str) for item in names):
            raise TemplateFault("each group needs a list of the names of its parameters", path)
        for name in names:
            if name not in parameters:
                text = f'there is no parameter "{name}"{did_you_mean(name, parameters)}'
                raise TemplateFault(text, path)
            if name not in ungrouped:
                raise TemplateFault(f'the parameter "{name}" may be in one group only', path)
            ungrouped.remove(name)
    return raw


def _definition(name: str, value: Any, version: str) -> ResourceDefinition:
    path = f"resources.{name}"
    raw = section(value, path)
    if "/" in name or not name:
        raise TemplateFault("a resource name must not be empty or contain a slash", path)
    if not isinstance(raw.get("type"), str) or not raw["type"]:
        raise TemplateFault("type is missing", path)
    for part in raw:
        if part not in RESOURCE_KEYS or (part == "condition" and version < CONDITIONS_SINCE):
            text = f'"{part}" is not a valid resource key{did_you_mean(part, RESOURCE_KEYS)}'
            raise TemplateFault(text, path, kind="InvalidTemplateSection")
    depends_on = raw.get("depends_on") or []
    depends_on = [depends_on] if isinstance(depends_on, str) else depends_on
    if not isinstance(depends_on, list) or not all(isinstance(item, str) for item in depends_on):
        raise TemplateFault("expected a name or a list of names", f"{path}.depends_on")
    policy = raw.get("deletion_policy")
    return ResourceDefinition(
        name,
        raw["type"],
        section(raw.get("properties"), f"{path}.properties"),
        section(raw.get("metadata"), f"{path}.metadata"),
        tuple(depends_on),
        policy if isinstance(policy, dict) else policy_of(policy, f"{path}.deletion_policy"),
        raw.get("condition"),
        section(raw.get("update_policy"), f"{path}.update_policy"),
        raw.get("external_id"),
    )


def policy_of(value: Any, path: str) -> str:
    """Return the canonical name of a deletion policy, or raise TemplateFault."""
    name = str(value or "Delete")
    if name.lower() not in DELETION_POLICIES:
        raise TemplateFault(f'"{name[:80]}" is not one of Delete, Retain, Snapshot', path)
    return DELETION_POLICIES[name.lower()]


def _output(name: str, value: Any, version: str) -> Output:
    path = f"outputs.{name}"
    raw = section(value, path)
    if "value" not in raw:
        raise TemplateFault("the output has no value", path)
    for part in raw:
        if part not in {"value", "description"} and (
            part != "condition" or version < CONDITIONS_SINCE
        ):
            raise TemplateFault(
                f'"{part}" is not a valid output key', path, kind="InvalidTemplateSection"
            )
    return Output(name, raw["value"], str(raw.get("description") or ""), raw.get("condition"))


def check_depends_on(resources: Mapping[str, ResourceDefinition]) -> None:
    """Raise TemplateFault if `depends_on` names a resource that is not defined."""
    for resource in resources.values():
        for dependency in resource.depends_on:
            if dependency not in resources:
                text = f'there is no resource "{dependency}"{did_you_mean(dependency, resources)}'
                raise TemplateFault(
                    text, f"resources.{resource.name}.depends_on", kind="InvalidTemplateReference"
                )
