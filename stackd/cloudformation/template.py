"""Templates in CloudFormation's language, as the same checked parts that Heat's own have. Pure.

Reference: AWS CloudFormation User Guide, "Template anatomy". What is not built is refused by name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from stackd.fault import TemplateFault
from stackd.template.hot import (
    POLICIES,
    Definition,
    Output,
    Template,
    check_needs,
    nearest,
    section,
)

AMAZON, HEAT = "AWSTemplateFormatVersion", "HeatTemplateFormatVersion"
VERSIONS = {AMAZON: "2010-09-09", HEAT: "2012-12-12"}
SECTIONS = frozenset(
    {AMAZON, HEAT, "Conditions", "Description", "Mappings", "Metadata", "Outputs"}
    | {"Parameters", "Resources"}
)
NOT_BUILT = frozenset({"Hooks", "Rules", "Transform"})
NAME = re.compile(r"[A-Za-z0-9]{1,255}")
PARTS = frozenset(
    {"Condition", "DeletionPolicy", "DependsOn", "Description", "Metadata", "Properties", "Type"}
    | {"UpdatePolicy", "UpdateReplacePolicy"}
)
PARTS_NOT_BUILT = frozenset({"CreationPolicy"})
TYPES = {
    "Boolean": "boolean",
    "CommaDelimitedList": "comma_delimited_list",
    "Json": "json",
    "Number": "number",
    "String": "string",
}
PARAMETER_PARTS = frozenset(
    {"AllowedPattern", "AllowedValues", "ConstraintDescription", "Default", "Description", "Label"}
    | {"MaxLength", "MaxValue", "MinLength", "MinValue", "NoEcho", "Type"}
)


def is_amazon(raw: Mapping[str, Any]) -> bool:
    """Whether a loaded text is in this language."""
    return not raw.keys().isdisjoint({AMAZON, HEAT, "Resources"})


def parsed(raw: Mapping[str, Any]) -> Template:
    """A template of a loaded text. Raises TemplateFault."""
    version = _version(raw)
    for name in raw:
        if name in NOT_BUILT and raw[name]:
            raise TemplateFault(f"{name} is not built", kind="NotSupported")
        if name not in SECTIONS | NOT_BUILT:
            text = f"Invalid template property or properties [{name}]{nearest(str(name), SECTIONS)}"
            raise TemplateFault(text, kind="InvalidTemplateSection")
    definitions = section(raw.get("Resources"), "Resources")
    if version == VERSIONS[AMAZON] and not definitions:
        raise TemplateFault("At least one Resources member must be defined.")
    resources = {name: _definition(name, one, version) for name, one in definitions.items()}
    check_needs(resources)
    return Template(
        version,
        str(raw.get("Description") or ""),
        {
            name: _parameter(one, f"Parameters.{name}")
            for name, one in section(raw.get("Parameters"), "Parameters").items()
        },
        conditions=section(raw.get("Conditions"), "Conditions"),
        resources=resources,
        outputs={
            name: _output(name, one) for name, one in section(raw.get("Outputs"), "Outputs").items()
        },
        mappings=section(raw.get("Mappings"), "Mappings"),
    )


def _version(raw: Mapping[str, Any]) -> str:
    for name, version in VERSIONS.items():
        if name in raw:
            if str(raw[name]) != version:
                text = f'"{str(raw[name])[:80]}" is not a supported value, {version} is'
                raise TemplateFault(text, name, kind="InvalidTemplateVersion")
            return version
    return VERSIONS[AMAZON]


def _parameter(value: Any, place: str) -> dict[str, Any]:
    """A parameter's schema in the words of Heat's own language. Raises TemplateFault."""
    raw = section(value, place)
    for part in raw:
        if part not in PARAMETER_PARTS:
            text = f'"{part}" is not a part of a parameter{nearest(str(part), PARAMETER_PARTS)}'
            raise TemplateFault(text, place, kind="InvalidSchemaError")
    found: dict[str, Any] = {"type": _type(str(raw.get("Type")), place)}
    names = {"Default": "default", "Description": "description", "Label": "label"}
    found |= {names[part]: one for part, one in raw.items() if part in names}
    if str(raw.get("NoEcho", "")).lower() == "true":
        found["hidden"] = True
    if constraints := _constraints(raw, place):
        found["constraints"] = constraints
    return found


def _type(name: str, place: str) -> str:
    if name.startswith("AWS::SSM::"):
        raise TemplateFault(f"parameters of type {name} are not built", place, kind="NotSupported")
    if name.startswith("AWS::"):  # the id of something that is there
        return "string"
    if name.startswith("List<") and name.endswith(">"):
        return "comma_delimited_list"
    if name not in TYPES:
        raise TemplateFault(f'"{name}" is none of the types {", ".join(TYPES)}', place)
    return TYPES[name]


def _constraints(raw: Mapping[str, Any], place: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    if "AllowedValues" in raw:
        found.append({"allowed_values": raw["AllowedValues"]})
    if "AllowedPattern" in raw:
        found.append({"allowed_pattern": raw["AllowedPattern"]})
    for kind, one in (("length", "Length"), ("range", "Value")):
        ends = {"min": raw.get(f"Min{one}"), "max": raw.get(f"Max{one}")}
        span = {name: _number(end, place) for name, end in ends.items() if end is not None}
        if span:
            found.append({kind: span})
    told = raw.get("ConstraintDescription")
    return [{**one, "description": told} if told else one for one in found]


def _number(value: Any, place: str) -> float:
    try:
        return int(str(value))  # of a text, so that no fraction is cut off
    except (TypeError, ValueError):
        pass
    try:
        return float(value)
    except (TypeError, ValueError):
        raise TemplateFault(f"{value!r:.40} is not a number", place) from None


def _definition(name: str, value: Any, version: str) -> Definition:
    place = f"Resources.{name}"
    raw = section(value, place)
    is_ours = str(raw.get("Type")).startswith("OS::")  # which Heat's rule is for
    if version == VERSIONS[AMAZON] and not is_ours and NAME.fullmatch(name) is None:
        raise TemplateFault(f"Resource name {name[:80]} is non alphanumeric.", place)
    if "/" in name or not name:
        raise TemplateFault("a resource's name may not be empty or hold a slash", place)
    if not isinstance(raw.get("Type"), str) or not raw["Type"]:
        raise TemplateFault("it has no Type", place)
    for part in raw:
        if part in PARTS_NOT_BUILT and raw[part]:
            raise TemplateFault(f"{part} is not built", place, kind="NotSupported")
        if part not in PARTS | PARTS_NOT_BUILT:
            text = f'"{part}" is not a part of a resource{nearest(str(part), PARTS)}'
            raise TemplateFault(text, place, kind="InvalidTemplateSection")
    needs = raw.get("DependsOn") or []
    needs = [needs] if isinstance(needs, str) else needs
    if not isinstance(needs, list) or not all(isinstance(one, str) for one in needs):
        raise TemplateFault("it must be a name or a list of names", f"{place}.DependsOn")
    return Definition(
        name,
        raw["Type"],
        section(raw.get("Properties"), f"{place}.Properties"),
        section(raw.get("Metadata"), f"{place}.Metadata"),
        tuple(needs),
        _policy(raw, place),
        raw.get("Condition"),
        section(raw.get("UpdatePolicy"), f"{place}.UpdatePolicy"),
    )


def _policy(raw: Mapping[str, Any], place: str) -> str:
    """What is to be done with a resource that goes, or is replaced: the same in both cases. Raises TemplateFault."""
    own = str(raw.get("DeletionPolicy") or "Delete")
    other = str(raw.get("UpdateReplacePolicy") or own)
    for one in (own, other):
        if one not in POLICIES.values():
            known = one == "RetainExceptOnCreate"
            text = (
                f"{one} is not built"
                if known
                else f'"{one[:40]}" is none of Delete, Retain, Snapshot'
            )
            raise TemplateFault(text, place, kind="NotSupported" if known else "ValidationError")
    if other != own:
        text = "an UpdateReplacePolicy other than the DeletionPolicy is not built"
        raise TemplateFault(text, place, kind="NotSupported")
    return own


def _output(name: str, value: Any) -> Output:
    place = f"Outputs.{name}"
    raw = section(value, place)
    if "Value" not in raw:
        raise TemplateFault("it has no Value", place)
    for part in raw:
        if part not in {"Condition", "Description", "Export", "Value"}:
            text = f'"{part}" is not a part of an output'
            raise TemplateFault(text, place, kind="InvalidTemplateSection")
    export = section(raw.get("Export"), f"{place}.Export").get("Name")
    told = str(raw.get("Description") or "")
    return Output(name, raw["Value"], told, raw.get("Condition"), export)
