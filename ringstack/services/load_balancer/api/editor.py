"""Changes to the tree of one load balancer, in one write transaction."""

from __future__ import annotations

import ipaddress
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, cast

from core.api.context import RequestContext
from core.api.fault import Fault, bad_request, conflict
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.key_manager.secret_api import TlsCertificate
from ringstack.services.load_balancer.api import checks
from ringstack.services.load_balancer.api.faults import invalid, missing
from ringstack.services.load_balancer.api.kinds import (
    BALANCER,
    CHILDREN,
    KINDS,
    L7POLICY,
    L7RULE,
    LISTENER,
    MEMBER,
    MONITOR,
    POOL,
    PROVIDERS,
    QUOTA,
    Kind,
    R,
    by_name,
    is_kind,
)
from ringstack.services.load_balancer.api.vip import allocate_vip
from ringstack.services.load_balancer.db.operating import NO_MONITOR, OFFLINE
from ringstack.services.load_balancer.db.provisioning import (
    PENDING,
    PENDING_CREATE,
    PENDING_DELETE,
    PENDING_UPDATE,
    begin_change,
)
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables import tree as tables
from ringstack.services.load_balancer.tables.tree import ResourceRow

PARENTS: tuple[Kind[Any], ...] = (POOL, L7POLICY, LISTENER)
RULES_PER_POLICY_MAX = 50
CREATIONS_MAX = 1200  # In one request, which holds the database's write lock.
# In one load balancer. HAProxy has a copy of a pool or certificate for each listener that uses it.
SERVERS_MAX, CERTIFICATES_MAX = 2000, 100


def _kinds_in(kind: Kind[Any], values: JsonObject) -> Iterator[str]:
    """Yield the type of each resource that a body creates. A pool's name alone is a reference."""
    yield kind.name
    pools = [*(values.get("pools") or ()), values.get("default_pool"), values.get("redirect_pool")]
    for pool in pools:
        if pool and {name for name in pool if pool[name] is not None} != {"name"}:
            yield from _kinds_in(POOL, pool)
    for child in CHILDREN.get(kind, ()):
        items = [values[child.key]] if values.get(child.key) else values.get(child.plural) or ()
        for item in () if child is POOL else items:
            yield from _kinds_in(child, item)


class Editor:
    """Validates and writes one request's changes, and marks the affected rows as pending.

    `certificates` holds the certificates that the request names, by reference. All methods raise
    Fault, which aborts the transaction.
    """

    def __init__(
        self,
        db: Connection,
        service: Service,
        call: RequestContext,
        certificates: Mapping[str, TlsCertificate],
    ) -> None:
        self._db, self._service, self._call, self._certificates = db, service, call, certificates
        self._rows: dict[Kind[Any], dict[str, Any]] = {kind: {} for kind in KINDS}
        self._new_pools: dict[str, tables.PoolRow] = {}  # By name.
        self._balancer: tables.LoadBalancerRow  # Set by `load`, or by the creation of the row.
        self._creations = 0
        self._endpoints: set[tuple[str, object]] = set()  # Each member's pool ID and endpoint.
        self._rule_counts = Counter[str]()  # By policy ID.
        self._moved: dict[str, tables.L7PolicyRow] = {}  # Their new positions are not stored yet.

    async def load(self, balancer_id: str, target: Kind[Any]) -> None:
        """Read a tree in order to change a resource of the type `target`; 409 if it is pending."""
        for kind in KINDS:
            column = "id" if kind is BALANCER else "loadbalancer_id"
            stored = await rows.filter_in(self._db, kind.table, column, [balancer_id])
            self._rows[kind] = {row["id"]: row for row in stored}
        self._balancer = self._rows[BALANCER][balancer_id]
        self._endpoints = {(row["pool_id"], _endpoint(row)) for row in self.select(MEMBER)}
        self._rule_counts = Counter(row["l7policy_id"] for row in self.select(L7RULE))
        if (status := self._balancer["provisioning_status"]) in PENDING:
            text = (
                f"Invalid state {status} of loadbalancer resource {balancer_id}"
                if target is BALANCER
                else f"Load Balancer {balancer_id} is immutable and cannot be updated."
            )
            raise Fault(409, text, code="ChangePending")

    async def check_quotas(self, project_id: str, kind: Kind[Any], values: JsonObject) -> None:
        """Reject a body whose nested resources exceed a quota, before the first one is created."""
        if (counts := Counter(_kinds_in(kind, values))).total() > 1:
            await QUOTA.check(self._db, project_id, counts)

    async def finish(self) -> None:
        """Check the limits and quotas, and start the change on the load balancer's host."""
        if self._balancer["provisioning_status"] != PENDING_DELETE:
            self._check_servers()
        for row in self._moved.values():
            await self._write(L7POLICY, row, position=row["position"])
        project_id = self._balancer["project_id"]
        for kind in KINDS:
            added = len(self.select(kind, provisioning_status=PENDING_CREATE))
            if added > (removed := self._count_deleted(kind)):
                used = await QUOTA.get_usage(self._db, project_id, names=[kind.name])
                await QUOTA.check_amount(
                    self._db, project_id, kind.name, added - removed, used[kind.name] - added
                )
        status = self._balancer["provisioning_status"]
        stored = await rows.by_id(self._db, BALANCER.table, self._balancer["id"])
        assert stored is not None
        await begin_change(
            self._db, self._service, stored, status if status in PENDING else PENDING_UPDATE
        )

    def _check_servers(self) -> None:
        links = {(row["id"], row["default_pool_id"]) for row in self.select(LISTENER)}
        links |= {(row["listener_id"], row["redirect_pool_id"]) for row in self.select(L7POLICY)}
        sizes = Counter(row["pool_id"] for row in self.select(MEMBER))
        if sum(sizes[pool_id] for _, pool_id in links if pool_id) > SERVERS_MAX:
            raise conflict(
                f"A load balancer can have at most {SERVERS_MAX} members. A member counts once for "
                "each listener that uses its pool."
            )

    def _count_deleted(self, kind: Kind[Any]) -> int:
        return len(self._rows[kind]) - len(self.select(kind))

    def get(self, kind: Kind[R], row_id: str) -> R:
        """Return a row of this tree, or raise Fault 404."""
        if row_id not in self._rows[kind]:
            raise missing(kind.label, row_id)
        return cast("R", self._rows[kind][row_id])

    def select(self, kind: Kind[R], **columns: object) -> list[R]:
        """Return the rows with the given values, except those that are being deleted."""
        return [
            row
            for row in self._rows[kind].values()
            if row["provisioning_status"] != PENDING_DELETE and columns.items() <= row.items()
        ]

    async def create(self, kind: Kind[R], values: JsonObject) -> R:
        """Create a resource and the resources that its body contains.

        `values` includes the ID of the parent. For a load balancer, it includes the project ID.
        """
        self._creations += 1
        if self._creations > CREATIONS_MAX:
            raise invalid(f"A request may create at most {CREATIONS_MAX} resources.")
        values = {name: value for name, value in values.items() if value is not None}
        project_id = values["project_id"] if kind is BALANCER else self._balancer["project_id"]
        if {values.get(name) or project_id for name in ("project_id", "tenant_id")} != {project_id}:
            raise invalid("project_id must be the project of the load balancer.")
        for name in ("default_pool", "redirect_pool"):
            if name in values:
                if f"{name}_id" in values:
                    raise invalid(f"{name} and {name}_id cannot be used together.")
                values[f"{name}_id"] = (await self._nested_pool(values[name]))["id"]
        columns = {str(c.key): values.get(c.key, kind.default(c.key)) for c in kind.table.c}
        columns |= {
            "id": self._service.new_id(),
            "project_id": project_id,
            "provisioning_status": PENDING_CREATE,
            "operating_status": OFFLINE,
            # The offset keeps the order of the resources of one request.
            "created_us": self._service.now_us() + len(self._rows[kind]),
        }
        row = cast("ResourceRow", columns)
        if is_kind(row, kind, BALANCER):
            if row["provider"] not in PROVIDERS:
                raise bad_request(f"Provider '{row['provider']}' is not enabled.")
            await allocate_vip(self._db, self._service, self._call, row)
            self._balancer = row
        else:
            columns["loadbalancer_id"] = self._balancer["id"]
            await self._check_new(kind, row)
        await self._check(kind, row, values)
        await rows.insert(self._db, kind.table, cast("R", row))
        self._rows[kind][row["id"]] = row
        await self._after_write(kind, row, values)
        await self._create_nested(kind, row, values)
        return cast("R", row)

    async def _create_nested(self, kind: Kind[Any], row: ResourceRow, values: JsonObject) -> None:
        for pool in values.get("pools", ()):
            await self._nested_pool(pool)
        for child in CHILDREN.get(kind, ()):
            items = [values[child.key]] if child.key in values else values.get(child.plural, ())
            for item in () if child is POOL else items:
                await self.create(child, item | {f"{kind.name}_id": row["id"]})
        if kind is POOL and "listener_id" in values:
            listener = self.get(LISTENER, values["listener_id"])
            if listener["default_pool_id"]:
                raise conflict("This listener already has a default pool")
            await self.update(LISTENER, listener, {"default_pool_id": row["id"]})

    async def _nested_pool(self, values: JsonObject) -> tables.PoolRow:
        name = values.get("name") or ""
        if values.keys() == {"name"}:
            if name not in self._new_pools:
                raise bad_request(f"Missing details for pool object: {name}")
        elif name and name in self._new_pools:
            raise invalid("Pool names must be unique when creating a fully populated loadbalancer.")
        else:
            self._new_pools[name] = await self.create(POOL, values)
        return self._new_pools[name]

    async def update(self, kind: Kind[Any], row: ResourceRow, values: JsonObject) -> None:
        """Change a row of this tree. A null value restores the default."""
        for name in values.keys() & row.keys() - {"project_id"}:
            by_name(row)[name] = kind.default(name) if values[name] is None else values[name]
        await self._check(kind, row, values)
        await rows.update(self._db, kind.table, row["id"], row)
        await self._after_write(kind, row, values)

    async def delete(self, kind: Kind[Any], row: ResourceRow) -> None:
        """Mark a row of this tree and the rows below it as `PENDING_DELETE`."""
        if kind is POOL and (policies := self.select(L7POLICY, redirect_pool_id=row["id"])):
            raise conflict(f"Pool {row['id']} is in use by L7 policy {policies[0]['id']}")
        await self._mark_pending(kind, row)
        # A load balancer is deleted in this transaction, together with the rows below it.
        for child in () if kind is BALANCER else CHILDREN.get(kind, ()):
            for child_row in self.select(child, **{f"{kind.name}_id": row["id"]}):
                await self.delete(child, child_row)
        await self._write(kind, row, provisioning_status=PENDING_DELETE)
        if is_kind(row, kind, L7POLICY):
            self._renumber(row)

    async def replace_members(
        self, pool_id: str, members: list[JsonObject], *, keep_others: bool
    ) -> None:
        """Create or update members by address and port, and delete the pool's other members."""
        current = {_endpoint(row): row for row in self.select(MEMBER, pool_id=pool_id)}
        if len({_endpoint(values) for values in members}) < len(members):
            raise invalid("Two members have the same address and protocol_port.")
        added = sum(_endpoint(values) not in current for values in members)
        growth = added if keep_others else len(members) - len(current)
        await QUOTA.check(self._db, self._balancer["project_id"], {MEMBER.name: growth})
        for values in members:
            if (row := current.pop(_endpoint(values), None)) is None:
                await self.create(MEMBER, values | {"pool_id": pool_id})
            elif values.get("subnet_id") not in {None, row["subnet_id"]}:
                raise invalid(f"The subnet_id of member {row['id']} cannot be changed.")
            else:
                await self.update(MEMBER, row, values | {"subnet_id": row["subnet_id"]})
        for row in () if keep_others else current.values():
            await self.delete(MEMBER, row)

    async def _check_new(self, kind: Kind[Any], row: ResourceRow) -> None:
        """Check the attributes that cannot change later."""
        port = row.get("protocol_port")
        if is_kind(row, kind, LISTENER) and self.select(LISTENER, protocol_port=port):
            raise conflict(
                "Another Listener on this Load Balancer is already using protocol "
                f"{row['protocol']} and protocol_port {port}"
            )
        if is_kind(row, kind, MONITOR) and self.select(MONITOR, pool_id=row["pool_id"]):
            raise conflict("This pool already has a health monitor")
        if is_kind(row, kind, L7RULE):
            self._rule_counts[row["l7policy_id"]] += 1
            if self._rule_counts[row["l7policy_id"]] > RULES_PER_POLICY_MAX:
                raise conflict(f"Too many rules on L7 policy {row['l7policy_id']}")
        if is_kind(row, kind, MEMBER):
            if (key := (row["pool_id"], _endpoint(row))) in self._endpoints:
                raise conflict(
                    f"Another member on this pool is already using ip {row['address']} on "
                    f"protocol_port {port}"
                )
            self._endpoints.add(key)
            if row["subnet_id"] and not await self._service.networks.usable_network_of(
                self._db, self._call, row["subnet_id"], row["project_id"]
            ):
                raise missing("Subnet", row["subnet_id"], 400)
            if not self.select(MONITOR, pool_id=row["pool_id"]):
                row["operating_status"] = NO_MONITOR

    async def _check(self, kind: Kind[Any], row: ResourceRow, values: JsonObject) -> None:
        has_groups = "vip_sg_ids" in values
        if is_kind(row, kind, BALANCER) and (row["vip_sg_ids"] or row["version"]) and has_groups:
            for listener in self.select(LISTENER):
                checks.check_listener(listener, row)
            groups = await self._service.networks.group_names(
                self._db, self._call, row["vip_sg_ids"]
            )
            if unknown := sorted(set(row["vip_sg_ids"]) - groups.keys()):
                raise missing("Security group", unknown[0], 400)
        elif is_kind(row, kind, LISTENER):
            checks.check_listener(row, self._balancer)
            if row["default_pool_id"]:
                checks.check_protocols(row, self.get(POOL, row["default_pool_id"]))
        elif is_kind(row, kind, POOL):
            checks.check_pool(row)
        elif is_kind(row, kind, MONITOR):
            checks.check_monitor(row)
        elif is_kind(row, kind, L7RULE):
            checks.check_rule(row, values)
        elif is_kind(row, kind, L7POLICY):
            listener = self.get(LISTENER, row["listener_id"])
            if listener["protocol"] not in checks.HTTP_LISTENERS:
                raise invalid(
                    f"{listener['protocol']} protocol listeners do not support L7 policies."
                )
            checks.check_policy(row, values)
            if row["redirect_pool_id"]:
                checks.check_protocols(listener, self.get(POOL, row["redirect_pool_id"]))

    async def _after_write(self, kind: Kind[Any], row: ResourceRow, values: JsonObject) -> None:
        await self._mark_pending(kind, row)
        if is_kind(row, kind, L7POLICY):
            self._renumber(row)
        elif is_kind(row, kind, LISTENER) and row["protocol"] == "TERMINATED_HTTPS":
            used = map(checks.certificate_references, self.select(LISTENER))
            if sum(len(set(references)) for references in used) > CERTIFICATES_MAX:
                raise conflict(
                    f"A load balancer can have at most {CERTIFICATES_MAX} certificates. A "
                    "certificate counts once for each listener that uses it."
                )
            requested, column = (
                set(checks.certificate_references(values)),
                tables.certificate.c.reference,
            )
            unchanged = sorted(set(checks.certificate_references(row)) - requested)
            await rows.delete(
                self._db,
                tables.certificate,
                tables.certificate.c.listener_id == row["id"],
                column.not_in(unchanged),
            )
            for reference in sorted(requested):
                sealed = self._service.secrets.seal(row["id"], self._certificates[reference])
                await rows.insert(
                    self._db,
                    tables.certificate,
                    {"listener_id": row["id"], "reference": reference, "sealed": sealed},
                )

    def _renumber(self, policy: tables.L7PolicyRow) -> None:
        """Give a listener's policies the positions from 1, with `policy` at its own position."""
        others = self.select(L7POLICY, listener_id=policy["listener_id"])
        ordered = sorted(
            (row for row in others if row is not policy), key=lambda row: row["position"]
        )
        if policy["provisioning_status"] != PENDING_DELETE:
            ordered.insert(policy["position"] - 1, policy)
        for position, row in enumerate(ordered, 1):
            if row["position"] != position:
                row["position"] = position
                self._moved[row["id"]] = row

    async def _mark_pending(self, kind: Kind[Any], row: ResourceRow) -> None:
        """Set `PENDING_UPDATE` on a row and on the pool, policy and listeners above it."""
        if row["provisioning_status"] not in PENDING:
            await self._write(
                kind, row, provisioning_status=PENDING_UPDATE, updated_us=self._service.now_us()
            )
        for parent in PARENTS:
            if parent_id := by_name(row).get(f"{parent.name}_id"):
                await self._mark_pending(parent, self.get(parent, parent_id))
        for listener in self.select(LISTENER, default_pool_id=row["id"]) if kind is POOL else ():
            await self._mark_pending(LISTENER, listener)

    async def _write(self, kind: Kind[Any], row: ResourceRow, **changes: object) -> None:
        by_name(row).update(changes)
        await rows.update(self._db, kind.table, row["id"], changes)


def _endpoint(member: Mapping[str, Any]) -> tuple[object, int]:
    return ipaddress.ip_address(member["address"]), member["protocol_port"]
