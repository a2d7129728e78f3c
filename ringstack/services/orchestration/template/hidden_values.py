"""Removal of hidden parameter values from stored definitions and error messages. Pure."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeVar

from ringstack.services.orchestration.tables.documents import StoredDefinition

SECRET_PREFIX_CHARS = 8  # Length of the prefix by which a hidden value is recognised.

Definition = TypeVar("Definition", bound=StoredDefinition)


def without_secrets(reason: str, secrets: Iterable[str]) -> str:
    """Return `reason`, or a generic message if it quotes the start of a secret."""
    if any(secret[:SECRET_PREFIX_CHARS] in reason for secret in secrets):
        return (
            "the request was rejected; the reason is withheld because it contains a hidden "
            "parameter"
        )
    return reason


def hidden_in(template: Mapping[str, Any]) -> dict[str, Any]:
    """Return the schemas of a template's hidden parameters, by name.

    The template does not need to have been validated.
    """
    declared = template.get("parameters") or template.get("Parameters") or {}
    return {
        name: schema
        for name, schema in (declared.items() if isinstance(declared, dict) else ())
        if isinstance(schema, dict)
        and (schema.get("hidden") or str(schema.get("NoEcho")).lower() == "true")
    }


def without_hidden(definition: Definition, also_hidden: Iterable[str] = ()) -> Definition:
    """Return a stored definition without the values of hidden parameters.

    Parameters named in `also_hidden` are removed too.
    """
    hidden = {*hidden_in(definition["template"]), *also_hidden}
    environment = definition["environment"].copy()
    for part in ("parameters", "parameter_defaults"):
        values = environment[part]
        environment[part] = {name: value for name, value in values.items() if name not in hidden}
    result = copy.copy(definition)
    result["environment"] = environment
    return result


def strings_in(value: Any) -> Iterator[str]:
    """Yield `value` as a string, followed by every string nested in it."""
    yield str(value)
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, str):
            yield item
        elif isinstance(item, dict | list):
            pending += item.values() if isinstance(item, dict) else item
