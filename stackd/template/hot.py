"""Templates: from text to checked parts, for the Heat Orchestration Template language (`cloudformation.template` has the other one). Pure.

Dates stay text, as in Heat; an alias may not make more of a template than it is. Errors name the place in the template.
"""

from __future__ import annotations

import difflib
import functools
import math
from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import yaml

from stackd.fault import TemplateFault

TEXT_BYTES_MAX = 512 * 1024
NODES_MAX = 50_000
RESOURCES_MAX = 1000  # of one template
DEPTH_MAX = 60
INTEGER_CHARS_MAX = 1000
BEFORE_NODES = (",", "\n", "[", "{", ": ")  # at least one of them is before nearly every value
COMPARED_CHARS_MAX, COMPARED_MAX = 80, 500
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
VERSION = "heat_template_version"
SECTIONS = frozenset(
    {VERSION, "description", "parameter_groups", "parameters", "resources", "outputs", "conditions"}
)
CONDITIONS_SINCE = "2016-10-14"
PARTS = {
    **dict.fromkeys(("type", "properties", "metadata", "depends_on", "update_policy")),
    **dict.fromkeys(("deletion_policy", "condition", "external_id", "description")),
}
POLICIES = {"delete": "Delete", "retain": "Retain", "snapshot": "Snapshot"}


class Definition(msgspec.Struct, frozen=True):
    """A resource as its template has it. `condition`: whether it is there at all; `external_id`: what there is already, and stays somebody else's."""

    name: str
    type: str
    properties: dict[str, Any] = {}
    metadata: dict[str, Any] = {}
    depends_on: tuple[str, ...] = ()
    deletion_policy: Any = "Delete"  # or a function, until a design has worked it out
    condition: Any = None
    update_policy: dict[str, Any] = {}
    external_id: Any = None


class Output(msgspec.Struct, frozen=True):
    """A value that a stack tells."""

    name: str
    value: Any
    description: str = ""
    condition: Any = None
    export: Any = None  # the name under which other stacks of the project find it


class Template(msgspec.Struct, frozen=True):
    """A checked template; values may still hold functions."""

    version: str
    description: str = ""
    parameters: dict[str, dict[str, Any]] = {}
    parameter_groups: list[dict[str, Any]] = []
    conditions: dict[str, Any] = {}
    resources: dict[str, Definition] = {}
    outputs: dict[str, Output] = {}
    mappings: dict[str, Any] = {}


class _Loader(yaml.CSafeLoader):  # type: ignore[misc]
    """Without dates."""


class _TagLoader(_Loader):
    """With CloudFormation's short forms: `!Ref Name` is {"Ref": "Name"}."""


def _function(loader: _TagLoader, tag: str, node: yaml.Node) -> dict[str, Any]:
    if isinstance(node, yaml.ScalarNode):
        value: Any = loader.construct_scalar(node)
    elif isinstance(node, yaml.SequenceNode):
        value = loader.construct_sequence(node, deep=True)
    else:
        value = loader.construct_mapping(node, deep=True)
    return {tag if tag in {"Ref", "Condition"} else f"Fn::{tag}": value}


def _integer(loader: _Loader, node: yaml.ScalarNode) -> int:
    """Those in base 60 take the square of their length."""
    if len(node.value) > INTEGER_CHARS_MAX:
        raise ValueError(f"a number has more than {INTEGER_CHARS_MAX} digits")
    return int(loader.construct_yaml_int(node))


_Loader.add_constructor("tag:yaml.org,2002:int", _integer)
_TagLoader.add_multi_constructor("!", _function)

_Loader.yaml_implicit_resolvers = {
    first: [(tag, found) for tag, found in several if tag != "tag:yaml.org,2002:timestamp"]
    for first, several in yaml.CSafeLoader.yaml_implicit_resolvers.items()
}


@functools.lru_cache(4)  # many resources may be made of one template
def loaded(text: str, what: str = "template", *, may_be_empty: bool = False) -> dict[str, Any]:
    """The object that a text of YAML or JSON stands for, which nobody changes. Raises TemplateFault."""
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise TemplateFault(
            f"the {what} is larger than {TEXT_BYTES_MAX} bytes", kind="RequestLimitExceeded"
        )
    if sum(map(text.count, BEFORE_NODES)) > 2 * NODES_MAX:  # reading them takes longest
        raise TemplateFault(f"the {what} is too large or too deep")
    try:
        _measure_text(text, what)
        loader = _Loader if VERSION in text else _TagLoader
        found = yaml.load(text, loader)  # noqa: S506 - both are safe ones
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        told = " ".join(str(error).split())
        raise TemplateFault(f"the {what} is neither YAML nor JSON: {told[:300]}") from None
    if found is None and may_be_empty:
        return {}
    if not isinstance(found, dict):
        raise TemplateFault(f"the {what} is not an object")
    measure(found, what)
    return found


def _measure_text(text: str, what: str) -> None:
    """The same as `measure` before anything is built: libyaml's builder ends the process on deep texts, and `<<` copies what aliases name."""
    count, begun = 0, list[tuple[str | None, int]]()
    sizes: dict[str | None, int] = {}  # by anchors
    for event in yaml.parse(text, _Loader):
        if isinstance(event, yaml.AliasEvent):
            count += sizes.get(event.anchor, 1)
        elif isinstance(event, yaml.CollectionStartEvent):
            begun.append((event.anchor, count))
            sizes[event.anchor] = NODES_MAX  # what is within itself has no end
            count += 1
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, before = begun.pop()
            sizes[anchor] = count - before
        elif isinstance(event, yaml.ScalarEvent):
            count += 1
        if count > NODES_MAX or len(begun) > DEPTH_MAX + 1:
            raise TemplateFault(f"the {what} is too large or too deep")


def measure(value: Any, what: str) -> None:
    """Raise TemplateFault for what has more values, or is deeper, than anybody writes."""
    waiting, count, chars = [(value, 0)], 0, 0
    while waiting:
        one, depth = waiting.pop()
        count += 1
        chars += len(one) if isinstance(one, str) else 0
        if count > NODES_MAX or depth > DEPTH_MAX or chars > 4 * TEXT_BYTES_MAX:
            raise TemplateFault(f"the {what} is too large or too deep")
        if isinstance(one, float) and not math.isfinite(one):
            raise TemplateFault(f"the {what} has a number without end")  # which no JSON can keep
        if isinstance(one, dict):
            waiting += [(item, depth + 1) for item in (*one, *one.values())]
        elif isinstance(one, list | tuple | set):  # YAML has `!!pairs` and `!!set`
            waiting += [(item, depth + 1) for item in one]


GUESS = " (did you mean "


def nearest(name: str, known: Collection[str]) -> str:
    """Words to end an error with: what was probably meant. Long names are not compared: it takes the square of their length."""
    if len(name) > COMPARED_CHARS_MAX:
        return ""
    several = [one for one in known if len(one) <= COMPARED_CHARS_MAX][:COMPARED_MAX]
    found = difflib.get_close_matches(name, several, 1)
    return f"{GUESS}{found[0]}?)" if found else ""


def section(value: Any, place: str) -> dict[str, Any]:
    """An object that may be missing. Raises TemplateFault."""
    if value is None:
        return {}
    if not isinstance(value, dict) or not all(isinstance(name, str) for name in value):
        raise TemplateFault("it must be an object", place)
    return value


def parsed(raw: Mapping[str, Any]) -> Template:
    """A template of a loaded text. Raises TemplateFault."""
    told = str(raw.get(VERSION, ""))
    version = ALIASES.get(told, told)
    if version not in VERSIONS:
        if VERSION not in raw:
            raise TemplateFault(f"the key {VERSION} is missing", kind="InvalidTemplateVersion")
        known = ", ".join((*VERSIONS, *ALIASES))
        text = (
            f'The template version is invalid: "{told}" is none of {known}{nearest(told, VERSIONS)}'
        )
        raise TemplateFault(text, VERSION, kind="InvalidTemplateVersion")
    for name in raw:
        if name not in SECTIONS or (name == "conditions" and version < CONDITIONS_SINCE):
            text = f"The template section is invalid: {name}{nearest(str(name), SECTIONS)}"
            raise TemplateFault(text, kind="InvalidTemplateSection")
    conditions = section(raw.get("conditions"), "conditions")
    if len(section(raw.get("resources"), "resources")) > RESOURCES_MAX:
        text = f"Maximum resources per stack exceeded ({RESOURCES_MAX})."
        raise TemplateFault(text, kind="RequestLimitExceeded")
    resources = {
        name: _definition(name, one, version)
        for name, one in section(raw.get("resources"), "resources").items()
    }
    check_needs(resources)
    parameters = _parameters(section(raw.get("parameters"), "parameters"))
    return Template(
        version,
        str(raw.get("description") or ""),
        parameters,
        _groups(raw.get("parameter_groups") or [], parameters),
        conditions,
        resources,
        {
            name: _output(name, one, version)
            for name, one in section(raw.get("outputs"), "outputs").items()
        },
    )


def _parameters(raw: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    return {name: section(one, f"parameters.{name}") for name, one in raw.items()}


def _groups(raw: Any, parameters: Collection[str]) -> list[dict[str, Any]]:
    """Groups of parameters, of which none is in two. Raises TemplateFault."""
    place, left = "parameter_groups", set(parameters)
    if not isinstance(raw, list):
        raise TemplateFault("it must be a list", place)
    for group in raw:
        names = section(group, place).get("parameters")
        if not isinstance(names, list) or not all(isinstance(one, str) for one in names):
            raise TemplateFault("each group needs a list of the names of its parameters", place)
        for name in names:
            if name not in parameters:
                text = f'there is no parameter "{name}"{nearest(name, parameters)}'
                raise TemplateFault(text, place)
            if name not in left:
                raise TemplateFault(f'the parameter "{name}" may be in one group only', place)
            left.remove(name)
    return raw


def _definition(name: str, value: Any, version: str) -> Definition:
    place = f"resources.{name}"
    raw = section(value, place)
    if "/" in name or not name:
        raise TemplateFault("a resource's name may not be empty or hold a slash", place)
    if not isinstance(raw.get("type"), str) or not raw["type"]:
        raise TemplateFault("it has no type", place)
    for part in raw:
        if part not in PARTS or (part == "condition" and version < CONDITIONS_SINCE):
            text = f'"{part}" is not a part of a resource{nearest(part, PARTS)}'
            raise TemplateFault(text, place, kind="InvalidTemplateSection")
    needs = raw.get("depends_on") or []
    needs = [needs] if isinstance(needs, str) else needs
    if not isinstance(needs, list) or not all(isinstance(one, str) for one in needs):
        raise TemplateFault("it must be a name or a list of names", f"{place}.depends_on")
    policy = raw.get("deletion_policy")
    return Definition(
        name,
        raw["type"],
        section(raw.get("properties"), f"{place}.properties"),
        section(raw.get("metadata"), f"{place}.metadata"),
        tuple(needs),
        policy if isinstance(policy, dict) else policy_of(policy, f"{place}.deletion_policy"),
        raw.get("condition"),
        section(raw.get("update_policy"), f"{place}.update_policy"),
        raw.get("external_id"),
    )


def policy_of(given: Any, place: str) -> str:
    """A deletion policy by its one name. Raises TemplateFault."""
    name = str(given or "Delete")
    if name.lower() not in POLICIES:
        raise TemplateFault(f'"{name[:80]}" is none of Delete, Retain, Snapshot', place)
    return POLICIES[name.lower()]


def _output(name: str, value: Any, version: str) -> Output:
    place = f"outputs.{name}"
    raw = section(value, place)
    if "value" not in raw:
        raise TemplateFault("it has no value", place)
    for part in raw:
        if part not in {"value", "description"} and (
            part != "condition" or version < CONDITIONS_SINCE
        ):
            raise TemplateFault(
                f'"{part}" is not a part of an output', place, kind="InvalidTemplateSection"
            )
    return Output(name, raw["value"], str(raw.get("description") or ""), raw.get("condition"))


def check_needs(resources: Mapping[str, Definition]) -> None:
    """Raise TemplateFault when a resource depends on one that the template does not have."""
    for one in resources.values():
        for need in one.depends_on:
            if need not in resources:
                text = f'there is no resource "{need}"{nearest(need, resources)}'
                raise TemplateFault(
                    text, f"resources.{one.name}.depends_on", kind="InvalidTemplateReference"
                )
