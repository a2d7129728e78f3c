"""Parsing of the `scope` and the entity references in a login request. Pure."""

from __future__ import annotations

from typing import Any, NamedTuple

from core.api.fault import bad_request


class EntityRef(NamedTuple):
    """A reference by ID, or by name within a domain that is given by ID or name."""

    id: str = ""
    name: str = ""
    domain_id: str = ""
    domain_name: str = ""


class Scope(NamedTuple):
    """A requested token scope.

    `kind` is "project", "domain", "system", "trust", "unscoped", or "" if the request has no scope.
    """

    kind: str = ""
    name: EntityRef = EntityRef()


def parse_reference(reference: Any, where: str, *, with_domain: bool = True) -> EntityRef:
    """Parse a reference of the form `{"id"}` or `{"name", "domain"}`.

    The domain is `{"id"}` or `{"name"}`.

    Raises:
        Fault: The reference is malformed (400).
    """
    if not isinstance(reference, dict):
        raise bad_request(f"Expecting to find {where} as an object.")
    entity_id, name = reference.get("id"), reference.get("name")
    for value in (entity_id, name):
        if value is not None and (not isinstance(value, str) or not value):
            raise bad_request(f"Expecting to find a non-empty string in {where}.")
    if entity_id is not None:
        return EntityRef(id=entity_id)
    if name is None:
        raise bad_request(f"Expecting to find id or name in {where}.")
    if not with_domain:
        return EntityRef(name=name)
    if "domain" not in reference:
        raise bad_request(f"Expecting to find domain in {where}.")
    domain = parse_reference(reference["domain"], f"{where}.domain", with_domain=False)
    return EntityRef(name=name, domain_id=domain.id, domain_name=domain.name)


def parse_scope(value: Any) -> Scope:
    """Parse the `scope` of an `auth` object, or raise a 400 Fault."""
    if value is None:
        return Scope()
    if value == "unscoped":
        return Scope("unscoped")
    if not isinstance(value, dict):
        raise bad_request("Expecting to find scope as an object.")
    kinds = [
        kind
        for kind in ("project", "domain", "system", "OS-TRUST:trust", "unscoped")
        if kind in value
    ]
    if len(kinds) != 1 or len(value) != 1:
        raise bad_request(
            "Expecting to find exactly one of project, domain, system, OS-TRUST:trust or "
            "unscoped in scope."
        )
    kind = kinds[0]
    if kind == "unscoped":
        return Scope("unscoped")
    if kind == "system":
        if value["system"] != {"all": True}:
            raise bad_request("Expecting to find {'all': true} in scope.system.")
        return Scope("system")
    if kind == "OS-TRUST:trust":
        return Scope(
            "trust", parse_reference(value[kind], "scope.OS-TRUST:trust", with_domain=False)
        )
    return Scope(kind, parse_reference(value[kind], f"scope.{kind}", with_domain=kind == "project"))
