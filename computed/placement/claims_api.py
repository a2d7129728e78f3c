"""Placement APIs `/allocations`, `/allocation_candidates` and `/usages`."""

from __future__ import annotations

import sqlalchemy as sa

from computed.db import claims
from computed.placement.candidates import Candidate, ProviderSummary, RequestGroup, find_candidates
from computed.placement.fault import concurrent_update
from computed.placement.query import load_provider_summaries, parse_request_groups
from computed.placement.schemas import Allocation, ConsumerFields, ListedAllocations
from computed.service import Service
from computed.tables import provider as tables
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import Uuid
from core.api.listing import DIALECT
from core.api.route import Route
from core.api.validation import validate
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection


class Allocations(Component[Service]):
    """Handlers for allocations, allocation candidates and usage totals."""

    def routes(self) -> list[Route]:
        item_path, rule = "/allocations/{consumer_id}", "placement:allocations"
        return [
            Route("GET", item_path, f"{rule}:list", self.show),
            Route("PUT", item_path, f"{rule}:update", self.put, 204, ConsumerFields),
            Route("DELETE", item_path, f"{rule}:delete", self.delete, 204),
            Route("POST", "/allocations", f"{rule}:manage", self.post, 204, JsonObject, (1, 13)),
            Route(
                "GET",
                "/allocation_candidates",
                "placement:allocation_candidates:list",
                self.candidates,
                since=(1, 10),
            ),
            Route("GET", "/usages", "placement:usages", self.usages, since=(1, 9)),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a consumer's allocations."""
        call.allow()
        consumer_id = call.variables["consumer_id"]
        async with self._database.read() as db:
            amounts = await claims.get_allocations(db, consumer_id)
            consumer = await rows.by_id(db, tables.consumer, consumer_id)
            generations = await self._generations(db, amounts)
        by_provider = {
            key: {"generation": generations[key], "resources": used}
            for key, used in amounts.items()
        }
        body: JsonObject = {"allocations": by_provider}
        if consumer is not None:
            if call.microversion >= (1, 12):
                body |= {"project_id": consumer["project_id"], "user_id": consumer["user_id"]}
            if call.microversion >= (1, 28):
                body["consumer_generation"] = consumer["generation"]
        return body

    async def _generations(self, db: Connection, ids: claims.Amounts) -> dict[str, int]:
        table = tables.provider
        provider_rows = await rows.fetch_all(db, sa.select(table).where(table.c.id.in_(list(ids))))
        return {row["id"]: row["generation"] for row in provider_rows}

    def _parse_allocations(
        self, call: ApiRequest, fields: ConsumerFields
    ) -> dict[str, dict[str, int]]:
        """Parse amounts by provider in the microversion's format, or raise Fault 400."""
        value = fields.get("allocations")
        if value is None:
            raise bad_request("'allocations' is a required property")
        if call.microversion < (1, 12):
            listed = validate(value, ListedAllocations, "allocations")
            return {entry["resource_provider"]["uuid"]: entry["resources"] for entry in listed}
        by_provider = validate(value, dict[Uuid, Allocation], "allocations")
        return {provider_id: entry["resources"] for provider_id, entry in by_provider.items()}

    async def _replace(
        self, db: Connection, call: ApiRequest, name: str, fields: ConsumerFields
    ) -> None:
        """Replace a consumer's allocations.

        Raises:
            Fault: 400 for invalid input, or 409 for a stale generation or insufficient capacity.
        """
        version = call.microversion
        desired = self._parse_allocations(call, fields)
        consumer = await rows.by_id(db, tables.consumer, name)
        if version >= (1, 8) and not {"project_id", "user_id"} <= fields.keys():
            raise bad_request("'project_id' and 'user_id' are required properties")
        if version >= (1, 28):
            if "consumer_generation" not in fields:
                raise bad_request("'consumer_generation' is a required property")
            if fields["consumer_generation"] != (consumer["generation"] if consumer else None):
                raise concurrent_update(f"Consumer {name}")
        current = await claims.get_allocations(db, name)
        by_id = {provider.id: provider for provider in await load_provider_summaries(db)}
        for provider_id, resources in desired.items():
            provider = by_id.get(provider_id)
            if provider is None:
                raise bad_request(
                    f"Allocation for resource provider '{provider_id}' that does not exist."
                )
            for resource, amount in resources.items():
                increase = amount - current.get(provider_id, {}).get(resource, 0)
                inventory = provider.inventories.get(resource)
                if inventory is None or increase > inventory.free or amount > inventory.max_unit:
                    raise Fault(
                        409,
                        "Unable to allocate inventory: Unable to create allocation for "
                        f"'{resource}' on resource provider '{provider_id}'. The requested "
                        "amount would exceed the capacity.",
                    )
        owner: claims.Owner = {
            "project_id": fields.get("project_id", ""),
            "user_id": fields.get("user_id", ""),
        }
        await claims.set_allocations(db, self._service, name, desired, owner=owner)

    async def put(self, call: ApiRequest) -> None:
        """Replace a consumer's allocations."""
        call.allow()
        consumer_id = call.variables["consumer_id"]
        validate(consumer_id, Uuid, "consumer")
        async with self._database.write() as db:
            await self._replace(db, call, consumer_id, call.body_as(ConsumerFields))

    async def post(self, call: ApiRequest) -> None:
        """Replace the allocations of several consumers atomically."""
        call.allow()
        async with self._database.write() as db:
            for consumer_id, fields in validate(
                call.body, dict[Uuid, ConsumerFields], "consumer"
            ).items():
                await self._replace(db, call, consumer_id, fields)

    async def delete(self, call: ApiRequest) -> None:
        """Release all of a consumer's allocations."""
        call.allow()
        consumer_id = call.variables["consumer_id"]
        async with self._database.write() as db:
            if not await claims.get_allocations(db, consumer_id):
                raise Fault(404, f"No allocations for consumer '{consumer_id[:80]}'")
            await claims.release(db, self._service, consumer_id)

    async def candidates(self, call: ApiRequest) -> JsonObject:
        """List the allocation candidates for a request."""
        call.allow()
        groups = [group for group in parse_request_groups(call) if group.resources]
        if not groups:
            raise bad_request("'resources' is a required property")
        policy = call.query.get("group_policy")
        if policy not in {None, "none", "isolate"}:
            raise bad_request("Invalid query string parameters: group_policy")
        limit = DIALECT.page(call.query).limit
        async with self._database.read() as db:
            providers = await load_provider_summaries(db)
        matches = find_candidates(providers, groups, isolate=policy == "isolate")
        matches = matches if limit is None else matches[: max(1, limit)]
        roots = {candidate.root_id for candidate in matches}
        summaries = {
            provider.id: self._render_summary(call, provider, groups)
            for provider in providers
            if provider.root_id in roots
        }
        if call.microversion < (1, 29):
            used = {name for candidate in matches for name in candidate.amounts}
            summaries = {name: summary for name, summary in summaries.items() if name in used}
        return {
            "allocation_requests": [self._render_request(call, candidate) for candidate in matches],
            "provider_summaries": summaries,
        }

    def _render_request(self, call: ApiRequest, candidate: Candidate) -> JsonObject:
        if call.microversion < (1, 12):
            return {
                "allocations": [
                    {"resource_provider": {"uuid": name}, "resources": resources}
                    for name, resources in candidate.amounts.items()
                ]
            }
        return {
            "allocations": {
                name: {"resources": resources} for name, resources in candidate.amounts.items()
            }
        }

    def _render_summary(
        self, call: ApiRequest, provider: ProviderSummary, groups: list[RequestGroup]
    ) -> JsonObject:
        requested_classes = {name for group in groups for name in group.resources}
        resources = {
            name: {
                "capacity": int((inventory.total - inventory.reserved) * inventory.ratio),
                "used": inventory.used,
            }
            for name, inventory in provider.inventories.items()
            if call.microversion >= (1, 27) or name in requested_classes
        }
        body: JsonObject = {"resources": resources}
        if call.microversion >= (1, 17):
            body["traits"] = sorted(provider.traits)
        if call.microversion >= (1, 29):
            body |= {
                "parent_provider_uuid": provider.parent_id,
                "root_provider_uuid": provider.root_id,
            }
        return body

    async def usages(self, call: ApiRequest) -> JsonObject:
        """Show the total usage of a project, or of a user within it."""
        project_id, user_id = call.query.get("project_id"), call.query.get("user_id")
        if not project_id:
            raise bad_request("'project_id' is a required property")
        call.allow(of={"project_id": project_id})
        consumer, table = tables.consumer, tables.allocation
        where = [consumer.c.project_id == project_id]
        if user_id:
            where.append(consumer.c.user_id == user_id)
        async with self._database.read() as db:
            consumer_ids = sa.select(consumer.c.id).where(*where)
            allocation_rows = await rows.fetch_all(
                db, sa.select(table).where(table.c.consumer_id.in_(consumer_ids))
            )
        sums: dict[str, int] = {}
        for row in allocation_rows:
            sums[row["resource_class"]] = sums.get(row["resource_class"], 0) + row["used"]
        return {"usages": sums}
