"""Legacy proxy APIs for networks, security groups and floating IPs, up to microversion 2.35."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, TypedDict
from urllib.parse import quote, urlencode

from computed.access import authorize, caller_project, get_authorized_server
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.api.proxies import LAST_PROXY_VERSION, ProxyClient
from computed.db import servers
from computed.jobs.devices import get_ports
from computed.rules import API
from core.api.body import decode_json
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import ShortText
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject


class GroupFields(TypedDict, total=False):
    """The attributes of a security group."""

    name: ShortText | None
    description: ShortText | None


GROUP_BODY = wrapped("security_group", GroupFields)


class RuleFields(TypedDict, total=False):
    """The attributes of a new rule, which the handler and the Networking API validate."""

    parent_group_id: Any
    group_id: Any
    ip_protocol: Any
    from_port: Any
    to_port: Any
    cidr: Any


RULE_BODY = wrapped("security_group_rule", RuleFields, is_closed=False)


class NetworkProxy(Resource):
    """Handlers for the network, floating IP and security group proxy APIs."""

    def routes(self) -> list[Route]:
        groups, rules = "/os-security-groups", "/os-security-group-rules"
        floating = "/os-floating-ips"
        rule = f"{API}os-security-groups"
        return with_project_variants(
            [
                Route("GET", "/os-networks", f"{API}os-networks:list", self.list_networks),
                Route(
                    "GET", "/os-networks/{network_id}", f"{API}os-networks:show", self.show_network
                ),
                Route(
                    "GET",
                    "/os-tenant-networks",
                    f"{API}os-tenant-networks:list",
                    self.list_tenant_networks,
                ),
                Route(
                    "GET",
                    "/os-tenant-networks/{network_id}",
                    f"{API}os-tenant-networks:show",
                    self.show_tenant_network,
                ),
                Route(
                    "GET", "/os-floating-ip-pools", f"{API}os-floating-ip-pools", self.list_pools
                ),
                Route("GET", floating, f"{API}os-floating-ips:list", self.list_floating_ips),
                Route(
                    "POST", floating, f"{API}os-floating-ips:create", self.allocate_floating_ip, 200
                ),
                Route(
                    "GET",
                    f"{floating}/{{floating_id}}",
                    f"{API}os-floating-ips:show",
                    self.show_floating_ip,
                ),
                Route(
                    "DELETE",
                    f"{floating}/{{floating_id}}",
                    f"{API}os-floating-ips:delete",
                    self.release_floating_ip,
                    202,
                ),
                Route("GET", groups, f"{rule}:get", self.list_groups),
                Route("POST", groups, f"{rule}:create", self.create_group, 200, GROUP_BODY),
                Route("GET", f"{groups}/{{group_id}}", f"{rule}:show", self.show_group),
                Route(
                    "PUT",
                    f"{groups}/{{group_id}}",
                    f"{rule}:update",
                    self.update_group,
                    200,
                    GROUP_BODY,
                ),
                Route("DELETE", f"{groups}/{{group_id}}", f"{rule}:delete", self.delete_group, 202),
                Route("POST", rules, f"{rule}:rule:create", self.create_rule, 200, RULE_BODY),
                Route(
                    "DELETE", f"{rules}/{{rule_id}}", f"{rule}:rule:delete", self.delete_rule, 202
                ),
            ],
            until=LAST_PROXY_VERSION,
        ) + with_project_variants(
            [
                Route(
                    "GET",
                    "/servers/{server_id}/os-security-groups",
                    f"{rule}:list",
                    self.list_groups_of_server,
                )
            ]
        )

    def _authorized_client(self, call: ApiRequest) -> ProxyClient:
        authorize(call)
        return ProxyClient(self._service, call)

    async def _networks(self, call: ApiRequest) -> list[JsonObject]:
        response_body = await self._authorized_client(call).network("GET", "/networks")
        return list(response_body["networks"])

    async def list_networks(self, call: ApiRequest) -> JsonObject:
        """List networks."""
        return {
            "networks": [
                {"id": row["id"], "label": row["name"]} for row in await self._networks(call)
            ]
        }

    async def _fetch_network(self, call: ApiRequest) -> JsonObject:
        name = call.variables["network_id"]
        path = f"/networks/{quote(name, safe='')}"
        response_body = await self._authorized_client(call).network(
            "GET", path, label=f"Network {name[:80]}"
        )
        return dict(response_body["network"])

    async def show_network(self, call: ApiRequest) -> JsonObject:
        """Show a network."""
        row = await self._fetch_network(call)
        return {"network": {"id": row["id"], "label": row["name"]}}

    async def list_tenant_networks(self, call: ApiRequest) -> JsonObject:
        """List networks in the `os-tenant-networks` format."""
        network_rows = await self._networks(call)
        return {
            "networks": [
                {"id": row["id"], "label": row["name"], "cidr": "None"} for row in network_rows
            ]
        }

    async def show_tenant_network(self, call: ApiRequest) -> JsonObject:
        """Show a network in the `os-tenant-networks` format."""
        row = await self._fetch_network(call)
        return {"network": {"id": row["id"], "label": row["name"], "cidr": "None"}}

    async def _external_networks(self, client: ProxyClient) -> list[JsonObject]:
        response_body = await client.network("GET", "/networks?router:external=true")
        return list(response_body["networks"])

    async def list_pools(self, call: ApiRequest) -> JsonObject:
        """List the external networks that floating IPs are allocated from."""
        external_networks = await self._external_networks(self._authorized_client(call))
        return {
            "floating_ip_pools": [{"name": row["name"] or row["id"]} for row in external_networks]
        }

    async def _render_floating_ip(self, client: ProxyClient, row: JsonObject) -> JsonObject:
        pools = {
            network["id"]: network["name"] for network in await self._external_networks(client)
        }
        server_id = None
        if row.get("port_id"):
            port = await client.network("GET", f"/ports/{row['port_id']}")
            server_id = port["port"].get("device_id") or None
        return {
            "id": row["id"],
            "ip": row["floating_ip_address"],
            "pool": pools.get(row["floating_network_id"], row["floating_network_id"]),
            "fixed_ip": row.get("fixed_ip_address"),
            "instance_id": server_id,
        }

    async def list_floating_ips(self, call: ApiRequest) -> JsonObject:
        """List the project's floating IPs."""
        client = self._authorized_client(call)
        response_body = await client.network(
            "GET", f"/floatingips?tenant_id={quote(caller_project(call))}"
        )
        return {
            "floating_ips": [
                await self._render_floating_ip(client, row) for row in response_body["floatingips"]
            ]
        }

    async def show_floating_ip(self, call: ApiRequest) -> JsonObject:
        client, name = self._authorized_client(call), call.variables["floating_id"]
        path = f"/floatingips/{quote(name, safe='')}"
        response_body = await client.network("GET", path, label=f"Floating IP {name[:80]}")
        return {"floating_ip": await self._render_floating_ip(client, response_body["floatingip"])}

    async def allocate_floating_ip(self, call: ApiRequest) -> JsonObject:
        """Allocate a floating IP."""
        client = self._authorized_client(call)
        pool_name = call.raw and _json_body(call).get("pool")
        pools = await self._external_networks(client)
        if pool_name:
            pools = [row for row in pools if pool_name in {row["name"], row["id"]}]
        if not pools:
            raise Fault(404, "Floating IP pool not found.")
        body = {"floatingip": {"floating_network_id": pools[0]["id"]}}
        response_body = await client.network("POST", "/floatingips", body)
        return {"floating_ip": await self._render_floating_ip(client, response_body["floatingip"])}

    async def release_floating_ip(self, call: ApiRequest) -> None:
        """Release a floating IP."""
        name = call.variables["floating_id"]
        path = f"/floatingips/{quote(name, safe='')}"
        await self._authorized_client(call).network(
            "DELETE", path, label=f"Floating IP {name[:80]}"
        )

    async def _render_group(self, call: ApiRequest, row: JsonObject) -> JsonObject:
        ids = {rule.get("remote_group_id") for rule in row.get("security_group_rules", ())}
        names = await self._group_names(call, ids)
        return {
            "id": row["id"],
            "name": row["name"],
            "description": row.get("description") or "",
            "tenant_id": row.get("tenant_id") or row.get("project_id"),
            "rules": [
                self._render_rule(rule, names)
                for rule in row.get("security_group_rules", ())
                if rule["direction"] == "ingress"
            ],
        }

    def _render_rule(self, row: JsonObject, names: Mapping[str, str]) -> JsonObject:
        protocol = row.get("protocol")
        low, high = row.get("port_range_min"), row.get("port_range_max")
        if protocol is None and low is None:
            low = high = None
        elif low is None:
            low, high = (-1, -1) if protocol in {"icmp", "icmpv6"} else (1, 65535)
        prefix = row.get("remote_ip_prefix")
        if prefix is None and not row.get("remote_group_id"):
            prefix = "::/0" if row.get("ethertype") == "IPv6" else "0.0.0.0/0"
        return {
            "id": row["id"],
            "parent_group_id": row["security_group_id"],
            "ip_protocol": protocol,
            "from_port": low,
            "to_port": high,
            "ip_range": {"cidr": prefix} if prefix else {},
            "group": {
                "name": names.get(row["remote_group_id"], row["remote_group_id"]),
                "tenant_id": row.get("tenant_id") or row.get("project_id"),
            }
            if row.get("remote_group_id")
            else {},
        }

    async def _group_names(self, call: ApiRequest, ids: set[str | None]) -> dict[str, str]:
        """Return the names of the remote groups that are visible to the caller.

        Visibility is checked because a rule may reference any group ID.
        """
        group_ids = sorted(group_id for group_id in ids if group_id)
        async with self._service.database.read() as db:
            return await self._service.networks.group_names(db, call, group_ids)

    async def list_groups(self, call: ApiRequest) -> JsonObject:
        """List the project's security groups."""
        client = self._authorized_client(call)
        query = (
            ""
            if call.query.get("all_tenants") and call.is_allowed("context_is_admin")
            else f"?tenant_id={quote(caller_project(call))}"
        )
        response_body = await client.network("GET", f"/security-groups{query}")
        return {
            "security_groups": [
                await self._render_group(call, row) for row in response_body["security_groups"]
            ]
        }

    def _group_path(self, call: ApiRequest) -> tuple[str, str]:
        name = call.variables["group_id"]
        if len(name.replace("-", "")) != 32:
            raise bad_request("Security group id should be uuid")
        return f"/security-groups/{quote(name, safe='')}", f"Security group {name}"

    async def show_group(self, call: ApiRequest) -> JsonObject:
        """Show a security group."""
        client = self._authorized_client(call)
        path, label = self._group_path(call)
        response_body = await client.network("GET", path, label=label)
        return {"security_group": await self._render_group(call, response_body["security_group"])}

    def _group_attributes(self, call: ApiRequest) -> JsonObject:
        fields = call.body_as(GroupFields)
        if not (fields.get("name") or "").strip():
            raise bad_request("Security group name cannot be empty.")
        return {
            "name": fields["name"],
            "description": (fields.get("description") or "").strip(),
        }

    async def create_group(self, call: ApiRequest) -> JsonObject:
        client = self._authorized_client(call)
        response_body = await client.network(
            "POST", "/security-groups", {"security_group": self._group_attributes(call)}
        )
        return {"security_group": await self._render_group(call, response_body["security_group"])}

    async def update_group(self, call: ApiRequest) -> JsonObject:
        """Change a security group's name or description."""
        client = self._authorized_client(call)
        path, label = self._group_path(call)
        body = {"security_group": self._group_attributes(call)}
        response_body = await client.network("PUT", path, body, label=label)
        return {"security_group": await self._render_group(call, response_body["security_group"])}

    async def delete_group(self, call: ApiRequest) -> None:
        client = self._authorized_client(call)
        path, label = self._group_path(call)
        try:
            await client.network("DELETE", path, label=label)
        except Fault as fault:
            raise Fault(400 if fault.status == 409 else fault.status, fault.message) from None

    async def create_rule(self, call: ApiRequest) -> JsonObject:
        """Create an ingress security group rule."""
        client, fields = (
            self._authorized_client(call),
            call.body_as(RuleFields),
        )
        group_id = str(fields.get("parent_group_id") or "")
        if len(group_id.replace("-", "")) != 32:
            raise bad_request("Security group id should be uuid")
        await client.network(
            "GET", f"/security-groups/{group_id}", label=f"Security group {group_id}"
        )
        protocol = fields.get("ip_protocol")
        low, high = _parse_port(fields, "from_port"), _parse_port(fields, "to_port")
        cidr = fields.get("cidr")
        if protocol is None and not fields.get("group_id"):
            raise bad_request("IP protocol is required.")
        if low is not None and high is not None and low > high >= 0:
            raise bad_request("Former value cannot be greater than the later")
        rule: JsonObject = {
            "security_group_id": group_id,
            "direction": "ingress",
            "ethertype": "IPv6" if ":" in str(cidr or "") else "IPv4",
        }
        if protocol is not None:
            rule["protocol"] = str(protocol).lower()
        if low is not None and low >= 0:
            rule["port_range_min"] = low
        if high is not None and high >= 0:
            rule["port_range_max"] = high
        if fields.get("group_id"):
            rule["remote_group_id"] = fields["group_id"]
        elif cidr:
            rule["remote_ip_prefix"] = cidr
        response_body = await client.network(
            "POST", "/security-group-rules", {"security_group_rule": rule}
        )
        created_rule = response_body["security_group_rule"]
        names = await self._group_names(call, {created_rule.get("remote_group_id")})
        return {"security_group_rule": self._render_rule(created_rule, names)}

    async def delete_rule(self, call: ApiRequest) -> None:
        name = call.variables["rule_id"]
        if len(name.replace("-", "")) != 32:
            raise bad_request("Rule id should be uuid")
        path = f"/security-group-rules/{quote(name, safe='')}"
        await self._authorized_client(call).network(
            "DELETE", path, label=f"Security group rule {name}"
        )

    async def list_groups_of_server(self, call: ApiRequest) -> JsonObject:
        """List the security groups on a server's ports."""
        client = self._authorized_client(call)
        async with self._service.database.read() as db:
            row = await get_authorized_server(db, call)
            ports = await get_ports(db, self._service, await servers.get_nics(db, row["id"]))
        ids = {group for port in ports.values() for group in port.group_ids}
        if not ids:
            return {"security_groups": []}
        query = urlencode([("id", group_id) for group_id in sorted(ids)])
        response_body = await client.network("GET", f"/security-groups?{query}")
        return {
            "security_groups": [
                await self._render_group(call, row) for row in response_body["security_groups"]
            ]
        }


def _parse_port(fields: RuleFields, name: Literal["from_port", "to_port"]) -> int | None:
    value = fields.get(name)
    if value is None or value == "":
        return None
    try:
        number = int(value)
    except (TypeError, ValueError):
        raise bad_request(f"Invalid {name}: {str(value)[:80]}") from None
    if not -1 <= number <= 65535:
        raise bad_request(f"Invalid port range {number}")
    return number


def _json_body(call: ApiRequest) -> JsonObject:

    try:
        body = decode_json(call.raw)
    except ValueError:
        raise bad_request("Expecting to find valid JSON in the request body.") from None
    return body if isinstance(body, dict) else {}
