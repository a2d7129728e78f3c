"""Expansion of role grants into effective assignments per user and project. Pure.

The effective list replaces each group with its members and each inherited grant with its projects.
It also adds all implied roles (OpenStack Identity API, "List role assignments").
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple


class Assignment(NamedTuple):
    """One role of one actor on one target.

    The `via_` fields give the origin of an effective assignment and are empty for a direct one.
    """

    actor: str  # "user" or "group"
    actor_id: str
    target: str  # "project", "domain" or "system"
    target_id: str
    role_id: str
    inherited: bool = False
    via_group: str = ""
    # Type and ID of the target that it was inherited from.
    via_target: tuple[str, str] | None = None
    via_role: str = ""  # The granted role that implies this one.


class AssignmentGraph(NamedTuple):
    """The relations needed to expand grants into effective assignments."""

    members: Mapping[str, Iterable[str]]  # User IDs by group ID.
    descendants: Mapping[str, Iterable[str]]  # IDs of all projects under a project or domain.
    implied: Mapping[str, Iterable[str]]  # Implied role IDs by prior role ID.
    # IDs of domain-specific roles, which never appear in tokens.
    domain_roles: frozenset[str]


def expand_grants(granted: Iterable[Assignment], graph: AssignmentGraph) -> list[Assignment]:
    """Return all effective assignments, once for each way in which they are derived."""
    unique: dict[Assignment, None] = {}
    for grant in granted:
        for per_target in _expand_targets(grant, graph):
            for per_user in _expand_actors(per_target, graph):
                for assignment in _expand_roles(per_user, graph):
                    unique[assignment] = None
    return list(unique)


def _expand_targets(grant: Assignment, graph: AssignmentGraph) -> Iterator[Assignment]:
    if not grant.inherited:
        yield grant
        return
    for project_id in graph.descendants.get(grant.target_id, ()):
        yield grant._replace(
            target="project",
            target_id=project_id,
            inherited=False,
            via_target=(grant.target, grant.target_id),
        )


def _expand_actors(grant: Assignment, graph: AssignmentGraph) -> Iterator[Assignment]:
    if grant.actor == "user":
        yield grant
        return
    for user_id in graph.members.get(grant.actor_id, ()):
        yield grant._replace(actor="user", actor_id=user_id, via_group=grant.actor_id)


def _expand_roles(grant: Assignment, graph: AssignmentGraph) -> Iterator[Assignment]:
    visited, level = {grant.role_id}, [grant.role_id]
    if grant.role_id not in graph.domain_roles:
        yield grant
    while level:
        implied_ids = [role_id for prior in level for role_id in graph.implied.get(prior, ())]
        level = []
        for role_id in implied_ids:
            if role_id in visited:
                continue
            visited.add(role_id)
            level.append(role_id)
            if role_id not in graph.domain_roles:
                yield grant._replace(role_id=role_id, via_role=grant.role_id)
