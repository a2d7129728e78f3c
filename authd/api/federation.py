"""Keystone API for `/v3/OS-FEDERATION`.

It covers identity providers, protocols, mappings, service providers and federated login.
"""

from __future__ import annotations

from functools import partial

from authd import revocations
from authd.api import federation_bodies as bodies
from authd.api.auth import issue_token_response
from authd.api.resource import Resource
from authd.api.scopes import list_scopes
from authd.federation import mapping, users
from authd.login.scope import Scope
from authd.lookup import get_or_404
from authd.resource import domains
from authd.tables.federation import IdentityProviderRow, MappingRow, ProtocolRow, ServiceProviderRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, conflict, not_found, unauthorized
from core.api.listing import collection, select_by_query, stored_collection
from core.api.route import OWN, PUBLIC, Route
from core.api.validation import validate
from core.auth.revocation import PROVIDER
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial, R, Table

BASE = "/v3/OS-FEDERATION"
IDP, MAPPING, SP = "identity_provider", "mapping", "service_provider"
RELAY_STATE = "ss:mem:"


def render_idp(call: ApiRequest, row: IdentityProviderRow) -> JsonObject:
    """Render an identity provider for a response."""
    self_url = call.url("v3", "OS-FEDERATION", "identity_providers", row["id"])
    return {**row, "links": {"self": self_url, "protocols": f"{self_url}/protocols"}}


def render_mapping(call: ApiRequest, row: MappingRow) -> JsonObject:
    """Render a mapping for a response."""
    return {**row, "links": {"self": call.url("v3", "OS-FEDERATION", "mappings", row["id"])}}


def render_service_provider(call: ApiRequest, row: ServiceProviderRow) -> JsonObject:
    """Render a service provider for a response."""
    self_url = call.url("v3", "OS-FEDERATION", "service_providers", row["id"])
    return {**row, "links": {"self": self_url}}


def render_protocol(call: ApiRequest, row: ProtocolRow) -> JsonObject:
    """Render a protocol for a response."""
    provider = call.url("v3", "OS-FEDERATION", "identity_providers", row["idp_id"])
    return {
        "id": row["id"],
        "mapping_id": row["mapping_id"],
        "remote_id_attribute": row["remote_id_attribute"],
        "links": {"self": f"{provider}/protocols/{row['id']}", "identity_provider": provider},
    }


class _ClientNamedResource(Resource):
    """Base for resources with client-chosen IDs: PUT creates and PATCH updates."""

    async def _get_row(self, call: ApiRequest, table: Table[R], kind: str) -> R:
        call.allow()
        async with self._database.read() as db:
            return await get_or_404(db, table, kind.replace("_", " "), call.variables[f"{kind}_id"])

    async def _remove(
        self, call: ApiRequest, table: Table[MappingRow] | Table[ServiceProviderRow], kind: str
    ) -> None:
        call.allow()
        name = call.variables[f"{kind}_id"]
        async with self._database.write() as db:
            if not await rows.delete(db, table, table.c.id == name):
                raise not_found(kind.replace("_", " "), name)


class IdentityProviders(_ClientNamedResource):
    """Operations on identity providers and their protocols."""

    def routes(self) -> list[Route]:
        collection_path = f"{BASE}/identity_providers"
        item_path = collection_path + "/{idp_id}"
        protocols, protocol = f"{item_path}/protocols", f"{item_path}/protocols/{{protocol_id}}"
        rule = "identity:{}_identity_provider".format
        return [
            Route("GET", collection_path, "identity:list_identity_providers", self.list),
            Route("PUT", item_path, rule("create"), self.create, 201, bodies.PROVIDER),
            Route("GET", item_path, rule("get"), self.show),
            Route("PATCH", item_path, rule("update"), self.update, 200, bodies.PROVIDER),
            Route("DELETE", item_path, rule("delete"), self.delete, 204),
            Route("GET", protocols, "identity:list_protocols", self.list_protocols),
            Route(
                "PUT",
                protocol,
                "identity:create_protocol",
                self.create_protocol,
                201,
                bodies.CREATE_PROTOCOL,
            ),
            Route("GET", protocol, "identity:get_protocol", self.show_protocol),
            Route(
                "PATCH",
                protocol,
                "identity:update_protocol",
                self.update_protocol,
                200,
                bodies.UPDATE_PROTOCOL,
            ),
            Route("DELETE", protocol, "identity:delete_protocol", self.delete_protocol, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List identity providers."""
        call.allow()
        statement = select_by_query(users.PROVIDERS, call.query, "id", "enabled")
        return await stored_collection(
            self._database, call, "identity_providers", statement, render_idp
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an identity provider, and a domain for it if none is given."""
        call.allow()
        attributes = call.body_as(bodies.IdentityProvider)
        row: IdentityProviderRow = {
            "id": validate_id(call.variables["idp_id"]),
            "domain_id": attributes.get("domain_id") or "",
            "enabled": attributes.get("enabled", False),
            "description": attributes.get("description"),
            "remote_ids": attributes.get("remote_ids") or [],
            "authorization_ttl": attributes.get("authorization_ttl"),
        }
        async with self._database.write() as db:
            if await rows.by_id(db, users.PROVIDERS, row["id"]) is not None:
                raise conflict(f"The identity provider {row['id']} already exists.")
            await self._check_remote_ids(db, row)
            if row["domain_id"]:
                await domains.get(db, row["domain_id"])
            else:
                row["domain_id"] = await self._create_domain(db, row["id"])
            await rows.insert(db, users.PROVIDERS, row)
        return {IDP: render_idp(call, row)}

    async def _create_domain(self, db: Connection, idp_id: str) -> str:
        domain_id = self._service.new_id()
        description = f"Auto generated federated domain for Identity Provider: {idp_id}"
        await domains.create(db, domains.new_row(domain_id, domain_id, description))
        return domain_id

    async def _check_remote_ids(self, db: Connection, row: IdentityProviderRow) -> None:
        for other in await rows.filter_by(db, users.PROVIDERS):
            if other["id"] != row["id"] and set(other["remote_ids"]) & set(row["remote_ids"]):
                raise conflict("A remote id belongs to another identity provider.")

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an identity provider."""
        return {IDP: render_idp(call, await self._get_row(call, users.PROVIDERS, "idp"))}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update an identity provider. Disabling it revokes the tokens issued through it."""
        call.allow()
        attributes = call.body_as(bodies.IdentityProvider)
        name = call.variables["idp_id"]
        async with self._database.write() as db:
            row = await get_or_404(db, users.PROVIDERS, "identity provider", name)
            if "domain_id" in attributes and attributes["domain_id"] != row["domain_id"]:
                raise bad_request("Cannot change Domain ID.")
            changed: IdentityProviderRow = {
                **row,
                "enabled": attributes.get("enabled", row["enabled"]),
                "description": attributes.get("description", row["description"]),
                "remote_ids": attributes.get("remote_ids", row["remote_ids"]) or [],
                "authorization_ttl": attributes.get("authorization_ttl", row["authorization_ttl"]),
            }
            await self._check_remote_ids(db, changed)
            await rows.update(db, users.PROVIDERS, name, changed)
            if row["enabled"] and not changed["enabled"]:
                await self._revoke(db, name)
        return {IDP: render_idp(call, changed)}

    async def _revoke(self, db: Connection, name: str) -> None:
        await revocations.add(db, PROVIDER, name, self._service.now_us())

    async def delete(self, call: ApiRequest) -> None:
        """Delete an identity provider and revoke the tokens issued through it."""
        call.allow()
        name = call.variables["idp_id"]
        async with self._database.write() as db:
            if not await rows.delete(db, users.PROVIDERS, users.PROVIDERS.c.id == name):
                raise not_found("identity provider", name)
            await self._revoke(db, name)

    async def list_protocols(self, call: ApiRequest) -> JsonObject:
        """List the protocols of an identity provider."""
        call.allow()
        async with self._database.read() as db:
            protocol_rows = await rows.filter_by(
                db, users.PROTOCOLS, idp_id=call.variables["idp_id"]
            )
        return collection(call, "protocols", protocol_rows, render_protocol)

    async def _protocol(self, db: Connection, call: ApiRequest) -> ProtocolRow:
        idp_id, name = call.variables["idp_id"], call.variables["protocol_id"]
        row = await rows.first_by(db, users.PROTOCOLS, idp_id=idp_id, id=name)
        if row is None:
            raise not_found("federation protocol", name)
        return row

    async def create_protocol(self, call: ApiRequest) -> JsonObject:
        """Add a protocol to an identity provider."""
        call.allow()
        attributes = call.body_as(bodies.NewProtocol)
        row: ProtocolRow = {
            "id": validate_id(call.variables["protocol_id"]),
            "idp_id": call.variables["idp_id"],
            "mapping_id": attributes["mapping_id"],
            "remote_id_attribute": attributes.get("remote_id_attribute"),
        }
        async with self._database.write() as db:
            await get_or_404(db, users.PROVIDERS, "identity provider", row["idp_id"])
            await check_mapping(db, row["mapping_id"])
            if await rows.filter_by(db, users.PROTOCOLS, idp_id=row["idp_id"], id=row["id"]):
                raise conflict(f"The protocol {row['id']} already exists.")
            await rows.insert(db, users.PROTOCOLS, row)
        return {"protocol": render_protocol(call, row)}

    async def show_protocol(self, call: ApiRequest) -> JsonObject:
        """Show a protocol."""
        call.allow()
        async with self._database.read() as db:
            return {"protocol": render_protocol(call, await self._protocol(db, call))}

    async def update_protocol(self, call: ApiRequest) -> JsonObject:
        """Update a protocol."""
        call.allow()
        table = users.PROTOCOLS
        async with self._database.write() as db:
            row = await self._protocol(db, call)
            attributes = call.body_as(bodies.ProtocolChanges)
            if "mapping_id" in attributes:
                await check_mapping(db, attributes["mapping_id"])
            where = (table.c.id == row["id"]) & (table.c.idp_id == row["idp_id"])
            changes: Partial[ProtocolRow] = {
                "mapping_id": attributes.get("mapping_id", row["mapping_id"]),
                "remote_id_attribute": attributes.get(
                    "remote_id_attribute", row["remote_id_attribute"]
                ),
            }
            await rows.update_where(db, table, changes, where)
        return {"protocol": render_protocol(call, {**row, **changes})}

    async def delete_protocol(self, call: ApiRequest) -> None:
        """Delete a protocol."""
        call.allow()
        table = users.PROTOCOLS
        async with self._database.write() as db:
            row = await self._protocol(db, call)
            await rows.delete(db, table, table.c.id == row["id"], table.c.idp_id == row["idp_id"])


class Mappings(_ClientNamedResource):
    """Operations on federation mappings."""

    def routes(self) -> list[Route]:
        collection_path, item_path = f"{BASE}/mappings", f"{BASE}/mappings/{{mapping_id}}"
        return [
            Route("GET", collection_path, "identity:list_mappings", self.list),
            Route("PUT", item_path, "identity:create_mapping", self.create, 201, bodies.MAPPING),
            Route("GET", item_path, "identity:get_mapping", self.show),
            Route("PATCH", item_path, "identity:update_mapping", self.update, 200, bodies.MAPPING),
            Route("DELETE", item_path, "identity:delete_mapping", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List mappings."""
        call.allow()
        async with self._database.read() as db:
            mapping_rows = await rows.filter_by(db, users.MAPPINGS)
        return collection(call, "mappings", mapping_rows, render_mapping)

    def _row(self, call: ApiRequest) -> MappingRow:
        attributes = call.body_as(bodies.Mapping)
        mapping.check_rules(attributes["rules"])
        name = validate_id(call.variables["mapping_id"])
        return {
            "id": name,
            "rules": attributes["rules"],
            "schema_version": attributes.get("schema_version") or "1.0",
        }

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a mapping."""
        call.allow()
        row = self._row(call)
        async with self._database.write() as db:
            if await rows.by_id(db, users.MAPPINGS, row["id"]) is not None:
                raise conflict(f"The mapping {row['id']} already exists.")
            await rows.insert(db, users.MAPPINGS, row)
        return {MAPPING: render_mapping(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a mapping."""
        return {MAPPING: render_mapping(call, await self._get_row(call, users.MAPPINGS, MAPPING))}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Replace a mapping's rules."""
        await self._get_row(call, users.MAPPINGS, MAPPING)
        row = self._row(call)
        async with self._database.write() as db:
            await rows.update(db, users.MAPPINGS, row["id"], row)
        return {MAPPING: render_mapping(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a mapping."""
        await self._remove(call, users.MAPPINGS, MAPPING)


class ServiceProviders(_ClientNamedResource):
    """Operations on service providers, which are clouds that trust this one."""

    def routes(self) -> list[Route]:
        collection_path = f"{BASE}/service_providers"
        item_path = collection_path + "/{service_provider_id}"
        rule = "identity:{}_service_provider".format
        return [
            Route("GET", collection_path, "identity:list_service_providers", self.list),
            Route("PUT", item_path, rule("create"), self.create, 201, bodies.CREATE_SP),
            Route("GET", item_path, rule("get"), self.show),
            Route("PATCH", item_path, rule("update"), self.update, 200, bodies.UPDATE_SP),
            Route("DELETE", item_path, rule("delete"), self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List service providers."""
        call.allow()
        statement = select_by_query(users.SERVICE_PROVIDERS, call.query, "id", "enabled")
        return await stored_collection(
            self._database, call, "service_providers", statement, render_service_provider
        )

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a service provider."""
        call.allow()
        attributes = call.body_as(bodies.NewServiceProvider)
        row: ServiceProviderRow = {
            "id": validate_id(call.variables["service_provider_id"]),
            "auth_url": attributes["auth_url"],
            "sp_url": attributes["sp_url"],
            "enabled": attributes.get("enabled", False),
            "description": attributes.get("description"),
            "relay_state_prefix": attributes.get("relay_state_prefix") or RELAY_STATE,
        }
        async with self._database.write() as db:
            if await rows.by_id(db, users.SERVICE_PROVIDERS, row["id"]) is not None:
                raise conflict(f"The service provider {row['id']} already exists.")
            await rows.insert(db, users.SERVICE_PROVIDERS, row)
        return {SP: render_service_provider(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a service provider."""
        row = await self._get_row(call, users.SERVICE_PROVIDERS, SP)
        return {SP: render_service_provider(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a service provider."""
        row = await self._get_row(call, users.SERVICE_PROVIDERS, SP)
        attributes = call.body_as(bodies.ServiceProviderChanges)
        changes: Partial[ServiceProviderRow] = {}
        for name in ("auth_url", "sp_url", "description", "enabled"):
            if name in attributes:
                changes[name] = attributes[name]
        if "relay_state_prefix" in attributes:
            changes["relay_state_prefix"] = attributes["relay_state_prefix"] or RELAY_STATE
        async with self._database.write() as db:
            await rows.update(db, users.SERVICE_PROVIDERS, row["id"], changes)
        return {SP: render_service_provider(call, {**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a service provider."""
        await self._remove(call, users.SERVICE_PROVIDERS, SP)


class FederatedLogin(Resource):
    """Login with an identity provider's bearer token, and listing of available scopes."""

    def routes(self) -> list[Route]:
        login = f"{BASE}/identity_providers/{{idp_id}}/protocols/{{protocol_id}}/auth"
        return [
            Route("GET", login, PUBLIC, self.login, 201, audit="login"),
            Route("POST", login, PUBLIC, self.login, 201, audit="login"),
            Route("GET", f"{BASE}/projects", OWN, partial(list_scopes, self._database, "project")),
            Route("GET", f"{BASE}/domains", OWN, partial(list_scopes, self._database, "domain")),
        ]

    async def login(self, call: ApiRequest) -> ApiResponse:
        """Issue an unscoped token for the user that the bearer token identifies."""
        scheme, _, token = (call.request.header("authorization") or "").partition(" ")
        if scheme.lower() != "bearer" or not token.strip():
            raise unauthorized()
        idp_id, protocol_id = call.variables["idp_id"], call.variables["protocol_id"]
        claims = await self._service.oidc.claims(idp_id, token.strip())
        auth_result = await users.authenticate(self._service, idp_id, protocol_id, claims)
        return await issue_token_response(self._service, call, auth_result, Scope("unscoped"))


async def check_mapping(db: Connection, mapping_id: str) -> None:
    """Raise a 400 Fault if a protocol's mapping does not exist."""
    if await rows.by_id(db, users.MAPPINGS, mapping_id) is None:
        raise bad_request(f"Could not find mapping: {mapping_id}.")


def validate_id(name: str) -> str:
    """Validate and return a client-chosen ID, or raise a 400 Fault."""
    return validate(name, bodies.ClientId, "id")
