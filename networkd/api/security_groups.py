"""The `/security-groups` and `/security-group-rules` APIs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Annotated, Final, Literal, cast

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.fields import Flag, Uuid
from core.api.paging import by_name
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd import security
from networkd.api.attributes import STANDARD_READ_ONLY, Attributes, Default, NamedValues, Values
from networkd.api.listing import View, select_fields
from networkd.api.resource import Resource, standard_view, touch
from networkd.db import quotas, security_groups
from networkd.db.security_groups import DEFAULT
from networkd.fault import in_use, resource_not_found
from networkd.fields import ShortLine
from networkd.tables import port, security_group
from networkd.tables.security_group import SecurityGroupRow, SecurityGroupRuleRow


def rule_view(row: SecurityGroupRuleRow, group: SecurityGroupRow) -> View:
    """Return the API representation of a security group rule."""
    columns: Final = (
        "security_group_id",
        "direction",
        "ethertype",
        "protocol",
        "port_range_min",
        "port_range_max",
        "remote_ip_prefix",
        "remote_group_id",
        "remote_address_group_id",
    )
    return {
        **standard_view(row),
        **{name: row[name] for name in columns},
        "normalized_cidr": security.normalize_prefix(row["remote_ip_prefix"]),
        "belongs_to_default_sg": group["is_default"],
        "_target": {"security_group:project_id": group["project_id"]},
    }


class SecurityGroupValues(NamedValues):
    """The values of a new security group."""

    stateful: Annotated[Flag, Default(True)]


class SecurityGroups(Resource[SecurityGroupRow, SecurityGroupValues]):
    """Request handlers for security groups."""

    singular = "security_group"
    plural = "security_groups"
    path = "/v2.0/security-groups"
    display_name = "Security group"
    table = security_group.security_group
    sql_columns = by_name(table.c.name)
    quota = "security_group"
    attributes = Attributes(
        SecurityGroupValues, *STANDARD_READ_ONLY, "shared", "security_group_rules"
    )

    async def prepare(self, call: ApiRequest) -> None:
        """Create the default security group of the caller's project on first use."""
        project_id = call.identity.project_id
        if not project_id:
            return
        async with self.service.database.read() as db:
            default_group = await security_groups.get_default(db, project_id)
        if default_group is None:
            async with self.service.database.write() as db:
                await security_groups.ensure_default(db, self.service, project_id)

    async def render_views(self, db: Connection, group_rows: list[SecurityGroupRow]) -> list[View]:
        """Render security groups with their rules."""
        rules = await security_groups.get_rules(db, [row["id"] for row in group_rows])
        return [
            {
                **standard_view(row),
                "name": row["name"],
                "stateful": row["stateful"],
                "shared": False,
                "tags": row["tags"],
                "security_group_rules": [
                    select_fields(rule_view(rule_row, row)) for rule_row in rules[row["id"]]
                ],
            }
            for row in group_rows
        ]

    async def create(
        self, db: Connection, context: RequestContext, values: SecurityGroupValues
    ) -> str:
        """Create a security group that allows all egress and no ingress."""
        del context
        if values["name"] == DEFAULT:
            raise in_use(
                "SecurityGroupDefaultAlreadyExists", "Default security group already exists."
            )
        if values["project_id"]:
            await security_groups.ensure_default(db, self.service, values["project_id"])
        await quotas.check(
            db, values["project_id"], "security_group_rule", len(security_groups.ETHERTYPES)
        )
        row: SecurityGroupRow = {
            **self.new_named_row(values),
            "stateful": values["stateful"],
            "is_default": False,
        }
        await rows.insert(db, self.table, row)
        await security_groups.add_default_rules(db, self.service, row)
        return row["id"]

    async def update(
        self,
        db: Connection,
        context: RequestContext,
        row: SecurityGroupRow,
        changes: Partial[SecurityGroupValues],
    ) -> None:
        """Update a security group.

        The default group cannot be renamed, and `stateful` cannot change while ports use the group.
        """
        del context
        name = changes.get("name", row["name"])
        if name != row["name"] and DEFAULT in {name, row["name"]}:
            raise in_use(
                "SecurityGroupCannotUpdateDefault", "Updating default security group not allowed."
            )
        if changes.get("stateful", row["stateful"]) != row["stateful"]:
            await self._check_unused(db, row)
        await rows.update(db, self.table, row["id"], self.changed_columns(changes))

    async def _check_unused(self, db: Connection, row: SecurityGroupRow) -> None:
        if await rows.count(db, port.port_group, port.port_group.c.group_id == row["id"]):
            raise in_use("SecurityGroupInUse", f"Security Group {row['id']} in use.")

    async def delete(self, db: Connection, context: RequestContext, row: SecurityGroupRow) -> None:
        """Delete a security group and the rules that reference it as their remote group."""
        if row["is_default"] and not context.is_allowed("context_is_admin"):
            raise in_use(
                "SecurityGroupCannotRemoveDefault",
                "Insufficient rights for removing default security group.",
            )
        await self._check_unused(db, row)
        await rows.delete(
            db, security_groups.RULES, security_groups.RULES.c.remote_group_id == row["id"]
        )
        await rows.delete(db, self.table, self.table.c.id == row["id"])


class RuleValues(Values):
    """The values of a new security group rule."""

    security_group_id: Uuid
    direction: Literal["ingress", "egress"]
    ethertype: Annotated[security.Ethertype, Default("IPv4")]
    protocol: Annotated[security.Protocol, Default(None)]
    port_range_min: Annotated[security.PortValue, Default(None)]
    port_range_max: Annotated[security.PortValue, Default(None)]
    remote_ip_prefix: Annotated[security.RemotePrefix, Default(None)]
    remote_group_id: Annotated[ShortLine | None, Default(None)]
    remote_address_group_id: Annotated[ShortLine | None, Default(None)]


class SecurityGroupRules(Resource[SecurityGroupRuleRow, RuleValues]):
    """Request handlers for security group rules."""

    singular = "security_group_rule"
    plural = "security_group_rules"
    path = "/v2.0/security-group-rules"
    display_name = "Security group rule"
    table = security_group.security_group_rule
    sql_columns = by_name(table.c.security_group_id)
    updatable = False
    attributes = Attributes(
        RuleValues, *STANDARD_READ_ONLY, "normalized_cidr", "belongs_to_default_sg"
    )

    async def render_views(
        self, db: Connection, rule_rows: list[SecurityGroupRuleRow]
    ) -> list[View]:
        """Render rules with the policy attributes of their groups."""
        group_ids = {row["security_group_id"] for row in rule_rows}
        groups = await rows.filter_in(db, security_groups.TABLE, "id", group_ids)
        groups_by_id = {group["id"]: group for group in groups}
        return [rule_view(row, groups_by_id[row["security_group_id"]]) for row in rule_rows]

    async def policy_attributes(
        self, db: Connection, context: RequestContext, values: RuleValues
    ) -> JsonObject:
        """Check that the security group is visible, and inherit its project."""
        group = await self._group(db, context, values["security_group_id"])
        values["project_id"] = group["project_id"]
        return {"security_group:project_id": group["project_id"]}

    async def create_all(
        self, db: Connection, context: RequestContext, items: Sequence[RuleValues]
    ) -> Sequence[str]:
        """Create rules in bulk, rejecting duplicates. Shared data is read only once."""
        group_ids = {item["security_group_id"] for item in items}
        rules_by_group = await security_groups.get_rules(db, list(group_ids))
        new_rows = []
        for item in items:
            row: SecurityGroupRuleRow = {**self.new_row(item), **item}
            security.check(row)
            if item["remote_group_id"] is not None:
                await self._group(db, context, item["remote_group_id"])
            if item["remote_address_group_id"] is not None:
                await self._address_group(db, context, item["remote_address_group_id"])
            group_rules = rules_by_group[item["security_group_id"]]
            for other in group_rules:
                if security.are_equivalent(other, row):
                    raise in_use(
                        "SecurityGroupRuleExists",
                        f"Security group rule already exists. Rule id is {other['id']}.",
                    )
            group_rules.append(row)
            new_rows.append(row)
        for project_id, count in Counter(item["project_id"] for item in items).items():
            await quotas.check(db, project_id, "security_group_rule", count)
        await rows.insert_all(db, self.table, new_rows)
        await touch(db, self.service, security_group.security_group, *group_ids)
        return [row["id"] for row in new_rows]

    async def _group(self, db: Connection, context: RequestContext, name: str) -> SecurityGroupRow:
        """Return a visible security group, cached per request, or raise a 404 fault."""
        cache_key = ("security_group", name)
        if cache_key not in context.row_cache:
            group = await security_groups.get(db, name)
            if not context.is_allowed("get_security_group", of=group):
                raise resource_not_found("Security group", group["id"])
            context.row_cache[cache_key] = group
        return cast("SecurityGroupRow", context.row_cache[cache_key])

    async def _address_group(self, db: Connection, context: RequestContext, name: str) -> None:
        cache_key = ("address_group", name)
        if cache_key in context.row_cache:
            return
        row = await rows.by_id(db, security_group.address_group, name)
        if row is None or not context.is_allowed("get_address_group", of=row):
            raise resource_not_found("Address group", name)
        context.row_cache[cache_key] = row

    async def delete(
        self, db: Connection, context: RequestContext, row: SecurityGroupRuleRow
    ) -> None:
        """Delete a rule and increment the revision of its group."""
        await super().delete(db, context, row)
        group_id = row["security_group_id"]
        await touch(db, self.service, security_group.security_group, group_id)
