"""Parser for CloudFormation templates, producing the same structures as for HOT. Pure.

Unsupported features are rejected by name. Reference: AWS CloudFormation User Guide, "Template
anatomy".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template import image_parameters
from ringstack.services.orchestration.template.hot import (
    DELETION_POLICIES,
    Output,
    ResourceDefinition,
    Template,
    check_depends_on,
    did_you_mean,
    section,
)

AWS_VERSION_KEY, HEAT_VERSION_KEY = "AWSTemplateFormatVersion", "HeatTemplateFormatVersion"
VERSIONS = {AWS_VERSION_KEY: "2010-09-09", HEAT_VERSION_KEY: "2012-12-12"}
SECTIONS = frozenset(
    {AWS_VERSION_KEY, HEAT_VERSION_KEY, "Conditions", "Description", "Mappings", "Metadata"}
    | {"Outputs", "Parameters", "Resources"}
)
UNSUPPORTED_SECTIONS = frozenset({"Hooks", "Rules", "Transform"})
NAME = re.compile(r"[A-Za-z0-9]{1,255}")
RESOURCE_KEYS = frozenset(
    {"Condition", "DeletionPolicy", "DependsOn", "Description", "Metadata", "Properties", "Type"}
    | {"CreationPolicy", "UpdatePolicy", "UpdateReplacePolicy"}
)
TYPES = {
    "Boolean": "boolean",
    "CommaDelimitedList": "comma_delimited_list",
    "Json": "json",
    "Number": "number",
    "String": "string",
}
PARAMETER_KEYS = frozenset(
    {"AllowedPattern", "AllowedValues", "ConstraintDescription", "Default", "Description", "Label"}
    | {"MaxLength", "MaxValue", "MinLength", "MinValue", "NoEcho", "Type"}
)


def is_cloudformation(raw: Mapping[str, Any]) -> bool:
    """Return True if a loaded template is in CloudFormation format."""
    return not raw.keys().isdisjoint({AWS_VERSION_KEY, HEAT_VERSION_KEY, "Resources"})


def parse_template(raw: Mapping[str, Any]) -> Template:
    """Parse a loaded CloudFormation template. Raises TemplateFault if it is invalid."""
    version = _version(raw)
    for name in raw:
        if name in UNSUPPORTED_SECTIONS and raw[name]:
            raise TemplateFault(f"{name} is not supported", kind="NotSupported")
        if name not in SECTIONS | UNSUPPORTED_SECTIONS:
            text = f"Invalid template property or properties [{name}]"
            text += did_you_mean(str(name), SECTIONS)
            raise TemplateFault(text, kind="InvalidTemplateSection")
    definitions = section(raw.get("Resources"), "Resources")
    if version == VERSIONS[AWS_VERSION_KEY] and not definitions:
        raise TemplateFault("At least one Resources member must be defined.")
    resources = {name: _definition(name, value, version) for name, value in definitions.items()}
    check_depends_on(resources)
    parameters = section(raw.get("Parameters"), "Parameters")
    return Template(
        version,
        str(raw.get("Description") or ""),
        {name: _parameter(value, f"Parameters.{name}") for name, value in parameters.items()},
        conditions=section(raw.get("Conditions"), "Conditions"),
        resources=resources,
        outputs={
            name: _output(name, value)
            for name, value in section(raw.get("Outputs"), "Outputs").items()
        },
        mappings=section(raw.get("Mappings"), "Mappings"),
        image_parameters=frozenset(
            name for name, value in parameters.items() if value["Type"] in image_parameters.TYPES
        ),
    )


def _version(raw: Mapping[str, Any]) -> str:
    for name, version in VERSIONS.items():
        if name in raw:
            if str(raw[name]) != version:
                text = f'"{str(raw[name])[:80]}" is not a supported value; use {version}'
                raise TemplateFault(text, name, kind="InvalidTemplateVersion")
            return version
    return VERSIONS[AWS_VERSION_KEY]


def _parameter(value: Any, location: str) -> dict[str, Any]:
    """Convert a parameter declaration to a HOT schema. Raises TemplateFault."""
    raw = section(value, location)
    for part in raw:
        if part not in PARAMETER_KEYS:
            text = f'"{part}" is not a valid parameter key{did_you_mean(str(part), PARAMETER_KEYS)}'
            raise TemplateFault(text, location, kind="InvalidSchemaError")
    schema: dict[str, Any] = {"type": _type(str(raw.get("Type")), location)}
    names = {"Default": "default", "Description": "description", "Label": "label"}
    schema |= {names[part]: part_value for part, part_value in raw.items() if part in names}
    if str(raw.get("NoEcho", "")).lower() == "true":
        schema["hidden"] = True
    if constraints := _constraints(raw, location):
        schema["constraints"] = constraints
    return schema


def _type(name: str, location: str) -> str:
    if name.startswith("AWS::SSM::") and name not in image_parameters.TYPES:
        raise TemplateFault(
            f"parameters of type {name} are not supported", location, kind="NotSupported"
        )
    if name.startswith("AWS::"):  # The ID of an existing resource.
        return "string"
    if name.startswith("List<") and name.endswith(">"):
        return "comma_delimited_list"
    if name not in TYPES:
        raise TemplateFault(f'"{name}" is not one of the types {", ".join(TYPES)}', location)
    return TYPES[name]


def _constraints(raw: Mapping[str, Any], location: str) -> list[dict[str, Any]]:
    constraints: list[dict[str, Any]] = []
    if "AllowedValues" in raw:
        constraints.append({"allowed_values": raw["AllowedValues"]})
    if "AllowedPattern" in raw:
        constraints.append({"allowed_pattern": raw["AllowedPattern"]})
    for kind, suffix in (("length", "Length"), ("range", "Value")):
        raw_bounds = {"min": raw.get(f"Min{suffix}"), "max": raw.get(f"Max{suffix}")}
        bounds = {
            name: _number(end, location) for name, end in raw_bounds.items() if end is not None
        }
        if bounds:
            constraints.append({kind: bounds})
    description = raw.get("ConstraintDescription")
    return [
        {**constraint, "description": description} if description else constraint
        for constraint in constraints
    ]


def _number(value: Any, location: str) -> float:
    try:
        # Convert through a string, so that a fraction is not truncated.
        return int(str(value))
    except ValueError:
        pass
    try:
        return float(value if isinstance(value, bool) else str(value))
    except ValueError:
        raise TemplateFault(f"{value!r:.40} is not a number", location) from None


def _definition(name: str, value: Any, version: str) -> ResourceDefinition:
    location = f"Resources.{name}"
    raw = section(value, location)
    # Heat's naming rule applies to `OS::` types.
    is_heat_type = str(raw.get("Type")).startswith("OS::")
    if version == VERSIONS[AWS_VERSION_KEY] and not is_heat_type and NAME.fullmatch(name) is None:
        raise TemplateFault(f"Resource name {name[:80]} is non alphanumeric.", location)
    if "/" in name or not name:
        raise TemplateFault("a resource name must not be empty or contain a slash", location)
    if not isinstance(raw.get("Type"), str) or not raw["Type"]:
        raise TemplateFault("Type is missing", location)
    for part in raw:
        if part not in RESOURCE_KEYS:
            text = f'"{part}" is not a valid resource key{did_you_mean(str(part), RESOURCE_KEYS)}'
            raise TemplateFault(text, location, kind="InvalidTemplateSection")
    depends_on = raw.get("DependsOn") or []
    depends_on = [depends_on] if isinstance(depends_on, str) else depends_on
    if not isinstance(depends_on, list) or not all(
        isinstance(dependency, str) for dependency in depends_on
    ):
        raise TemplateFault("expected a name or a list of names", f"{location}.DependsOn")
    return ResourceDefinition(
        name,
        raw["Type"],
        section(raw.get("Properties"), f"{location}.Properties"),
        section(raw.get("Metadata"), f"{location}.Metadata"),
        tuple(depends_on),
        _policy(raw, location),
        raw.get("Condition"),
        section(raw.get("UpdatePolicy"), f"{location}.UpdatePolicy"),
        creation_policy=section(raw.get("CreationPolicy"), f"{location}.CreationPolicy"),
    )


def _policy(raw: Mapping[str, Any], location: str) -> str:
    """Return a resource's `DeletionPolicy`. Any `UpdateReplacePolicy` must have the same value.

    Raises:
        TemplateFault: A policy is unsupported, or the two policies differ.
    """
    deletion_policy = str(raw.get("DeletionPolicy") or "Delete")
    replace_policy = str(raw.get("UpdateReplacePolicy") or deletion_policy)
    for policy in (deletion_policy, replace_policy):
        if policy == "RetainExceptOnCreate":
            raise TemplateFault(f"{policy} is not supported", location, kind="NotSupported")
        if policy not in DELETION_POLICIES.values():
            text = f'"{policy[:40]}" is not one of Delete, Retain, Snapshot'
            raise TemplateFault(text, location, kind="ValidationError")
    if replace_policy != deletion_policy:
        text = "an UpdateReplacePolicy that differs from the DeletionPolicy is not supported"
        raise TemplateFault(text, location, kind="NotSupported")
    return deletion_policy


def _output(name: str, value: Any) -> Output:
    location = f"Outputs.{name}"
    raw = section(value, location)
    if "Value" not in raw:
        raise TemplateFault("Value is missing", location)
    for part in raw:
        if part not in {"Condition", "Description", "Export", "Value"}:
            text = f'"{part}" is not a valid output key'
            raise TemplateFault(text, location, kind="InvalidTemplateSection")
    export = section(raw.get("Export"), f"{location}.Export").get("Name")
    description = str(raw.get("Description") or "")
    return Output(name, raw["Value"], description, raw.get("Condition"), export)
