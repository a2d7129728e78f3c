"""The format of federation mapping rules, in requests and in the database.

`authd.federation.mapping` applies the rules.
"""

from __future__ import annotations

from typing import Annotated, Literal, Required, TypedDict

from core.api.fields import NOT_EMPTY
from core.api.validation import closed, length

PATTERN_CHARS_MAX = 512

Template = Annotated[str, length(1)]  # May contain placeholders such as `{0}`.
Patterns = list[Annotated[str, length(0, PATTERN_CHARS_MAX)]]


@closed
class DomainReference(TypedDict, total=False):
    """A domain, given by ID or name."""

    id: Template
    name: Template


@closed
class _User(TypedDict, total=False):
    id: Template
    name: Template
    email: str
    domain: Annotated[DomainReference, NOT_EMPTY]
    type: Literal["ephemeral", "local"]


@closed
class _Group(TypedDict, total=False):
    id: Template
    name: Template
    domain: Annotated[DomainReference, NOT_EMPTY]


@closed
class _Role(TypedDict):
    name: Annotated[str, length(1, 255)]


@closed
class _Project(TypedDict):
    name: Template
    roles: Annotated[list[_Role], length(1)]


@closed
class LocalRule(TypedDict, total=False):
    """The user, groups and projects that a matching rule yields."""

    user: _User
    group: Annotated[_Group, NOT_EMPTY]
    groups: Template
    group_ids: Template
    domain: Annotated[DomainReference, NOT_EMPTY]
    projects: list[_Project]


@closed
class RemoteRule(TypedDict, total=False):
    """A requirement for the claim named `type`."""

    type: Required[Annotated[str, length(1)]]
    any_one_of: Patterns
    not_any_of: Patterns
    blacklist: Patterns
    whitelist: Patterns
    regex: bool


@closed
class MappingRule(TypedDict):
    """A rule that yields its `local` parts if all `remote` requirements hold."""

    local: list[LocalRule]
    remote: Annotated[list[RemoteRule], length(1)]


MappingRules = Annotated[list[MappingRule], length(1, 1000)]
