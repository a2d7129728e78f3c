"""Endpoints for resource types, template versions, functions and validation."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.sql.table import NAME_CHARS
from ringstack.services.orchestration import custom_constraints, sources
from ringstack.services.orchestration.admin_rights import contributing_admins
from ringstack.services.orchestration.api.lookup import require_own_project, stack_owner
from ringstack.services.orchestration.api.stack_routing import BODY_BYTES_MAX, reject_deep_nesting
from ringstack.services.orchestration.cloudformation.template import VERSIONS as AMAZON_VERSIONS
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.db.software_configs import time_text
from ringstack.services.orchestration.fault import StackFault, TemplateFault, invalid
from ringstack.services.orchestration.request_bodies import DefinitionBody
from ringstack.services.orchestration.resources import unsupported
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    NOT_IMPLEMENTED,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES
from ringstack.services.orchestration.service import Handlers
from ringstack.services.orchestration.tables.resource import blank_resource
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition
from ringstack.services.orchestration.template.hot import ALIASES, VERSIONS, Template, did_you_mean
from ringstack.services.orchestration.template.languages import parse_template, template_version
from ringstack.services.orchestration.template.parameters import is_missing, range_bounds
from ringstack.services.orchestration.template.pattern import matches_pattern
from ringstack.services.orchestration.template.resolver import Function
from ringstack.services.orchestration.template.yaql_client import YaqlEvaluator
from ringstack.services.orchestration.validation import nested as nested_validation
from ringstack.services.orchestration.validation.outline import (
    PLACEHOLDER_ID,
    ResourceBudget,
    resolve_nested,
)

SUPPORTED = "SUPPORTED"  # Support status of every resource type.
CFN_VERSIONS = {f"{key}.{version}": version for key, version in AMAZON_VERSIONS.items()}
PROPERTY_TYPES = {"text": "string", "any": "string"}
# Errors that validation reports only as warnings, because Heat's validation accepts them. Preview
# and create reject them.
WARNING_CODES = frozenset({"NotSupported", "ResourcePropertyConflict"})
PARAMETER_TYPES = {
    "string": "String",
    "number": "Number",
    "comma_delimited_list": "CommaDelimitedList",
    "json": "Json",
    "boolean": "Boolean",
}
# Descriptions that Heat's API suite compares literally. The others come from the docstrings.
DESCRIPTIONS = {"get_file": "A function for including a file inline."}


class TemplateInfo(Handlers):
    """Read-only operations on the template language."""

    def routes(self) -> list[Route]:
        """Return the template information routes."""
        base_path = "/v1/{project_id}"
        type_path = f"{base_path}/resource_types/{{type_name}}"
        versions_path = f"{base_path}/template_versions"
        functions_path = f"{versions_path}/{{version}}/functions"
        return [
            Route(
                "POST",
                f"{base_path}/validate",
                "stacks:validate_template",
                reject_deep_nesting(self.validate),
                200,
                DefinitionBody,
                body_bytes_max=BODY_BYTES_MAX,
            ),
            Route("GET", f"{base_path}/resource_types", "stacks:list_resource_types", self.types),
            Route("GET", type_path, "stacks:resource_schema", self.schema),
            Route(
                "GET", f"{type_path}/template", "stacks:generate_template", self.generate_template
            ),
            Route("GET", versions_path, "stacks:list_template_versions", self.versions),
            Route("GET", functions_path, "stacks:list_template_functions", self.functions),
            Route("GET", f"{base_path}/services", "service:index", self.services),
            Route("GET", f"{base_path}/build_info", "build_info:build_info", self.build_info),
        ]

    async def validate(self, call: ApiRequest) -> dict[str, Any]:
        """Validate a template and return its parameters.

        Custom constraints are checked only for values that the request supplies.
        """
        require_own_project(call)
        warning_codes, caller = _ignored_errors(call), stack_owner(call)
        try:
            definition, _ = await sources.definition_from_request(
                self._service, caller, call.body_as(DefinitionBody)
            )
            result, resolved = await self._service.offload(
                self._validate, call, definition, warning_codes
            )
            admins = contributing_admins(call.identity, call.identity.project_id)
            stack = stacks.placeholder(
                project_id=caller["project_id"],
                user_id=caller["user_id"],
                definition={"admins": admins},
            )
            supplied = {
                *definition.environment.parameters,
                *definition.environment.parameter_defaults,
            }
            defaulted = {
                name: value for name, value in resolved.parameters.items() if name not in supplied
            }
            await custom_constraints.check(
                ResourceContext(self._service, stack, blank_resource(), {}),
                resolved,
                defaulted,
                is_narrow=caller["is_narrow"],
            )
        except TemplateFault as error:
            raise invalid(error) from None
        return result

    def _validate(
        self, call: ApiRequest, definition: StackDefinition, warning_codes: Collection[str]
    ) -> tuple[dict[str, Any], ResolvedTemplate]:
        definition = msgspec.structs.replace(definition, region=self._service.region, images=None)
        template = parse_template(definition.template)
        supplied = definition.environment.parameter_defaults | definition.environment.parameters
        unknown = [
            name
            for name, schema in template.parameters.items()
            if is_missing(schema, supplied.get(name, schema.get("default")))
        ]
        stack = stacks.placeholder(
            name="validated", id=PLACEHOLDER_ID, project_id=call.identity.project_id
        )
        resolved = ResolvedTemplate(
            definition, stacks.pseudo_parameters(stack), evaluate=YaqlEvaluator(), unknown=unknown
        )
        stack["definition"] = msgspec.to_builtins(definition)
        warnings = nested_validation.validate(self._service, stack, resolved, warning_codes)
        environment = definition.environment
        registry = {
            name: target
            for name, target in environment.resource_registry.items()
            if name != "resources"
        }
        for resource in template.resources.values():
            if resource.type in definition.files:
                registry.setdefault(resource.type, resource.type)
        registry["resources"] = environment.resource_registry.get("resources") or {}
        result = _describe_parameters(template, environment.parameters)
        if warnings:
            result["Warnings"] = list(warnings.values())
        if call.query.flag("show_nested"):
            nested = self._nested_parameters(
                stack, resolved, ResourceBudget(), stacks.DEPTH_MAX, warning_codes
            )
            if nested:
                result["NestedParameters"] = nested
        result["Environment"] = {
            "parameters": dict(environment.parameters),
            "parameter_defaults": dict(environment.parameter_defaults),
            "resource_registry": registry,
            "event_sinks": environment.event_sinks,
        }
        return result, resolved

    def _nested_parameters(
        self,
        stack: StackRow,
        resolved: ResolvedTemplate,
        budget: ResourceBudget,
        depth: int,
        warning_codes: Collection[str],
    ) -> dict[str, Any]:
        """Describe the parameters of each nested template. Raises TemplateFault."""
        budget.charge(resolved)
        result = {}
        for name, resource in resolved.resources.items():
            try:
                inner = resolve_nested(self._service, stack, resolved, name) if depth else None
            except TemplateFault as error:
                if error.code not in warning_codes:
                    raise
                inner = None
            if inner is None:
                continue
            row, nested_template = inner
            description = _describe_parameters(
                nested_template.template, row["definition"]["environment"]["parameters"]
            )
            if nested := self._nested_parameters(
                row, nested_template, budget, depth - 1, warning_codes
            ):
                description["NestedParameters"] = nested
            result[name] = {**description, "Type": resource.type}
        return result

    async def types(self, call: ApiRequest) -> dict[str, Any]:
        """List the resource type names."""
        require_own_project(call)
        pattern = call.query.get("name") or ""
        if len(pattern) > NAME_CHARS:
            raise bad_request(f"The name is longer than {NAME_CHARS} characters.")
        try:
            names = await self._service.offload(_matching_types, pattern)
        except TemplateFault as error:
            raise invalid(error) from None
        has_api = self._service.apps.has
        names = [name for name in names if not unsupported.disabled_service(name, has_api)]
        if call.query.get("support_status") not in {None, SUPPORTED}:
            names = []
        if call.query.flag("with_description"):
            entries = [
                {"resource_type": name, "description": _summary(RESOURCE_TYPES[name])}
                for name in names
            ]
            return {"resource_types": entries}
        return {"resource_types": names}

    def _resource_type(self, call: ApiRequest) -> ResourceType:
        require_own_project(call)
        name = call.variables["type_name"]
        if name not in RESOURCE_TYPES:
            text = f"The Resource Type ({name[:255]}) could not be found."
            text += did_you_mean(name, RESOURCE_TYPES)
            raise StackFault(404, "EntityNotFound", text)
        try:
            unsupported.check_enabled(name, "", self._service.apps.has)
        except TemplateFault as error:
            raise invalid(error) from None
        return RESOURCE_TYPES[name]

    async def schema(self, call: ApiRequest) -> dict[str, Any]:
        """Return the properties and attributes of a resource type."""
        resource_type = self._resource_type(call)
        return {
            "resource_type": call.variables["type_name"],
            "properties": _properties(
                resource_type.template_properties or resource_type.properties
            ),
            "attributes": {
                name: {"description": description}
                for name, description in resource_type.attributes.items()
            },
            "support_status": {
                "status": SUPPORTED,
                "message": None,
                "version": None,
                "previous_status": None,
            },
            "description": resource_type.__doc__ or "",
        }

    async def generate_template(self, call: ApiRequest) -> dict[str, Any]:
        """Generate a template with one resource whose properties are parameters."""
        resource_type, name = self._resource_type(call), call.variables["type_name"]
        short_name = name.rpartition(":")[2]
        parameter_types = {"list": "comma_delimited_list", "map": "json", "integer": "number"}
        parameter_types |= PROPERTY_TYPES
        parameters: dict[str, dict[str, Any]] = {}
        for key, schema in (resource_type.template_properties or resource_type.properties).items():
            if schema is NOT_IMPLEMENTED:
                continue
            parameters[key] = {
                "type": parameter_types.get(schema.kind, schema.kind),
                "description": schema.description,
            }
            if schema.default is not None or not schema.required:
                parameters[key]["default"] = schema.default
            if schema.allowed:
                parameters[key]["constraints"] = [{"allowed_values": list(schema.allowed)}]
        # Heat defaults to the CloudFormation format.
        if call.query.get("template_type") != "hot":
            return _cfn_example(name, short_name, parameters, resource_type)
        return {
            "heat_template_version": "2016-10-14",
            "description": f"Initial template of {short_name}",
            "parameters": parameters,
            "resources": {
                short_name: {
                    "type": name,
                    "properties": {key: {"get_param": key} for key in parameters},
                }
            },
            "outputs": {
                key: {"description": description, "value": {"get_attr": [short_name, key]}}
                for key, description in resource_type.attributes.items()
            },
        }

    async def versions(self, call: ApiRequest) -> dict[str, Any]:
        """List the supported template versions."""
        require_own_project(call)
        names: dict[str, list[str]] = {hot_version: [] for hot_version in VERSIONS}
        for alias, version in ALIASES.items():
            names[version].append(alias)
        entries = [
            {
                "version": f"heat_template_version.{hot_version}",
                "type": "hot",
                "aliases": [f"heat_template_version.{alias}" for alias in names[hot_version]],
            }
            for hot_version in VERSIONS
        ]
        entries += [
            {"version": cfn_version, "type": "cfn", "aliases": []} for cfn_version in CFN_VERSIONS
        ]
        return {"template_versions": entries}

    async def functions(self, call: ApiRequest) -> dict[str, Any]:
        """List the functions of a template version."""
        require_own_project(call)
        requested = call.variables["version"].removeprefix("heat_template_version.")
        version = CFN_VERSIONS.get(requested) or ALIASES.get(requested, requested)
        if version not in VERSIONS and requested not in CFN_VERSIONS:
            raise StackFault(404, "NotFound", f"Template with version {requested[:80]} not found")
        language = template_version(version)
        available = language.functions
        if call.query.flag("with_condition_func") and (
            requested in CFN_VERSIONS or version >= "2016-10-14"
        ):
            available = {**language.conditions, **available}
        return {
            "template_functions": [
                {"functions": name, "description": DESCRIPTIONS.get(name) or _summary(function)}
                for name, function in sorted(available.items())
            ]
        }

    async def services(self, call: ApiRequest) -> dict[str, Any]:
        """List the orchestration engines. The API process itself is the engine."""
        require_own_project(call)
        now = time_text(self._service.now_us())
        engine: dict[str, Any] = {"binary": "stackd", "topic": "engine", "status": "up"}
        engine |= dict.fromkeys(("id", "engine_id", "hostname", "host"), self._service.node)
        engine |= {"created_at": now, "updated_at": now, "deleted_at": None, "report_interval": 60}
        return {"services": [engine]}

    async def build_info(self, call: ApiRequest) -> dict[str, Any]:
        """Return the API and engine release numbers."""
        require_own_project(call)
        return {"api": {"revision": "0.1.0"}, "engine": {"revision": "0.1.0"}}


def _ignored_errors(call: ApiRequest) -> frozenset[str]:
    """Return the error codes that validation reports only as warnings.

    Raises:
        Fault: 400 for an unknown code in `ignore_errors`.
    """
    codes = set((call.query.get("ignore_errors") or "").split(",")) - {""}
    if unknown_codes := sorted(codes - {unsupported.ERROR_CODE}):
        raise bad_request(f"Invalid codes in ignore_errors : {unknown_codes!r:.200}")
    return WARNING_CODES | {unsupported.UNAVAILABLE} if codes else WARNING_CODES


def _matching_types(pattern: str) -> list[str]:
    """Return the resource type names that contain a pattern. Raises TemplateFault."""
    return sorted(
        name for name in RESOURCE_TYPES if matches_pattern(f"(?i).*(?:{pattern}).*", name, "name")
    )


def _summary(documented: Function | ResourceType) -> str:
    """Return the first line of a template function's or resource type's docstring."""
    return (documented.__doc__ or "").split("\n")[0]


def _describe_parameters(template: Template, supplied: Mapping[str, Any]) -> dict[str, Any]:
    """Describe a template's parameters in Heat's format, with any supplied values."""
    result: dict[str, Any] = {"Description": template.description or "No description"}
    if template.parameter_groups:
        result["ParameterGroups"] = template.parameter_groups
    result["Parameters"] = {}
    for name, schema in template.parameters.items():
        entry = {
            "Type": PARAMETER_TYPES[schema["type"]],
            "Label": schema.get("label") or name,
            "Description": schema.get("description") or "",
            "NoEcho": "true" if schema.get("hidden") else "false",
        }
        if schema.get("default") is not None:
            entry["Default"] = schema["default"]
        if supplied.get(name) is not None:
            entry["Value"] = supplied[name]
        if schema.get("tags"):
            entry["Tags"] = schema["tags"]
        constraints = schema.get("constraints") or ()
        for constraint in constraints:
            entry |= _constraint(constraint)
        if description := [
            str(item["description"]) for item in constraints if item.get("description")
        ]:
            entry["ConstraintDescription"] = " ".join(description)
        result["Parameters"][name] = entry
    return result


def _constraint(constraint: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a parameter constraint to its response field names."""
    fields = {}
    names = {"allowed_values": "AllowedValues", "allowed_pattern": "AllowedPattern"}
    names |= {"description": "ConstraintDescription", "custom_constraint": "CustomConstraint"}
    for name, field_name in names.items():
        if name in constraint:
            fields[field_name] = constraint[name]
    for kind, suffix in (("range", "Value"), ("length", "Length")):
        for end, number in zip(
            ("Min", "Max"), range_bounds(constraint.get(kind, {}), kind), strict=True
        ):
            if number is not None:
                fields[f"{end}{suffix}"] = number
    return fields | {
        str(part).title(): value for part, value in (constraint.get("modulo") or {}).items()
    }


def _cfn_example(
    name: str, short_name: str, parameters: Mapping[str, Any], resource_type: ResourceType
) -> dict[str, Any]:
    """Return the example template of a resource type in CloudFormation format."""
    parts = {"type": "Type", "description": "Description", "default": "Default"}
    cfn_parameters = {}
    for key, parameter in parameters.items():
        cfn_parameters[key] = {
            cfn_name: parameter[part] for part, cfn_name in parts.items() if part in parameter
        }
        cfn_parameters[key]["Type"] = PARAMETER_TYPES[parameter["type"]]
        for constraint in parameter.get("constraints", ()):
            cfn_parameters[key] |= _constraint(constraint)
    outputs = {
        key: {"Description": description, "Value": {"Fn::GetAtt": [short_name, key]}}
        for key, description in resource_type.attributes.items()
    }
    resource = {"Type": name, "Properties": {key: {"Ref": key} for key in parameters}}
    return {
        "HeatTemplateFormatVersion": "2012-12-12",
        "Description": f"Initial template of {short_name}",
        "Parameters": cfn_parameters,
        "Resources": {short_name: resource},
        "Outputs": outputs,
    }


def _properties(schemas: Mapping[str, Property]) -> dict[str, Any]:
    return {
        name: _property(schema) for name, schema in schemas.items() if schema is not NOT_IMPLEMENTED
    }


def _property(schema: Property) -> dict[str, Any]:
    document: dict[str, Any] = {
        "type": PROPERTY_TYPES.get(schema.kind, schema.kind),
        "description": schema.description,
        "required": schema.required,
        "update_allowed": schema.change == IN_PLACE,
        "immutable": schema.change == UNSUPPORTED,
    }
    if schema.default is not None:
        document["default"] = schema.default
    if schema.allowed:
        document["constraints"] = [{"allowed_values": list(schema.allowed)}]
    bounds = {
        name: end
        for name, end in (("min", schema.minimum), ("max", schema.maximum))
        if end is not None
    }
    if bounds:
        document["constraints"] = [{"range": bounds}]
    if schema.parts:
        parts = _properties(schema.parts)
        document["schema"] = (
            {"*": {"type": "map", "schema": parts}} if schema.kind == "list" else parts
        )
    return document
