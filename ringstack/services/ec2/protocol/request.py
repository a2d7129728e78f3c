"""Parsing of EC2 requests into the parameters that boto3's caller passed. Pure.

For example, `Filter.1.Name=a&Filter.1.Value.1=b` becomes
`{"Filters": [{"Name": "a", "Values": ["b"]}]}`. Reference: Amazon EC2 Developer Guide, "Query
requests for Amazon EC2".
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Iterator, Mapping
from typing import Any

from core.api.query_protocol import COMMON_PARAMETER, NUMBER, nested
from core.errors import Refused
from core.timestamps import parse_time
from ringstack.services.ec2.protocol.shapes import Member, Model, Shape

INTEGER = re.compile(r"-?[0-9]{1,18}")
BOOLEANS = {"true": True, "false": False}


def parse_request(model: Model, action: str, form: Mapping[str, str]) -> dict[str, Any]:
    """Return an action's parameters. Blobs become bytes, and timestamps microseconds.

    Raises:
        Refused: A parameter is unknown, missing, or not of its type.
    """
    action_fields = {
        name: value for name, value in form.items() if not COMMON_PARAMETER.fullmatch(name)
    }
    member = model.operations[action].input
    shape = model.shapes[member.shape] if member else Shape("structure")
    return _structure(model, shape, nested(action_fields), "")


def _query_name(name: str, member: Member) -> str:
    location = member.location_name or name
    return member.query_name or location[0].upper() + location[1:]


def _structure(
    model: Model, shape: Shape, fields: Mapping[str, Any], prefix: str
) -> dict[str, Any]:
    names = {_query_name(name, member): name for name, member in shape.members.items()}
    values = {}
    for key, raw in fields.items():
        path = prefix + key[:80]
        if key not in names:
            raise Refused("UnknownParameter", f"The parameter {path} is not recognized")
        values[names[key]] = _value(model, shape.members[names[key]], raw, path)
    for key, name in names.items():
        if name in shape.required and name not in values:
            text = f"The request must contain the parameter {prefix}{key}"
            raise Refused("MissingParameter", text)
    return values


def _value(model: Model, member: Member, raw: Any, path: str) -> Any:
    shape = model.shapes[member.shape]
    if shape.type == "structure":
        if isinstance(raw, dict) or raw == "":
            return _structure(model, shape, raw or {}, f"{path}.")
    elif shape.member is not None:
        # Go's SDK sends an empty list as an empty value.
        if raw == "" or (isinstance(raw, dict) and all(map(NUMBER.fullmatch, raw))):
            indexes = sorted(raw, key=int)
            items = [_value(model, shape.member, raw[key], f"{path}.{key}") for key in indexes]
            # A repeated ID or name would only repeat the work for it.
            are_texts = all(isinstance(item, str) for item in items)
            return list(dict.fromkeys(items)) if are_texts else items
        if isinstance(raw, str):  # EC2 accepts a single item without an index.
            return [_value(model, shape.member, raw, path)]
    elif isinstance(raw, str) and (value := _scalar(shape.type, raw)) is not None:
        return value
    raise Refused("InvalidParameterValue", f"Invalid value for {path}: expected a {shape.type}")


def _scalar(kind: str, text: str) -> object:
    """Convert text to a scalar type, or return None if it is invalid."""
    try:
        match kind:
            case "boolean":
                return BOOLEANS.get(text.lower())
            case "integer" | "long":
                return int(text) if INTEGER.fullmatch(text) else None
            case "double" | "float":
                return float(text) if math.isfinite(float(text)) else None
            case "blob":
                return base64.b64decode(text, validate=True)
            case "timestamp":
                return parse_time(text)
    except ValueError:
        return None
    return None if "\0" in text else text  # PostgreSQL cannot store a NUL character.


def scalar_text(value: object) -> str:
    """Return a scalar as EC2 writes it."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _leaves(value: Any, path: str) -> Iterator[tuple[str, object]]:
    if isinstance(value, dict):
        for name, child in value.items():
            yield from _leaves(child, f"{path}.{name}" if path else name)
    elif isinstance(value, list):
        for item in value:
            yield from _leaves(item, path)
    elif value != "":
        yield path, value


def reject_unsupported(action: str, parameters: Mapping[str, Any], supported: str) -> None:
    """Raise Refused if a parameter is not among the supported ones.

    Args:
        action: The action's name, for the message.
        parameters: The result of `parse_request`.
        supported: Member paths without list indexes, separated by whitespace. A path such as
            `Placement` includes all members below it. `Placement.Tenancy=default|host` allows only
            these values.
    """
    allowed = dict(entry.partition("=")[::2] for entry in supported.split())
    for path, value in _leaves(dict(parameters), ""):
        steps = path.split(".")
        prefixes = (".".join(steps[:length]) for length in range(len(steps), 0, -1))
        values = next((allowed[prefix] for prefix in prefixes if prefix in allowed), None)
        if values is None:
            text = f"The parameter {path} of {action} is not supported."
            raise Refused("UnsupportedOperation", text)
        if values and scalar_text(value) not in values.split("|"):
            text = f"The parameter {path} of {action} supports only {values.replace('|', ', ')}."
            raise Refused("UnsupportedOperation", text)
