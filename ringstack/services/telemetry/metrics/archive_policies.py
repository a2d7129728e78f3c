"""`/v1/archive_policy` and `/v1/archive_policy_rule`.

Policies set the granularity and retention of metrics; rules choose a metric's policy.
"""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Annotated, NotRequired, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.route import Route
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.telemetry import tables
from ringstack.services.telemetry.metrics import archive_policy, validators
from ringstack.services.telemetry.metrics.fault import MetricFault
from ringstack.services.telemetry.service import Component
from ringstack.services.telemetry.tables.metric import ArchivePolicyRow, ArchivePolicyRuleRow

POLICIES = tables.archive_policy
RULES = tables.archive_policy_rule
METRICS = tables.metric

COLLECTION_PATH, RULES_PATH = "/v1/archive_policy", "/v1/archive_policy_rule"
ITEM_PATH, RULE_PATH = f"{COLLECTION_PATH}/{{name}}", f"{RULES_PATH}/{{name}}"
RULES_MAX = 1000


NewName = Annotated[str, validators.text(255, 1)]


class CreateBody(TypedDict):
    """The body that creates an archive policy."""

    name: NewName
    back_window: NotRequired[Annotated[int, validators.integer(0)]]
    definition: archive_policy.Definition
    aggregation_methods: NotRequired[
        Annotated[list[str], validators.list_of(validators.one_of(archive_policy.CHOICES))]
    ]


class UpdateBody(TypedDict):
    """The body that updates an archive policy."""

    definition: archive_policy.Definition
    back_window: NotRequired[Annotated[int, validators.integer(0)]]


class RuleBody(TypedDict):
    """The body that creates an archive policy rule."""

    name: NewName
    metric_pattern: Annotated[str, validators.text()]
    archive_policy_name: Annotated[str, validators.text()]


class RenameBody(TypedDict):
    """The body that renames an archive policy rule."""

    name: NewName


def _spans_of(specs: list[archive_policy.SpanBody]) -> list[archive_policy.Span]:
    try:
        return archive_policy.definition_of(specs)
    except ValueError as error:
        raise MetricFault(400, str(error)) from None


async def rules_in_order(db: Connection) -> list[ArchivePolicyRuleRow]:
    """Return all archive policy rules in matching order."""
    order = (RULES.c.metric_pattern.desc(), RULES.c.name)
    return await rows.fetch_all(db, sa.select(RULES).order_by(*order))


def policy_for(rules: Iterable[ArchivePolicyRuleRow], metric_name: str | None) -> str:
    """Return the policy of the first rule that matches a metric name, or raise 400."""
    for rule in rules:
        if fnmatchcase(metric_name or "", rule["metric_pattern"]):
            return rule["archive_policy_name"]
    reason = "No archive policy name specified and no archive policy rule found matching"
    raise MetricFault(400, f"{reason} the metric name {metric_name}")


def no_such_policy(name: str, status: int = 400) -> MetricFault:
    """Return the error for an unknown archive policy."""
    return MetricFault(status, f"Archive policy {name} does not exist")


class ArchivePolicies(Component):
    """Handlers for archive policies and archive policy rules."""

    def routes(self) -> list[Route]:
        return [
            Route("GET", COLLECTION_PATH, "list archive policy", self.index),
            Route("POST", COLLECTION_PATH, "create archive policy", self.create, 201),
            Route("GET", ITEM_PATH, "get archive policy", self.show),
            Route("PATCH", ITEM_PATH, "update archive policy", self.update),
            Route("DELETE", ITEM_PATH, "delete archive policy", self.delete, 204),
            Route("GET", RULES_PATH, "list archive policy rule", self.rule_index),
            Route("POST", RULES_PATH, "create archive policy rule", self.create_rule, 201),
            Route("GET", RULE_PATH, "get archive policy rule", self.show_rule),
            Route("PATCH", RULE_PATH, "update archive policy rule", self.rename_rule),
            Route("DELETE", RULE_PATH, "delete archive policy rule", self.delete_rule, 204),
        ]

    async def index(self, call: ApiRequest) -> list[JsonObject]:
        """List all archive policies."""
        call.allow()
        async with self._database.read() as db:
            policy_rows = await rows.fetch_all(db, sa.select(POLICIES).order_by(POLICIES.c.name))
        return [archive_policy.render_policy(row) for row in policy_rows]

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create an archive policy."""
        call.allow()
        body = validators.typed_fields(CreateBody)(validators.body_of(call), ())
        methods = body.get("aggregation_methods", archive_policy.DEFAULT_METHODS)
        definition = _spans_of(body["definition"])
        row: ArchivePolicyRow = {
            "name": body["name"],
            "back_window": body.get("back_window", 0),
            "definition": [list(archive_span) for archive_span in definition],
            "aggregation_methods": archive_policy.methods_of(methods),
        }
        async with self._database.write() as db:
            if await rows.first_by(db, POLICIES, name=row["name"]) is not None:
                raise MetricFault(409, f"Archive policy {row['name']} already exists")
            await rows.insert(db, POLICIES, row)
        headers = (("Location", call.url("v1", "archive_policy", row["name"])),)
        return ApiResponse(archive_policy.render_policy(row), headers=headers)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return one archive policy."""
        call.allow()
        async with self._database.read() as db:
            return archive_policy.render_policy(await self._load_addressed(db, call))

    async def _load_addressed(self, db: Connection, call: ApiRequest) -> ArchivePolicyRow:
        name = call.variables["name"]
        row = await rows.first_by(db, POLICIES, name=name)
        if row is None:
            raise no_such_policy(name, 404)
        return row

    async def update(self, call: ApiRequest) -> JsonObject:
        """Change a policy's point counts or back window. Granularities cannot change."""
        call.allow()
        async with self._database.read() as db:
            await self._load_addressed(db, call)
        body = validators.typed_fields(UpdateBody)(validators.body_of(call), ())
        async with self._database.write() as db:
            row = await self._load_addressed(db, call)
            spans = _spans_of(body["definition"])
            try:
                archive_policy.check_same_granularities(row, spans)
            except ValueError as error:
                message = f"Archive policy {row['name']} does not support change: {error}"
                raise MetricFault(400, message) from None
            changes: Partial[ArchivePolicyRow] = {
                "definition": [list(archive_span) for archive_span in spans],
                "back_window": body.get("back_window", row["back_window"]),
            }
            await rows.update_where(db, POLICIES, changes, POLICIES.c.name == row["name"])
        return archive_policy.render_policy(row | changes)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an archive policy that no metric or rule uses."""
        call.allow()
        async with self._database.write() as db:
            name = (await self._load_addressed(db, call))["name"]
            for table in (METRICS, RULES):
                if await rows.count(db, table, table.c.archive_policy_name == name):
                    raise MetricFault(400, f"Archive policy {name} is still in use")
            await rows.delete(db, POLICIES, POLICIES.c.name == name)

    async def rule_index(self, call: ApiRequest) -> list[ArchivePolicyRuleRow]:
        """List all rules in matching order."""
        call.allow()
        async with self._database.read() as db:
            return await rules_in_order(db)

    async def create_rule(self, call: ApiRequest) -> ApiResponse:
        """Create an archive policy rule."""
        call.allow()
        row = validators.typed_fields(RuleBody)(validators.body_of(call), ())
        async with self._database.write() as db:
            if await rows.first_by(db, POLICIES, name=row["archive_policy_name"]) is None:
                cause = "Archive policy does not exist"
                raise MetricFault(400, {"cause": cause, "detail": row["archive_policy_name"]})
            if await rows.first_by(db, RULES, name=row["name"]) is not None:
                raise MetricFault(409, f"Archive policy rule {row['name']} already exists")
            if await rows.count(db, RULES) >= RULES_MAX:
                raise MetricFault(400, f"The limit of {RULES_MAX} rules has been reached")
            await rows.insert(db, RULES, row)
        headers = (("Location", call.url("v1", "archive_policy_rule", row["name"])),)
        return ApiResponse(row, headers=headers)

    async def _require_rule(self, db: Connection, call: ApiRequest) -> ArchivePolicyRuleRow:
        name = call.variables["name"]
        row = await rows.first_by(db, RULES, name=name)
        if row is None:
            raise MetricFault(404, f"Archive policy rule {name} does not exist")
        return row

    async def show_rule(self, call: ApiRequest) -> ArchivePolicyRuleRow:
        """Return one archive policy rule."""
        call.allow()
        async with self._database.read() as db:
            return await self._require_rule(db, call)

    async def rename_rule(self, call: ApiRequest) -> ArchivePolicyRuleRow:
        """Rename an archive policy rule."""
        call.allow()
        async with self._database.read() as db:
            await self._require_rule(db, call)
        name = validators.typed_fields(RenameBody)(validators.body_of(call), ())["name"]
        async with self._database.write() as db:
            row = await self._require_rule(db, call)
            if await rows.first_by(db, RULES, name=name) is not None:
                subject = f"Archive policy rule {row['name']} does not support change"
                raise MetricFault(400, f"{subject}: Archive policy rule {name} already exists.")
            await rows.update_where(db, RULES, {"name": name}, RULES.c.name == row["name"])
        return row | {"name": name}

    async def delete_rule(self, call: ApiRequest) -> None:
        """Delete an archive policy rule."""
        call.allow()
        async with self._database.write() as db:
            row = await self._require_rule(db, call)
            await rows.delete(db, RULES, RULES.c.name == row["name"])
