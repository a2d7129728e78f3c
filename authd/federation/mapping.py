"""Mapping rules that turn identity provider claims into a user, groups and projects. Pure.

As in the Identity API's mapping document, a rule matches if all its `remote` requirements hold. In
its `local` part, `{0}`, `{1}` and so on refer, in order, to the requirements that yield values (a
bare `type`, `whitelist` or `blacklist`). Claim values are only substituted as strings and never
interpreted.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from authd.tables.mapping_rule import (
    DomainReference,
    LocalRule,
    MappingRule,
    MappingRules,
    RemoteRule,
)
from core.api.fault import bad_request, unauthorized
from core.api.validation import validate
from core.json_types import JsonObject

PLACEHOLDER = re.compile(r"\{(\d{1,2})\}")
VALUE_CHARS_MAX = 1024  # Patterns match only this many characters of a value.

CONDITION_KEYS: Final = ("any_one_of", "not_any_of", "blacklist", "whitelist")

Values = Sequence[Sequence[str]]


class MappedUser(NamedTuple):
    """The user that a mapping yields.

    `kind` is "local" for an existing user, or "ephemeral" for a shadow user.
    """

    kind: str
    id: str
    name: str
    email: str
    domain: DomainReference


class MappingResult(NamedTuple):
    """The result of applying mapping rules to claims."""

    user: MappedUser
    group_ids: tuple[str, ...]
    groups: tuple[tuple[str, DomainReference], ...]  # Name and domain.
    projects: tuple[tuple[str, tuple[str, ...]], ...]  # Project name and role names.


def check_rules(rules: object) -> None:
    """Raise a 400 Fault if the mapping rules are invalid."""
    for rule in validate(rules, MappingRules, "mapping.rules"):
        value_count = 0
        for remote in rule["remote"]:
            kinds = [kind for kind in CONDITION_KEYS if kind in remote]
            if len(kinds) > 1:
                raise bad_request(
                    "A remote rule can have only one of any_one_of, not_any_of, blacklist, "
                    "whitelist."
                )
            value_count += not kinds or kinds[0] in {"blacklist", "whitelist"}
            if remote.get("regex"):
                _check_patterns(remote[kinds[0]] if kinds else [])
        for match in PLACEHOLDER.finditer(repr(rule["local"])):
            if int(match[1]) >= value_count:
                raise bad_request(f"The local rule uses {match[0]}, which no remote rule provides.")


def _check_patterns(patterns: list[str]) -> None:
    for pattern in patterns:
        try:
            re.compile(pattern)
        except (re.error, RecursionError, OverflowError):
            raise bad_request("The mapping contains an invalid regular expression.") from None


def claims_of(document: JsonObject) -> dict[str, list[str]]:
    """Convert claims to lists of strings.

    Values that are not strings, numbers, booleans or lists of these are dropped.
    """
    claims: dict[str, list[str]] = {}
    for name, value in document.items():
        values = value if isinstance(value, list) else [value]
        texts = [_text(item) for item in values if isinstance(item, str | int | float)]
        if texts:
            claims[name] = texts
    return claims


def _text(value: str | float) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def map_claims(rules: Sequence[MappingRule], claims: Mapping[str, list[str]]) -> MappingResult:
    """Apply the mapping rules to claims.

    Raises:
        Fault: No rule matches, or the matching rules name no user (401).
    """
    # After substitution, a string in these parts may be a list; see `single_value` and `_as_list`.
    parts: list[LocalRule] = []
    for rule in rules:
        values = match_requirements(rule["remote"], claims)
        if values is not None:
            parts += [_substitute(local, values) for local in rule["local"]]
    users = [part["user"] for part in parts if part.get("user")]
    if not users:
        raise unauthorized("No mapping rule matches this federated user.")
    user = users[0]
    name, user_id = single_value(user.get("name", "")), single_value(user.get("id", ""))
    if not name and not user_id:
        raise unauthorized("No mapping rule matches this federated user.")
    return MappingResult(
        MappedUser(
            user.get("type", "ephemeral"),
            user_id,
            name or user_id,
            single_value(user.get("email", "")),
            user.get("domain", {}),
        ),
        tuple(dict.fromkeys(_group_ids(parts))),
        tuple(_groups(parts)),
        tuple(
            (
                single_value(project["name"]),
                tuple(single_value(role["name"]) for role in project["roles"]),
            )
            for part in parts
            for project in part.get("projects", ())
        ),
    )


def match_requirements(
    remote: Sequence[RemoteRule], claims: Mapping[str, list[str]]
) -> Values | None:
    """Match claims against a mapping rule's `remote` requirements. Return None if any fails.

    On a match, return the claim values for the placeholders `{0}`, `{1}`, … in the rule's `local`
    part. `any_one_of` and `not_any_of` requirements contribute no values.
    """
    yielded: list[Sequence[str]] = []
    for requirement in remote:
        values = claims.get(requirement["type"])
        if values is None:
            return None
        regex = bool(requirement.get("regex"))
        if "any_one_of" in requirement:
            if not any(_matches(value, requirement["any_one_of"], regex=regex) for value in values):
                return None
        elif "not_any_of" in requirement:
            if any(_matches(value, requirement["not_any_of"], regex=regex) for value in values):
                return None
        elif "blacklist" in requirement:
            yielded.append(
                [v for v in values if not _matches(v, requirement["blacklist"], regex=regex)]
            )
        elif "whitelist" in requirement:
            yielded.append(
                [v for v in values if _matches(v, requirement["whitelist"], regex=regex)]
            )
        else:
            yielded.append(values)
    return yielded


def _matches(value: str, patterns: Sequence[str], *, regex: bool) -> bool:
    if regex:
        return any(re.search(pattern, value[:VALUE_CHARS_MAX]) for pattern in patterns)
    return value in patterns


def _substitute(local: Any, values: Values) -> Any:
    """Replace placeholders such as `{0}` in a rule's `local` part with claim values.

    If a placeholder has several values and is the whole string, the result is a list. Within a
    longer string, the values are joined with `;`.
    """
    if isinstance(local, dict):
        return {name: _substitute(value, values) for name, value in local.items()}
    if isinstance(local, list):
        return [_substitute(value, values) for value in local]
    if not isinstance(local, str):
        return local
    full_match = PLACEHOLDER.fullmatch(local)
    if full_match is not None:
        substitutes = values[int(full_match[1])]
        return substitutes[0] if len(substitutes) == 1 else list(substitutes)
    return PLACEHOLDER.sub(lambda match: ";".join(values[int(match[1])]), local)


def single_value(value: str | list[str]) -> str:
    """Return a mapped value as one string, unwrapping a one-item list.

    An empty list gives "". A longer list raises a 401 Fault.
    """
    if isinstance(value, list):
        if len(value) > 1:
            raise unauthorized("The mapping produces several values where exactly one is required.")
        return value[0] if value else ""
    return value


def _as_list(value: str | list[str]) -> list[str]:
    return value if isinstance(value, list) else [value]


def _group_ids(parts: Sequence[LocalRule]) -> list[str]:
    group_ids: list[str] = []
    for part in parts:
        group_ids += _as_list(part.get("group_ids", []))
        group = part.get("group", {})
        if "id" in group:
            group_ids += _as_list(group["id"])
    return [name for name in group_ids if name]


def _groups(parts: Sequence[LocalRule]) -> list[tuple[str, DomainReference]]:
    group_refs: list[tuple[str, DomainReference]] = []
    for part in parts:
        if "groups" in part:
            group_refs += [(name, part.get("domain", {})) for name in _as_list(part["groups"])]
        group = part.get("group", {})
        if "name" in group:
            group_refs += [(name, group.get("domain", {})) for name in _as_list(group["name"])]
    return group_refs
