"""The representations of resources in responses."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

import sqlalchemy as sa

from core.api.query import Query
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import format_seconds
from ringstack.services.load_balancer.api import kinds
from ringstack.services.load_balancer.db.tree import Tree
from ringstack.services.load_balancer.tables.tree import ResourceRow

# The columns that link a pool to a listener: the pool's ID and the listener's ID.
POOL_LISTENERS = (
    (kinds.LISTENER.table.c.default_pool_id, kinds.LISTENER.table.c.id),
    (kinds.L7POLICY.table.c.redirect_pool_id, kinds.L7POLICY.table.c.listener_id),
)


def own_attributes(kind: kinds.Kind[Any], row: ResourceRow) -> JsonObject:
    """Return the attributes of a resource that need no other row."""
    view = {name: value for name, value in kinds.by_name(row).items() if name not in kind.hidden}
    for event in ("created", "updated"):
        timestamp = format_seconds(view.pop(f"{event}_us"))
        view[f"{event}_at"] = timestamp and timestamp.removesuffix("Z")
    if kinds.is_kind(row, kind, kinds.LISTENER) or kinds.is_kind(row, kind, kinds.POOL):
        view["loadbalancers"] = [{"id": row["loadbalancer_id"]}]
    if kinds.is_kind(row, kind, kinds.MONITOR):
        view["pools"] = [{"id": row["pool_id"]}]
    if view.get("session_persistence"):
        udp_options = dict.fromkeys(("persistence_timeout", "persistence_granularity"))
        view["session_persistence"] = view["session_persistence"] | udp_options
    return view | kind.constants | {"tenant_id": row["project_id"]}


async def render(
    db: Connection, kind: kinds.Kind[Any], page: Sequence[ResourceRow]
) -> list[JsonObject]:
    """Return the views of rows, with the IDs of their related resources."""
    views = {row["id"]: own_attributes(kind, row) for row in page}
    relations = [
        (child.plural, child.table.c[f"{kind.name}_id"], child.table.c.id)
        for child in kinds.CHILDREN.get(kind, ())
    ]
    relations += [("listeners", *columns) for columns in POOL_LISTENERS if kind is kinds.POOL]
    links: dict[tuple[str, str], dict[str, None]] = defaultdict(dict)
    for name, source, target in relations:
        statement = sa.select(source, target).where(source.in_(list(views)))
        ordered = statement.order_by(source.table.c.created_us, source.table.c.id)
        for row_id, related_id in await rows.fetch_tuples(db, ordered):
            links[row_id, name][related_id] = None
    for row_id, view in views.items():
        view |= {name: [{"id": link} for link in links[row_id, name]] for name, _, _ in relations}
        if kind is kinds.POOL:
            del view[kinds.MONITOR.plural]
            view["healthmonitor_id"] = next(iter(links[row_id, kinds.MONITOR.plural]), None)
    return list(views.values())


async def expand(db: Connection, kind: kinds.Kind[Any], view: JsonObject) -> JsonObject:
    """Return a view with its descendants in full, as the response to a load balancer's creation."""
    for child in kinds.CHILDREN.get(kind, ()):
        child_rows = await rows.filter_in(
            db, child.table, f"{kind.name}_id", [view["id"]], "created_us", "id"
        )
        children = [await expand(db, child, item) for item in await render(db, child, child_rows)]
        if child is kinds.MONITOR:
            view[child.key] = children[0] if children else None
        else:
            view[child.plural] = children
    return view


def select_fields(query: Query, view: JsonObject) -> JsonObject:
    """Return the attributes that the `fields` parameters name, or all if there are none."""
    names = {name for value in query.values("fields") for name in value.split(",")}
    return {name: value for name, value in view.items() if not names or name in names}


def status_tree(tree: Tree) -> JsonObject:
    """Return the statuses of a load balancer's listeners and of the resources below them."""
    pools = {row["id"]: _status(row) | {"members": []} for row in tree.pools}
    for member in tree.members:
        pools[member["pool_id"]][kinds.MEMBER.plural].append(
            _status(member, "address", "protocol_port")
        )
    for monitor in tree.healthmonitors:
        pools[monitor["pool_id"]]["health_monitor"] = _status(monitor, "type")
    listeners = []
    for listener in tree.listeners:
        policies = [row for row in tree.l7policies if row["listener_id"] == listener["id"]]
        pool_ids = [listener["default_pool_id"], *(row["redirect_pool_id"] for row in policies)]
        view = _status(listener) | {
            "pools": [pools[name] for name in dict.fromkeys(pool_ids) if name]
        }
        view["l7policies"] = [
            _status(policy, "action")
            | {
                "rules": [
                    _status(row, "type")
                    for row in tree.l7rules
                    if row["l7policy_id"] == policy["id"]
                ]
            }
            for policy in policies
        ]
        listeners.append(view)
    return {kinds.BALANCER.key: _status(tree.loadbalancer) | {"listeners": listeners}}


def _status(row: Mapping[str, object], *extra: str) -> JsonObject:
    names = ("id", "name", "provisioning_status", "operating_status", *extra)
    return {name: row[name] for name in names if name in row}
