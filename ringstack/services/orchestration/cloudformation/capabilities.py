"""The capabilities with which a client acknowledges a template's IAM resources."""

from __future__ import annotations

from typing import Any

from core.api.query_protocol import QueryFault, invalid
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import load_document

IAM, NAMED_IAM = "CAPABILITY_IAM", "CAPABILITY_NAMED_IAM"
CAPABILITIES = (IAM, NAMED_IAM, "CAPABILITY_AUTO_EXPAND")
# The types that require a capability, each with the property that sets a custom name.
NAME_PROPERTIES = {
    "AWS::IAM::AccessKey": None,
    "AWS::IAM::InstanceProfile": "InstanceProfileName",
    "AWS::IAM::Policy": None,
    "AWS::IAM::Role": "RoleName",
    "AWS::IAM::User": "UserName",
}


def _map(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _section(value: Any, key: str) -> Any:
    """Return a member of an unvalidated map, in CloudFormation's or HOT's spelling."""
    return _map(value).get(key) or _map(value).get(key.lower())


def required_by(document: dict[str, Any]) -> dict[str, Any]:
    """Return the response fields `Capabilities` and `CapabilitiesReason`, if a template needs any.

    As in AWS, a resource counts even if its condition is false. Nested templates are not read.
    """
    types: dict[str, set[str]] = {}
    for resource in _map(_section(document, "Resources")).values():
        if (kind := str(_section(resource, "Type"))) in NAME_PROPERTIES:
            has_name = NAME_PROPERTIES[kind] in _map(_section(resource, "Properties"))
            types.setdefault(NAMED_IAM if has_name else IAM, set()).add(kind)
    if not types:
        return {}
    capability = NAMED_IAM if NAMED_IAM in types else IAM
    names = ", ".join(sorted(types[capability]))
    reason = f"The following resource(s) require capabilities: [{names}]"
    return {"Capabilities": [capability], "CapabilitiesReason": reason}


def check(template: str | dict[str, Any], acknowledged: Any) -> None:
    """Raise QueryFault if the parameter `Capabilities` is invalid or insufficient."""
    acknowledged = acknowledged or []
    if not isinstance(acknowledged, list) or any(name not in CAPABILITIES for name in acknowledged):
        raise invalid(f"Capabilities must be a list of these values: {', '.join(CAPABILITIES)}")
    try:
        document = load_document(template) if isinstance(template, str) else template
    except TemplateFault:
        return  # The Orchestration API rejects the template with the same fault.
    for name in required_by(document).get("Capabilities", ()):
        if name not in acknowledged and NAMED_IAM not in acknowledged:
            text = f"Requires capabilities : [{name}]"
            raise QueryFault("InsufficientCapabilitiesException", text)
