"""Keystone API for implied roles.

The paths are `/v3/roles/{prior_role_id}/implies` and `/v3/role_inferences`.
"""

from __future__ import annotations

from authd.accounts.members import invalidate_permissions
from authd.api.resource import Resource
from authd.assignment import roles
from authd.tables.role import RoleRow
from core.api.call import ApiRequest
from core.api.fault import not_found
from core.api.route import Route
from core.auth.revocation import ALL_ACCOUNTS
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection


def render(call: ApiRequest, row: RoleRow) -> JsonObject:
    """Render a role for use in an inference rule."""
    links = {"self": call.url("v3", "roles", row["id"])}
    return {"id": row["id"], "name": row["name"], "links": links}


class Inferences(Resource):
    """Operations on role inferences."""

    def routes(self) -> list[Route]:
        collection_path = "/v3/roles/{prior_role_id}/implies"
        item_path = collection_path + "/{implied_role_id}"
        return [
            Route("GET", collection_path, "identity:list_implied_roles", self.list),
            Route("PUT", item_path, "identity:create_implied_role", self.create, 201),
            Route("GET", item_path, "identity:get_implied_role", self.show),
            Route("HEAD", item_path, "identity:check_implied_role", self.check, 204),
            Route("DELETE", item_path, "identity:delete_implied_role", self.delete, 204),
            Route(
                "GET", "/v3/role_inferences", "identity:list_role_inference_rules", self.list_all
            ),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the roles that a role implies directly."""
        call.allow()
        async with self._database.read() as db:
            prior = await roles.get(db, call.variables["prior_role_id"])
            implied = await roles.get_implied(db, prior["id"])
        inference = {
            "prior_role": render(call, prior),
            "implies": [render(call, row) for row in implied],
        }
        return {
            "role_inference": inference,
            "links": {"self": call.url("v3", "roles", prior["id"], "implies")},
        }

    async def _get_roles(self, db: Connection, call: ApiRequest) -> tuple[RoleRow, RoleRow]:
        call.allow()
        prior = await roles.get(db, call.variables["prior_role_id"])
        return prior, await roles.get(db, call.variables["implied_role_id"])

    def _render_inference(self, call: ApiRequest, prior: RoleRow, implied: RoleRow) -> JsonObject:
        self_url = call.url("v3", "roles", prior["id"], "implies", implied["id"])
        return {
            "role_inference": {"prior_role": render(call, prior), "implies": render(call, implied)},
            "links": {"self": self_url},
        }

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a rule that one role implies another."""
        async with self._database.write() as db:
            prior, implied = await self._get_roles(db, call)
            await roles.add_inference(db, prior, implied)
            await invalidate_permissions(db, ALL_ACCOUNTS, self._service.now_us())
        return self._render_inference(call, prior, implied)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an inference rule."""
        async with self._database.read() as db:
            prior, implied = await self._get_roles(db, call)
            if implied["id"] not in {row["id"] for row in await roles.get_implied(db, prior["id"])}:
                raise not_found("role inference", f"{prior['id']} implies {implied['id']}")
        return self._render_inference(call, prior, implied)

    async def check(self, call: ApiRequest) -> None:
        """Check that one role implies another."""
        await self.show(call)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an inference rule."""
        async with self._database.write() as db:
            prior, implied = await self._get_roles(db, call)
            await roles.delete_inference(db, prior, implied, self._service.now_us())

    async def list_all(self, call: ApiRequest) -> JsonObject:
        """List all inference rules, grouped by prior role."""
        call.allow()
        async with self._database.read() as db:
            roles_by_id = {row["id"]: row for row in await rows.filter_by(db, roles.TABLE)}
            pairs = await rows.fetch_all(db, roles.IMPLIED.select())
        implied: dict[str, list[JsonObject]] = {}
        for pair in sorted(pairs, key=lambda p: (p["prior_role_id"], p["implied_role_id"])):
            row = roles_by_id[pair["implied_role_id"]]
            implied.setdefault(pair["prior_role_id"], []).append(render(call, row))
        return {
            "role_inferences": [
                {"prior_role": render(call, roles_by_id[prior_id]), "implies": implied_roles}
                for prior_id, implied_roles in implied.items()
            ],
            "links": {"self": call.url("v3", "role_inferences")},
        }
