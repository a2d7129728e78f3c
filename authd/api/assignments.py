"""`GET /v3/role_assignments`, which lists direct or effective role assignments."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

import sqlalchemy as sa

from authd.api.resource import Resource
from authd.assignment import assignments, grants, roles
from authd.assignment.assignments import Assignment, AssignmentGraph
from authd.identity import groups, users
from authd.resource import projects
from authd.tables.group import GroupRow
from authd.tables.project import ProjectRow
from authd.tables.role import RoleRow
from authd.tables.user import UserRow
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.query import Query
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Table

TABLE = grants.TABLE
INHERITED = "scope.OS-INHERIT:inherited_to"
# Mutually exclusive filters: a grant has one actor and one target.
EXCLUSIVE = (
    ("scope.domain.id", "scope.project.id", "Specify a domain or project, not both"),
    ("scope.domain.id", "scope.system", "Specify system or domain, not both"),
    ("scope.project.id", "scope.system", "Specify system or project, not both"),
    ("user.id", "group.id", "Specify a user or group, not both"),
)


class RoleAssignments(Resource):
    """The list operation for role assignments."""

    def routes(self) -> list[Route]:
        return [Route("GET", "/v3/role_assignments", "identity:list_role_assignments", self.list)]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List assignments by filter. A domain-scoped caller sees only those in that domain."""
        query = call.query
        async with self._database.read() as db:
            await self._authorize(db, call)
            check_filters(query)
            subtree = None
            if query.flag("include_subtree"):
                root = await projects.get(db, query.get("scope.project.id") or "")
                subtree = [root["id"], *(row["id"] for row in await projects.subtree(db, root))]
            matches = await find_grants(db, query, subtree)
            if query.flag("effective"):
                matches = assignments.expand_grants(matches, await load_graph(db, matches))
            matches = [
                assignment for assignment in matches if matches_filters(assignment, query, subtree)
            ]
            if call.identity.domain_id:
                matches = await filter_by_domain(db, matches, call.identity.domain_id)
            names = await EntityNames.of(db, matches) if query.flag("include_names") else None
        self_url = call.url("v3", "role_assignments")
        if call.request.query:
            self_url += f"?{call.request.query}"
        return {
            "role_assignments": [render(call, assignment, names) for assignment in matches],
            "links": {"self": self_url, "next": None, "previous": None},
        }

    async def _authorize(self, db: Connection, call: ApiRequest) -> None:
        if not call.query.flag("include_subtree"):
            call.allow(domain_id=call.identity.domain_id or None)
            return
        project_id = call.query.get("scope.project.id")
        domain_id = (await projects.get(db, project_id))["domain_id"] if project_id else None
        call.allow("identity:list_role_assignments_for_tree", domain_id=domain_id)
        if not project_id:
            raise bad_request(
                "scope.project.id must be specified if include_subtree is also specified"
            )


def check_filters(query: Query) -> None:
    """Raise a 400 Fault if the filters contradict each other."""
    for first, second, message in EXCLUSIVE:
        if query.get(first) and query.get(second):
            raise bad_request(message)
    if query.flag("effective"):
        if query.get("group.id"):
            raise bad_request(
                "Combining effective and group filter will always result in an empty list."
            )
        if query.get(INHERITED) and query.get("scope.domain.id"):
            raise bad_request(
                "Combining effective, domain and inherited filters will always result in an "
                "empty list."
            )


async def find_grants(
    db: Connection, query: Query, subtree: Sequence[str] | None
) -> Sequence[Assignment]:
    """Return the grants that may match the filters. `matches_filters` does the exact filtering."""
    conditions: list[sa.ColumnElement[bool]] = []
    is_effective = query.flag("effective")
    user_id, group_id = query.get("user.id"), query.get("group.id")
    if user_id:
        conditions.append(grants.applies_to_user(user_id))
    if group_id:
        conditions += [TABLE.c.actor == "group", TABLE.c.actor_id == group_id]
    if query.get("scope.system"):
        conditions.append(TABLE.c.target == "system")
    for kind in ("project", "domain"):
        target_id = query.get(f"scope.{kind}.id")
        if target_id and is_effective and subtree is None:
            conditions.append(await grants.applies_to_target(db, kind, target_id))
        elif target_id and not is_effective:
            conditions += [TABLE.c.target == kind, TABLE.c.target_id.in_(subtree or [target_id])]
    statement = sa.select(TABLE).where(*conditions)
    candidates = [Assignment(**row) for row in await rows.fetch_all(db, statement)]
    return sorted(candidates, key=lambda assignment: assignment[:6])


async def load_graph(db: Connection, candidates: Sequence[Assignment]) -> AssignmentGraph:
    """Load the memberships, subtrees and implied roles needed to expand grants."""
    members = {
        assignment.actor_id: await groups.member_ids(db, assignment.actor_id)
        for assignment in candidates
        if assignment.actor == "group"
    }
    descendant_ids: dict[str, Sequence[str]] = {}
    for assignment in candidates:
        if assignment.inherited and assignment.target_id not in descendant_ids:
            root = await rows.by_id(db, projects.TABLE, assignment.target_id)
            tree = await projects.subtree(db, root) if root is not None else []
            descendant_ids[assignment.target_id] = [row["id"] for row in tree]
    implied: dict[str, list[str]] = {}
    for row in await rows.fetch_all(db, sa.select(roles.IMPLIED)):
        implied.setdefault(row["prior_role_id"], []).append(row["implied_role_id"])
    domain_roles = sa.select(roles.TABLE.c.id).where(roles.TABLE.c.domain_id != "")
    return AssignmentGraph(
        members, descendant_ids, implied, frozenset(await rows.fetch_values(db, domain_roles))
    )


def matches_filters(assignment: Assignment, query: Query, subtree: Sequence[str] | None) -> bool:
    """Return True if an assignment matches the query's filters."""
    filters = query.exact("user.id", "group.id", "role.id", "scope.domain.id", "scope.project.id")
    for actor in ("user", "group"):
        actor_id = filters.get(f"{actor}.id")
        if actor_id is not None and (assignment.actor, assignment.actor_id) != (actor, actor_id):
            return False
    if filters.get("role.id", assignment.role_id) != assignment.role_id:
        return False
    if "scope.domain.id" in filters:
        if (assignment.target, assignment.target_id) != ("domain", filters["scope.domain.id"]):
            return False
    elif "scope.project.id" in filters:
        targets = subtree or [filters["scope.project.id"]]
        if assignment.target != "project" or assignment.target_id not in targets:
            return False
    if query.get("scope.system") and assignment.target != "system":
        return False
    inherited = query.get(INHERITED)
    return inherited is None or (inherited == "projects") == (
        assignment.inherited or assignment.via_target is not None
    )


async def filter_by_domain(
    db: Connection, candidates: Sequence[Assignment], domain_id: str
) -> Sequence[Assignment]:
    """Return the assignments on a domain and on its projects."""
    table = projects.TABLE
    in_domain = (table.c.domain_id == domain_id) | (table.c.id == domain_id)
    ids = set(await rows.fetch_values(db, sa.select(table.c.id).where(in_domain)))
    return [assignment for assignment in candidates if assignment.target_id in ids]


class _Entity(TypedDict):
    id: str
    name: str
    domain_id: str


async def _by_ids(
    db: Connection,
    table: Table[UserRow] | Table[GroupRow] | Table[RoleRow] | Table[ProjectRow],
    ids: set[str],
) -> list[_Entity]:
    """Fetch entities by ID, in the largest batches that the databases allow."""
    statement = sa.select(table.c.id, table.c.name, table.c.domain_id)
    results, sorted_ids = [], sorted(ids)
    for start in range(0, len(sorted_ids), users.ID_BATCH_SIZE):
        batch = sorted_ids[start : start + users.ID_BATCH_SIZE]
        results += await rows.fetch_as(db, _Entity, statement.where(table.c.id.in_(batch)))
    return results


class EntityNames:
    """The names of all entities in a list of assignments, each fetched once."""

    def __init__(self) -> None:
        self._rows: dict[tuple[str, str], _Entity] = {}

    @classmethod
    async def of(cls, db: Connection, matches: Sequence[Assignment]) -> EntityNames:
        """Fetch the entities that the assignments refer to, and their domains."""
        names = cls()
        tables = (
            ("user", users.TABLE),
            ("group", groups.TABLE),
            ("role", roles.TABLE),
            ("project", projects.TABLE),
            ("domain", projects.TABLE),
        )
        references = {(assignment.actor, assignment.actor_id) for assignment in matches}
        references |= {
            (assignment.target, assignment.target_id)
            for assignment in matches
            if assignment.target != "system"
        }
        references |= {("role", assignment.role_id) for assignment in matches}
        for kind, table in tables:
            ids = {name for reference_kind, name in references if reference_kind == kind}
            if kind == "domain":
                ids |= {row["domain_id"] for row in names._rows.values()} - {""}
            names._rows |= {
                (kind, entity["id"]): entity for entity in await _by_ids(db, table, ids)
            }
        return names

    def render(self, kind: str, name: str) -> JsonObject:
        """Return the ID, name and domain of an entity."""
        row = self._rows.get((kind, name))
        if row is None:
            return {"id": name}
        body: JsonObject = {"id": name, "name": row["name"]}
        domain_id = row["domain_id"]
        if domain_id and kind != "domain":
            body["domain"] = self.render("domain", domain_id)
        return body


def render(call: ApiRequest, assignment: Assignment, names: EntityNames | None) -> JsonObject:
    """Render an assignment, with a link to the grant that it derives from."""

    def ref(kind: str, name: str) -> JsonObject:
        return names.render(kind, name) if names else {"id": name}

    scope: JsonObject = {"system": {"all": True}}
    if assignment.target != "system":
        scope = {assignment.target: ref(assignment.target, assignment.target_id)}
    if assignment.inherited or assignment.via_target:
        scope["OS-INHERIT:inherited_to"] = "projects"
    links = {"assignment": call.url("v3", *grant_path_segments(assignment))}
    if assignment.via_group:
        links["membership"] = call.url(
            "v3", "groups", assignment.via_group, "users", assignment.actor_id
        )
    if assignment.via_role:
        links["prior_role"] = call.url(
            "v3", "prior_role", assignment.via_role, "implies", assignment.role_id
        )
    return {
        "scope": scope,
        assignment.actor: ref(assignment.actor, assignment.actor_id),
        "role": ref("role", assignment.role_id),
        "links": links,
    }


def grant_path_segments(assignment: Assignment) -> Sequence[str]:
    """Return the URL path segments of the grant behind an assignment."""
    kind, target_id = assignment.via_target or (assignment.target, assignment.target_id)
    target_segments = ["system"] if kind == "system" else [f"{kind}s", target_id]
    actor_segments = (
        ["groups", assignment.via_group]
        if assignment.via_group
        else [f"{assignment.actor}s", assignment.actor_id]
    )
    path = [*target_segments, *actor_segments, "roles", assignment.via_role or assignment.role_id]
    if assignment.inherited or assignment.via_target:
        return ["OS-INHERIT", *path, "inherited_to_projects"]
    return path
