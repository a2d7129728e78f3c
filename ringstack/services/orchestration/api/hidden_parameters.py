"""Masking of hidden parameter values for callers that may not read them.

Template functions can split, encode or convert a value, so searching cannot find every derived
value. Any field that may derive from a hidden parameter is therefore withheld entirely. Outputs are
not masked, because the template's author publishes them on purpose.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.admin_rights import hides_values_from
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.tables import documents
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.tables.stack import StackRow
from ringstack.services.orchestration.template import masking
from ringstack.services.orchestration.template.definition import secrets_of
from ringstack.services.orchestration.template.environment import is_template
from ringstack.services.orchestration.template.hidden_values import hidden_in, without_hidden
from ringstack.services.orchestration.template.hot import load_document
from ringstack.services.orchestration.template.masking import HIDDEN

DEFAULT_KEYS = {"default", "Default"}
# The properties and attributes whose values their own API does not show to a reader.
SECRET_NAMES = re.compile(
    r"user_?data|admin_pass|(cloud_)?config|input_values|payload|password|private_key|post_headers"
    r"|(x-(account|container)-meta-)?temp-url-key(-2)?",
    re.IGNORECASE,
)
RANDOM_STRING = "OS::Heat::RandomString"
# A shorter string also occurs by chance. Only adopted data can be longer.
GENERATED_CHARS_MIN, GENERATED_CHARS_MAX = 8, 4096


def is_read_only(call: ApiRequest) -> bool:
    """Return True if the caller lacks the `stacks:export` permission.

    An export includes hidden values, so this permission decides whether a caller is read-only.
    """
    return not call.is_allowed("stacks:export", {"project_id": call.identity.project_id})


async def must_withhold(db: Connection, call: ApiRequest, row: StackRow) -> bool:
    """Return True if hidden parameters must be withheld from the caller.

    Current and past hidden parameters count, including those of parent and nested stacks.
    """
    if not is_read_only(call) and not hides_values_from(
        row["definition"], call.identity, row["project_id"]
    ):
        return False
    return await stacks.has_hidden_parameters(db, row["root_id"])


def mask_values(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the same keys with every value masked."""
    return dict.fromkeys(values, HIDDEN)


async def masked_template_of(db: Connection, call: ApiRequest, row: StackRow) -> dict[str, Any]:
    """Return a stack's template, masking the hidden values that the caller may not see.

    Read-only callers do not see the defaults of hidden parameters. If `may_derive_from_hidden` is
    true, the whole template is masked, because it may contain the parent stack's hidden values.
    """
    raw_template = row["definition"]["template"]
    if await may_derive_from_hidden(db, call, row):
        return mask_values(raw_template)
    return without_defaults(raw_template) if is_read_only(call) else raw_template


async def may_derive_from_hidden(db: Connection, call: ApiRequest, row: StackRow) -> bool:
    """Return True if a stack's whole template and all its parameters must be withheld.

    This applies to a current or former nested stack if `must_withhold` is true. The parent stack
    may have derived any of these inputs from its hidden parameters.
    """
    is_from_parent = row["owner_id"] is not None or bool(row["definition"].get("facade"))
    return is_from_parent and await must_withhold(db, call, row)


def without_secret_names(value: Any) -> Any:
    """Return a resource's definition or attributes with the values of `SECRET_NAMES` masked."""
    if isinstance(value, list):
        return [without_secret_names(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        name: HIDDEN if part and SECRET_NAMES.fullmatch(str(name)) else without_secret_names(part)
        for name, part in value.items()
    }


def for_reader(row: ResourceRow) -> ResourceRow:
    """Return a resource with its secret attributes masked."""
    mask = mask_values if row["resolved_type"] == RANDOM_STRING else without_secret_names
    return {**row, "attributes": mask(row["attributes"])}


async def generated_secrets(db: Connection, project_id: str) -> list[str]:
    """Return the random strings and the private keys of a project's stacks."""
    resource, secrets = stacks.RESOURCES.c, list[str]()
    project_stacks = sa.select(stacks.TABLE.c.id).where(stacks.TABLE.c.project_id == project_id)
    for type_name, name in ((RANDOM_STRING, "value"), ("OS::Nova::KeyPair", "private_key")):
        secret = resource.data[name].as_string()
        query = sa.select(secret).where(
            resource.resolved_type == type_name,
            resource.stack_id.in_(project_stacks),
            sa.func.length(secret).between(GENERATED_CHARS_MIN, GENERATED_CHARS_MAX),
        )
        secrets += map(str, await rows.fetch_values(db, query))
    return secrets


def without_defaults(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Return a template with its secret properties and hidden parameters' defaults masked."""
    result = dict(raw)
    for section in ("resources", "Resources"):
        if isinstance(resources := raw.get(section), dict):
            result[section] = {name: without_secret_names(body) for name, body in resources.items()}
    hidden = {
        name: {key: HIDDEN if key in DEFAULT_KEYS else value for key, value in schema.items()}
        for name, schema in hidden_in(raw).items()
    }
    if hidden:
        part = "parameters" if raw.get("parameters") else "Parameters"
        result[part] = raw[part] | hidden
    return result


def files_without_defaults(files: Mapping[str, str]) -> dict[str, str]:
    """Apply `without_defaults` to the templates among `files`, and mask the other files.

    Those are user data or software configurations. This can be slow for large inputs.
    """
    result = mask_values(files)
    for name, raw in _templates(files):
        masked = without_defaults(raw)
        result[name] = files[name] if masked == raw else json.dumps(masked, default=str)
    return result


def _templates(files: Mapping[str, str]) -> Iterator[tuple[str, dict[str, Any]]]:
    for name in filter(is_template, files):
        with contextlib.suppress(TemplateFault):  # The file is guest data, not a template.
            yield name, load_document(files[name])


def nested_hidden_defaults(definition: documents.StoredDefinition) -> dict[str, Any]:
    """Return the `parameter_defaults` that nested templates declare as hidden.

    This can be slow for large inputs.
    """
    defaults = definition["environment"].get("parameter_defaults") or {}
    nested_templates = _templates(definition["files"] if defaults else {})
    return {
        name: defaults[name]
        for _, raw in nested_templates
        for name in hidden_in(raw)
        if name in defaults
    }


def definition_for_member(definition: documents.StoredDefinition) -> documents.StoredDefinition:
    """Return an administrator's stack definition without hidden values.

    This includes values hidden by nested templates. It can be slow for large inputs.
    """
    return without_hidden(definition, nested_hidden_defaults(definition))


def export_for_member(exported: documents.StackExport) -> documents.StackExport:
    """Mask an export or snapshot of an administrator's stack for a member.

    This can be slow for large inputs.
    """
    secrets = secrets_of(stacks.load_definition(exported))
    nested_hidden = nested_hidden_defaults(exported)
    if not secrets and not nested_hidden and not hidden_in(exported["template"]):
        return exported
    resources = _mask_resources(exported["resources"], masking.SecretMatcher(secrets))
    return {**without_hidden(exported, nested_hidden), "resources": resources}


def _mask_resources(
    resources: dict[str, documents.ExportedResource], secrets: masking.SecretMatcher
) -> dict[str, documents.ExportedResource]:
    masked = {name: resource.copy() for name, resource in resources.items()}
    for resource in masked.values():
        resource["metadata"] = mask_values(resource["metadata"])
        resource["resource_data"] = {
            # `MultipartMime` stores its assembled user data under "text".
            key: HIDDEN if key == "text" else masking.masked(part, secrets)
            for key, part in resource["resource_data"].items()
        }
        if "resources" in resource:
            resource["resources"] = _mask_resources(resource["resources"], secrets)
    return masked


def masked_config(call: ApiRequest, document: JsonObject) -> JsonObject:
    """Return a software config, masked if the caller has read-only access.

    Every config is masked, because the service cannot determine which ones contain hidden values. A
    config can be copied into other configs and can outlive its stack.
    """
    if not is_read_only(call):
        return document
    inputs = [
        config_input
        | mask_values(
            {key: config_input[key] for key in config_input.keys() & {"value", "default"}}
        )
        for config_input in document["inputs"]
    ]
    options = mask_values(document.get("options") or {})
    return {**document, "config": HIDDEN, "inputs": inputs, "options": options}


def masked_deployment(call: ApiRequest, document: JsonObject) -> JsonObject:
    """Return a deployment, masked if the caller has read-only access.

    Outputs and failure reasons are masked too, because the agent may echo its inputs.
    """
    if not is_read_only(call):
        return document
    values = {name: mask_values(document[name]) for name in ("input_values", "output_values")}
    reason = {"status_reason": HIDDEN} if document["status"] == stacks.FAILED else {}
    return document | values | reason
