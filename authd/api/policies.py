"""Keystone API for `/v3/policies` and their OS-ENDPOINT-POLICY associations."""

from __future__ import annotations

from functools import partial
from typing import Annotated, TypedDict

from authd.api import endpoints as endpoint_api
from authd.api.attributes import RequiredText, extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.catalog import endpoints, policies, regions, services
from authd.catalog.policies import AssociationTarget
from authd.tables.policy import PolicyRow
from core.api.call import ApiRequest
from core.api.fault import not_found
from core.api.fields import NOT_EMPTY
from core.api.listing import collection, select_by_query, stored_collection
from core.api.route import Route
from core.api.validation import length, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

RESERVED = frozenset({"blob", "type"})
ASSOCIATION_TARGETS = {
    "endpoint": "endpoints/{endpoint_id}",
    "service": "services/{service_id}",
    "region_and_service": "services/{service_id}/regions/{region_id}",
}

Blob = Annotated[str, length(0, 65_536)]


class _NewPolicy(TypedDict):
    blob: Blob
    type: RequiredText


class _PolicyChanges(TypedDict, total=False):
    blob: Blob
    type: RequiredText


CREATE_BODY = wrapped("policy", _NewPolicy)
UPDATE_BODY = wrapped("policy", _PolicyChanges, NOT_EMPTY)


def render(call: ApiRequest, row: PolicyRow) -> JsonObject:
    """Render a policy for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "type": row["type"],
        "blob": row["blob"],
        "links": {"self": call.url("v3", "policies", row["id"])},
    }


class Policies(Resource):
    """Operations on policies."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/policies", "policy", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List policies."""
        call.allow()
        statement = select_by_query(policies.TABLE, call.query, "type")
        return await stored_collection(self._database, call, "policies", statement, render, "type")

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a policy."""
        call.allow()
        attributes = call.body_as(_NewPolicy)
        row: PolicyRow = {
            "id": self._service.new_id(),
            "type": attributes["type"],
            "blob": attributes["blob"],
            "extra": extra_attributes(attributes, RESERVED),
        }
        async with self._database.write() as db:
            await rows.insert(db, policies.TABLE, row)
        return {"policy": render(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a policy."""
        call.allow()
        async with self._database.read() as db:
            return {"policy": render(call, await policies.get(db, call.variables["policy_id"]))}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a policy."""
        call.allow()
        attributes = call.body_as(_PolicyChanges)
        async with self._database.write() as db:
            row = await policies.get(db, call.variables["policy_id"])
            changes: Partial[PolicyRow] = {
                "type": attributes.get("type", row["type"]),
                "blob": attributes.get("blob", row["blob"]),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            await rows.update(db, policies.TABLE, row["id"], changes)
        return {"policy": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a policy."""
        call.allow()
        async with self._database.write() as db:
            row = await policies.get(db, call.variables["policy_id"])
            await rows.delete(db, policies.TABLE, policies.TABLE.c.id == row["id"])


class EndpointPolicies(Resource):
    """Operations that associate policies with endpoints, services and regions."""

    def routes(self) -> list[Route]:
        base_path = "/v3/policies/{policy_id}/OS-ENDPOINT-POLICY"
        route_list = [
            Route(
                "GET",
                f"{base_path}/endpoints",
                "identity:list_endpoints_for_policy",
                self.endpoints,
            ),
            Route(
                "GET",
                "/v3/endpoints/{endpoint_id}/OS-ENDPOINT-POLICY/policy",
                "identity:get_policy_for_endpoint",
                self.policy,
            ),
        ]
        for target_type, path in ASSOCIATION_TARGETS.items():
            rule = f"identity:{{}}_policy_association_for_{target_type}"
            item_path = f"{base_path}/{path}"
            route_list += [
                Route("PUT", item_path, rule.format("create"), self.link, 204),
                Route("GET", item_path, rule.format("check"), self.check, 204),
                Route("HEAD", item_path, rule.format("check"), self.check, 204),
                Route("DELETE", item_path, rule.format("delete"), self.unlink, 204),
            ]
        return route_list

    async def _policy_and_target(
        self, db: Connection, call: ApiRequest
    ) -> tuple[str, AssociationTarget]:
        """Return the policy ID and association target in the path, or raise a 404 Fault."""
        call.allow()
        row = await policies.get(db, call.variables["policy_id"])
        target: AssociationTarget = {"endpoint_id": "", "service_id": "", "region_id": ""}
        if "endpoint_id" in call.variables:
            target["endpoint_id"] = (await endpoints.get(db, call.variables["endpoint_id"]))["id"]
        if "service_id" in call.variables:
            target["service_id"] = (await services.get(db, call.variables["service_id"]))["id"]
        if "region_id" in call.variables:
            target["region_id"] = (await regions.get(db, call.variables["region_id"]))["id"]
        return row["id"], target

    async def link(self, call: ApiRequest) -> None:
        """Create a policy association."""
        async with self._database.write() as db:
            await policies.link(db, *await self._policy_and_target(db, call))

    async def check(self, call: ApiRequest) -> None:
        """Check that a policy association exists."""
        async with self._database.read() as db:
            await policies.check(db, *await self._policy_and_target(db, call))

    async def unlink(self, call: ApiRequest) -> None:
        """Delete a policy association."""
        async with self._database.write() as db:
            await policies.unlink(db, *await self._policy_and_target(db, call))

    async def endpoints(self, call: ApiRequest) -> JsonObject:
        """List the endpoints that a policy applies to."""
        call.allow()
        async with self._database.read() as db:
            row = await policies.get(db, call.variables["policy_id"])
            endpoint_rows = await policies.get_endpoints(db, row["id"])
        view = partial(endpoint_api.render, self._service)
        return collection(call, "endpoints", endpoint_rows, view)

    async def policy(self, call: ApiRequest) -> JsonObject:
        """Show the effective policy of an endpoint."""
        call.allow()
        async with self._database.read() as db:
            endpoint = await endpoints.get(db, call.variables["endpoint_id"])
            policy_id = await policies.get_effective_policy_id(db, endpoint)
            if policy_id is None:
                raise not_found("policy of endpoint", endpoint["id"])
            return {"policy": render(call, await policies.get(db, policy_id))}
