"""Keystone API for `/v3/policies` and their OS-ENDPOINT-POLICY associations."""

from __future__ import annotations

from typing import Any

from authd.api import endpoints as endpoint_api
from authd.catalog import endpoints, policies, regions, services
from authd.catalog.policies import AssociationTarget
from authd.service import Service
from core.api.call import ApiRequest
from core.api.fault import not_found
from core.api.listing import collection
from core.api.route import Route
from core.api.schema import Attributes, ObjectSchema, text
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

ATTRIBUTES: Attributes = {"blob": text(maximum=65_536), "type": text(1, 255)}
CREATE = ObjectSchema(
    {"policy": ObjectSchema(ATTRIBUTES, ["blob", "type"])}, ["policy"], more=False
)
UPDATE = ObjectSchema(
    {"policy": ObjectSchema(ATTRIBUTES, min_properties=1)}, ["policy"], more=False
)
COLUMNS = frozenset(ATTRIBUTES)
UNSETTABLE = frozenset({"id", "links"})
ASSOCIATION_TARGETS = {
    "endpoint": "endpoints/{endpoint_id}",
    "service": "services/{service_id}",
    "region_and_service": "services/{service_id}/regions/{region_id}",
}


def render(call: ApiRequest, row: Row) -> dict[str, Any]:
    """Render a policy for a response."""
    return {
        **row["extra"],
        "id": row["id"],
        "type": row["type"],
        "blob": row["blob"],
        "links": {"self": call.url("v3", "policies", row["id"])},
    }


class Policies:
    """Operations on policies."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        base_path, item_path = "/v3/policies", "/v3/policies/{policy_id}"
        return [
            Route("GET", base_path, "identity:list_policies", self.list),
            Route("POST", base_path, "identity:create_policy", self.create, 201, CREATE),
            Route("GET", item_path, "identity:get_policy", self.show),
            Route("PATCH", item_path, "identity:update_policy", self.update, 200, UPDATE),
            Route("DELETE", item_path, "identity:delete_policy", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List policies."""
        call.allow()
        async with self._database.read() as db:
            policy_rows = await rows.filter_by(db, policies.TABLE, **call.query.exact("type"))
        return collection(call, "policies", policy_rows, render, "type")

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a policy."""
        call.allow()
        columns, extra = rows.split_extra(call.part("policy"), COLUMNS)
        row: Row = {
            **columns,
            "id": self._service.new_id(),
            "extra": {name: extra[name] for name in extra if name not in UNSETTABLE},
        }
        async with self._database.write() as db:
            await rows.insert(db, policies.TABLE, row)
        return {"policy": render(call, row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show a policy."""
        call.allow()
        async with self._database.read() as db:
            return {"policy": render(call, await policies.get(db, call.variables["policy_id"]))}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update a policy."""
        call.allow()
        changes, extra = rows.split_extra(call.part("policy"), COLUMNS)
        async with self._database.write() as db:
            row = await policies.get(db, call.variables["policy_id"])
            new_extra = {name: extra[name] for name in extra if name not in UNSETTABLE}
            changes["extra"] = {**row["extra"], **new_extra}
            await rows.update(db, policies.TABLE, row["id"], changes)
        return {"policy": render(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a policy."""
        call.allow()
        async with self._database.write() as db:
            row = await policies.get(db, call.variables["policy_id"])
            await rows.delete(db, policies.TABLE, policies.TABLE.c.id == row["id"])


class EndpointPolicies:
    """Operations that associate policies with endpoints, services and regions."""

    def __init__(self, service: Service) -> None:
        self._database = service.database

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
        target = {"endpoint_id": "", "service_id": "", "region_id": ""}
        for name, get in (
            ("endpoint_id", endpoints.get),
            ("service_id", services.get),
            ("region_id", regions.get),
        ):
            if name in call.variables:
                target[name] = (await get(db, call.variables[name]))["id"]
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

    async def endpoints(self, call: ApiRequest) -> dict[str, Any]:
        """List the endpoints that a policy applies to."""
        call.allow()
        async with self._database.read() as db:
            row = await policies.get(db, call.variables["policy_id"])
            endpoint_rows = await policies.get_endpoints(db, row["id"])
        return collection(call, "endpoints", endpoint_rows, endpoint_api.render)

    async def policy(self, call: ApiRequest) -> dict[str, Any]:
        """Show the effective policy of an endpoint."""
        call.allow()
        async with self._database.read() as db:
            endpoint = await endpoints.get(db, call.variables["endpoint_id"])
            policy_id = await policies.get_effective_policy_id(db, endpoint)
            if policy_id is None:
                raise not_found("policy of endpoint", endpoint["id"])
            return {"policy": render(call, await policies.get(db, policy_id))}
