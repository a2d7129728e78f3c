"""What templates may say: types of resources, versions of the language with their functions, and whether a template is right."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.schema import any_object
from core.sql.columns import NAME_CHARS
from core.sql.rows import Row
from stackd import custom_constraints, sources
from stackd.admin_rights import givers
from stackd.api.lookup import own, stack_owner
from stackd.api.stacks import BODY_BYTES_MAX, plainly
from stackd.cloudformation.template import VERSIONS as AMAZON_VERSIONS
from stackd.db import stacks
from stackd.db.software_configs import time_text
from stackd.fault import StackFault, TemplateFault, invalid
from stackd.resources import unsupported
from stackd.resources.base import (
    IN_PLACE,
    NOT_BUILT,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
)
from stackd.resources.registry import KINDS
from stackd.service import Service
from stackd.template.definition import ResolvedTemplate, StackDefinition
from stackd.template.functions import Function
from stackd.template.hot import ALIASES, VERSIONS, Template, nearest
from stackd.template.languages import dialect_of, parsed
from stackd.template.parameters import ends, is_missing
from stackd.template.pattern import fits
from stackd.template.yaql_client import Expressions
from stackd.validation import nested as check_within
from stackd.validation.outline import NOBODY, ResourceBudget, within

SUPPORTED = "SUPPORTED"  # as all types are
AMAZONS = {f"{key}.{version}": version for key, version in AMAZON_VERSIONS.items()}
KINDS_OF_VALUES = {"text": "string", "any": "string"}
# what Heat's validation finds nothing wrong with; a preview refuses it, as whatever would make it does
WARNED = frozenset({"NotSupported", "ResourcePropertyConflict"})
PARAMETER_TYPES = {
    "string": "String",
    "number": "Number",
    "comma_delimited_list": "CommaDelimitedList",
    "json": "Json",
    "boolean": "Boolean",
}


class Language:
    """Operations that change nothing."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        """What is served."""
        top = "/v1/{project_id}"
        return [
            Route(
                "POST",
                f"{top}/validate",
                "stacks:validate_template",
                plainly(self.validate),
                200,
                any_object,
                body_bytes_max=BODY_BYTES_MAX,
            ),
            Route("GET", f"{top}/resource_types", "stacks:list_resource_types", self.types),
            Route(
                "GET", f"{top}/resource_types/{{type_name}}", "stacks:resource_schema", self.schema
            ),
            Route(
                "GET",
                f"{top}/resource_types/{{type_name}}/template",
                "stacks:generate_template",
                self.example,
            ),
            Route(
                "GET", f"{top}/template_versions", "stacks:list_template_versions", self.versions
            ),
            Route(
                "GET",
                f"{top}/template_versions/{{version}}/functions",
                "stacks:list_template_functions",
                self.functions,
            ),
            Route("GET", f"{top}/services", "service:index", self.services),
            Route("GET", f"{top}/build_info", "build_info:build_info", self.build),
        ]

    async def validate(self, call: ApiRequest) -> dict[str, Any]:
        """A template's parameters, or what is wrong in it. Of values only those that are given are looked up."""
        own(call)
        borne = _borne(call)
        try:
            wanted, _ = await sources.asked_for(self._service, stack_owner(call), call.body)
            found, design = await self._service.offload(self._validate, call, wanted, borne)
            admins = givers(call.identity, call.identity.project_id)
            stack = {**stack_owner(call), "action": stacks.INIT, "wanted": {"admins": admins}}
            given = {*wanted.environment.parameters, *wanted.environment.parameter_defaults}
            usual = {name: one for name, one in design.parameters.items() if name not in given}
            await custom_constraints.check(
                ResourceContext(self._service, stack, {"data": {}}, {}), design, usual
            )
        except TemplateFault as error:
            raise invalid(error) from None
        return found

    def _validate(
        self, call: ApiRequest, wanted: StackDefinition, borne: Collection[str]
    ) -> tuple[dict[str, Any], ResolvedTemplate]:
        try:
            wanted = msgspec.structs.replace(wanted, region=self._service.region)
            template = parsed(wanted.template)
            given = {**wanted.environment.parameter_defaults, **wanted.environment.parameters}
            unknown = [
                name
                for name, one in template.parameters.items()
                if is_missing(one, given.get(name, one.get("default")))
            ]
            facts_row = {
                "name": "validated",
                "id": NOBODY,
                "project_id": call.identity.project_id,
            }
            facts = stacks.facts_of(facts_row)
            design = ResolvedTemplate(wanted, facts, evaluate=Expressions(), unknown=unknown)
            stack = {**facts_row, "wanted": msgspec.to_builtins(wanted)}
            warnings = check_within.validate(self._service, stack, design, borne)
        except TemplateFault as error:
            raise invalid(error) from None
        asked = wanted.environment
        registry = {
            name: one for name, one in asked.resource_registry.items() if name != "resources"
        }
        for one in template.resources.values():
            if one.type in wanted.files:
                registry.setdefault(one.type, one.type)
        registry["resources"] = asked.resource_registry.get("resources") or {}
        found = _described(template, asked.parameters)
        if warnings:
            found["Warnings"] = list(warnings.values())
        if call.query.flag("show_nested"):
            try:
                nested = self._nested(stack, design, ResourceBudget(), stacks.DEPTH_MAX, borne)
            except TemplateFault as error:
                raise invalid(error) from None
            if nested:
                found["NestedParameters"] = nested
        found["Environment"] = {
            "parameters": dict(asked.parameters),
            "parameter_defaults": dict(asked.parameter_defaults),
            "resource_registry": registry,
            "event_sinks": [],
        }
        return found, design

    def _nested(
        self,
        stack: Row,
        design: ResolvedTemplate,
        room: ResourceBudget,
        depth: int,
        borne: Collection[str],
    ) -> dict[str, Any]:
        """The same of each template within. Raises TemplateFault."""
        room.take(design)
        found = {}
        for name, one in design.resources.items():
            try:
                inner = within(self._service, stack, design, name) if depth else None
            except TemplateFault as error:
                if error.code not in borne:
                    raise
                inner = None
            if inner is None:
                continue
            row, its = inner
            told = _described(its.template, row["wanted"]["environment"]["parameters"])
            if nested := self._nested(row, its, room, depth - 1, borne):
                told["NestedParameters"] = nested
            found[name] = {**told, "Type": one.type}
        return found

    async def types(self, call: ApiRequest) -> dict[str, Any]:
        """Names of all types."""
        own(call)
        wanted = call.query.get("name") or ""
        if len(wanted) > NAME_CHARS:
            raise bad_request(f"The name is longer than {NAME_CHARS} characters.")
        try:
            names = await self._service.offload(_types_like, wanted)
        except TemplateFault as error:
            raise invalid(error) from None
        if call.query.get("support_status") not in {None, SUPPORTED}:
            names = []
        if call.query.flag("with_description"):
            told = [
                {"resource_type": name, "description": (KINDS[name].__doc__ or "").split("\n")[0]}
                for name in names
            ]
            return {"resource_types": told}
        return {"resource_types": names}

    def _known(self, call: ApiRequest) -> ResourceType:
        own(call)
        name = call.variables["type_name"]
        if name not in KINDS:
            text = f"The Resource Type ({name[:255]}) could not be found.{nearest(name, KINDS)}"
            raise StackFault(404, "EntityNotFound", text)
        return KINDS[name]

    async def schema(self, call: ApiRequest) -> dict[str, Any]:
        """Properties and attributes of a type."""
        kind = self._known(call)
        return {
            "resource_type": call.variables["type_name"],
            "properties": _properties(kind.words or kind.properties),
            "attributes": {name: {"description": told} for name, told in kind.attributes.items()},
            "support_status": {
                "status": SUPPORTED,
                "message": None,
                "version": None,
                "previous_status": None,
            },
            "description": kind.__doc__ or "",
        }

    async def example(self, call: ApiRequest) -> dict[str, Any]:
        """A template with one resource of a type, whose properties are parameters."""
        kind, name = self._known(call), call.variables["type_name"]
        own_name = name.rpartition(":")[2]
        kinds = {
            "list": "comma_delimited_list",
            "map": "json",
            "integer": "number",
            "text": "string",
            "any": "string",
        }
        parameters: dict[str, dict[str, Any]] = {}
        for key, one in (kind.words or kind.properties).items():
            if one is NOT_BUILT:
                continue
            parameters[key] = {
                "type": kinds.get(one.kind, one.kind),
                "description": one.description,
            }
            if one.default is not None or not one.required:
                parameters[key]["default"] = one.default
            if one.allowed:
                parameters[key]["constraints"] = [{"allowed_values": list(one.allowed)}]
        if call.query.get("template_type") != "hot":  # Heat's default is Amazon's language
            return _in_amazon_words(name, own_name, parameters, kind)
        return {
            "heat_template_version": "2016-10-14",
            "description": f"Initial template of {own_name}",
            "parameters": parameters,
            "resources": {
                own_name: {
                    "type": name,
                    "properties": {key: {"get_param": key} for key in parameters},
                }
            },
            "outputs": {
                key: {"description": told, "value": {"get_attr": [own_name, key]}}
                for key, told in kind.attributes.items()
            },
        }

    async def versions(self, call: ApiRequest) -> dict[str, Any]:
        """Versions of the language."""
        own(call)
        names: dict[str, list[str]] = {one: [] for one in VERSIONS}
        for alias, version in ALIASES.items():
            names[version].append(alias)
        told = [
            {
                "version": f"heat_template_version.{one}",
                "type": "hot",
                "aliases": [f"heat_template_version.{alias}" for alias in names[one]],
            }
            for one in VERSIONS
        ]
        told += [{"version": one, "type": "cfn", "aliases": []} for one in AMAZONS]
        return {"template_versions": told}

    async def functions(self, call: ApiRequest) -> dict[str, Any]:
        """Functions of a version."""
        own(call)
        told = call.variables["version"].removeprefix("heat_template_version.")
        version = AMAZONS.get(told) or ALIASES.get(told, told)
        if version not in VERSIONS and told not in AMAZONS:
            raise StackFault(404, "NotFound", f"Template with version {told[:80]} not found")
        dialect = dialect_of(version)
        found = dialect.functions
        if call.query.flag("with_condition_func") and (told in AMAZONS or version >= "2016-10-14"):
            found = {**dialect.conditions, **found}
        return {
            "template_functions": [
                {"functions": name, "description": _about(one)}
                for name, one in sorted(found.items())
            ]
        }

    async def services(self, call: ApiRequest) -> dict[str, Any]:
        """Who works on stacks: the API processes themselves."""
        own(call)
        now = time_text(self._service.now_us())
        engine: dict[str, Any] = {
            "id": self._service.node,
            "binary": "stackd",
            "topic": "engine",
            "status": "up",
        }
        engine |= {
            "engine_id": self._service.node,
            "hostname": self._service.node,
            "host": self._service.node,
        }
        engine |= {"created_at": now, "updated_at": now, "deleted_at": None, "report_interval": 60}
        return {"services": [engine]}

    async def build(self, call: ApiRequest) -> dict[str, Any]:
        """Which release this is."""
        own(call)
        return {"api": {"revision": "0.1.0"}, "engine": {"revision": "0.1.0"}}


def _borne(call: ApiRequest) -> frozenset[str]:
    """Kinds of faults that a validation only tells of. Raises Fault 400."""
    codes = set((call.query.get("ignore_errors") or "").split(",")) - {""}
    if others := sorted(codes - {unsupported.ERROR_CODE}):
        raise bad_request(f"Invalid codes in ignore_errors : {others!r:.200}")
    return WARNED | {unsupported.UNAVAILABLE} if codes else WARNED


def _types_like(wanted: str) -> list[str]:
    """Those that have a pattern in their names. Raises TemplateFault."""
    return sorted(name for name in KINDS if fits(f"(?i).*(?:{wanted}).*", name, "name"))


def _about(function: Function) -> str:
    """What a function does, in a line."""
    return (function.__doc__ or "").split("\n")[0]


def _described(template: Template, given: Mapping[str, Any]) -> dict[str, Any]:
    """A template's parameters, as Heat tells them; `given` are values that they have already."""
    found: dict[str, Any] = {"Description": template.description or "No description"}
    if template.parameter_groups:
        found["ParameterGroups"] = template.parameter_groups
    found["Parameters"] = {}
    for name, schema in template.parameters.items():
        told = {
            "Type": PARAMETER_TYPES[schema["type"]],
            "Label": schema.get("label") or name,
            "Description": schema.get("description") or "",
            "NoEcho": "true" if schema.get("hidden") else "false",
        }
        if schema.get("default") is not None:
            told["Default"] = schema["default"]
        if given.get(name) is not None:
            told["Value"] = given[name]
        if schema.get("tags"):
            told["Tags"] = schema["tags"]
        several = schema.get("constraints") or ()
        for constraint in several:
            told |= _constraint(constraint)
        if about := [str(one["description"]) for one in several if one.get("description")]:
            told["ConstraintDescription"] = " ".join(about)
        found["Parameters"][name] = told
    return found


def _constraint(one: Mapping[str, Any]) -> dict[str, Any]:
    """A constraint of a parameter by the names that it has in an answer."""
    found = {}
    names = {"allowed_values": "AllowedValues", "allowed_pattern": "AllowedPattern"}
    names |= {"description": "ConstraintDescription", "custom_constraint": "CustomConstraint"}
    for name, ours in names.items():
        if name in one:
            found[ours] = one[name]
    for kind, suffix in (("range", "Value"), ("length", "Length")):
        for end, number in zip(("Min", "Max"), ends(one.get(kind, {}), kind), strict=True):
            if number is not None:
                found[f"{end}{suffix}"] = number
    return found | {str(part).title(): value for part, value in (one.get("modulo") or {}).items()}


def _in_amazon_words(
    name: str, own_name: str, parameters: Mapping[str, Any], kind: ResourceType
) -> dict[str, Any]:
    """The example of a type in CloudFormation's language."""
    parts = {"type": "Type", "description": "Description", "default": "Default"}
    given = {}
    for key, one in parameters.items():
        given[key] = {ours: one[part] for part, ours in parts.items() if part in one}
        given[key]["Type"] = PARAMETER_TYPES[one["type"]]
        for constraint in one.get("constraints", ()):
            given[key] |= _constraint(constraint)
    told = {
        key: {"Description": about, "Value": {"Fn::GetAtt": [own_name, key]}}
        for key, about in kind.attributes.items()
    }
    own = {"Type": name, "Properties": {key: {"Ref": key} for key in parameters}}
    return {
        "HeatTemplateFormatVersion": "2012-12-12",
        "Description": f"Initial template of {own_name}",
        "Parameters": given,
        "Resources": {own_name: own},
        "Outputs": told,
    }


def _properties(known: Mapping[str, Property]) -> dict[str, Any]:
    return {name: _property(one) for name, one in known.items() if one is not NOT_BUILT}


def _property(one: Property) -> dict[str, Any]:
    found: dict[str, Any] = {
        "type": KINDS_OF_VALUES.get(one.kind, one.kind),
        "description": one.description,
        "required": one.required,
        "update_allowed": one.change == IN_PLACE,
        "immutable": one.change == UNSUPPORTED,
    }
    if one.default is not None:
        found["default"] = one.default
    if one.allowed:
        found["constraints"] = [{"allowed_values": list(one.allowed)}]
    ends = {name: end for name, end in (("min", one.least), ("max", one.most)) if end is not None}
    if ends:
        found["constraints"] = [{"range": ends}]
    if one.parts:
        parts = _properties(one.parts)
        found["schema"] = {"*": {"type": "map", "schema": parts}} if one.kind == "list" else parts
    return found
