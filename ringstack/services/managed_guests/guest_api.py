"""The interface through which services run their engines in managed guests."""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

import msgspec
import sqlalchemy as sa

from authd.reserved import service_project_id
from computed.server_api import Server
from computed.server_request import BlockDevice, NetworkRequest, ServerRequest
from core.api.context import RequestContext
from core.api.in_process_client import error_of
from core.auth.random_secret import random_secret
from core.auth.service_token import on_behalf
from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, after_commit
from imaged.read_model import image as image_table
from ringstack.services.managed_guests import certificates, contract
from ringstack.services.managed_guests.agent_routes import token_digest
from ringstack.services.managed_guests.service import Service
from ringstack.services.managed_guests.tables import GuestRow, guest

USER_ID = "ringstack-managed-guests"  # No table has this user, so it cannot log in.
NETWORK = "/network/v2.0"
RULE_FIELDS = (
    "direction",
    "ethertype",
    "protocol",
    "port_range_min",
    "port_range_max",
    "remote_ip_prefix",
    "remote_group_id",
)
Rule = tuple[str | int | None, ...]  # The values of RULE_FIELDS.


class GuestAPI:
    """Managed guests for services in the same process.

    The methods change rows in the caller's transaction, which must be a
    `Database.shared_transaction` for every write. They raise the errors of `core.errors`.
    """

    def __init__(self, service: Service) -> None:
        self._service = service

    async def context(self, db: Connection) -> RequestContext:
        """Return an administrator's context in the service project, whose quotas are unlimited.

        Use it with `ServerAPI` and `VolumeAPI`, for example to stop or resize a guest's server.
        """
        identity = on_behalf(await service_project_id(db), USER_ID, is_admin=True)
        return RequestContext(self._service.policy, identity)

    async def request(
        self, db: Connection, method: str, target: str, body: Any = None, *, version: str = ""
    ) -> Any:
        """Send an in-process API request with the rights of `context`, and return its body."""
        status, reply = await self._service.apps.request(
            await self.context(db), method, target, body, version=version
        )
        if status >= 300:
            raise error_of(status, reply)
        return reply

    async def images(self, db: Connection, engine: str) -> list[contract.GuestImage]:
        """Return the service project's images for an engine, newest first."""
        table, owner = image_table, await service_project_id(db)
        query = sa.select(table).where(table.c.owner == owner, table.c.status == "active")
        return [
            contract.GuestImage(row["id"], engine, version, row["min_disk"], row["min_ram"])
            for row in await rows.fetch_all(db, query.order_by(table.c.created_us.desc()))
            if row["properties"].get(contract.ENGINE_PROPERTY) == engine
            and (version := row["properties"].get(contract.VERSION_PROPERTY))
        ]

    async def create(self, db: Connection, request: contract.GuestRequest) -> contract.Guest:
        """Create a guest with its security group, port and server."""
        service, engine = self._service, request.image.engine
        if all(image.id != request.image.id for image in await self.images(db, engine)):
            raise Refused("NoImage", f"Image {request.image.id} is not an active {engine} image.")
        if ":" in request.availability_zone:  # For an administrator, `zone:host` selects a host.
            raise Refused("BadZone", "The requested availability zone is not available")
        group_id = await self._create_group(db, f"guest-{request.id}")
        await self._set_rules(db, group_id, _ingress_rules(request.ingress))
        peer_group_id = await self._ensure_peer_group(db, request.project_id, engine)
        port_id = await self._create_port(db, request, [group_id, peer_group_id])
        token = random_secret(service.env.random_bytes, 32)
        authority = await certificates.ensure_authority(db, service, certificates.GATEWAY)
        guest_file = {
            "guest_id": request.id,
            "engine": engine,
            "token": token,
            "ca": authority["certificate"],
            "gateway": f"https://{contract.GATEWAY_ADDRESS}",
            "volume_id": request.volume_id,
        }
        server_request = ServerRequest(
            request.name,
            request.flavor_id,
            request.image.id,
            block_devices=[BlockDevice("volume", request.volume_id)] if request.volume_id else (),
            networks=[NetworkRequest(port_id=port_id)],
            availability_zone=request.availability_zone,
            hints={"group": request.server_group_id} if request.server_group_id else None,
            hostname=f"guest-{request.id}",
            config_drive=True,
            guest_file=msgspec.json.encode(guest_file).decode(),
        )
        (server,) = await service.servers.create(db, await self.context(db), server_request)
        row: GuestRow = {
            "id": request.id,
            "project_id": request.project_id,
            "engine": engine,
            "server_id": server.id,
            "network_id": request.network_id,
            "port_id": port_id,
            "group_id": group_id,
            "peer_group_id": peer_group_id,
            "token_digest": token_digest(token),
            "desired": service.vault.encrypt(f"guest/{request.id}", _encode(request.desired)),
            "generation": 1,
            "applied_generation": 0,
            "error": "",
            "boot_id": "",
            "observed": "{}",
            "reported_us": 0,
            "is_deleting": False,
        }
        await rows.insert(db, guest, row)
        return (await self.get(db, [request.id]))[request.id]

    async def get(self, db: Connection, guest_ids: Collection[str]) -> dict[str, contract.Guest]:
        """Return guests by ID. A deleted guest is absent once all its resources are gone."""
        guest_rows = await rows.filter_in(db, guest, "id", guest_ids) if guest_ids else []
        if not guest_rows:
            return {}
        service, server_ids = self._service, [row["server_id"] for row in guest_rows]
        server_list = await service.servers.list(db, await self.context(db), server_ids)
        servers = {server.id: server for server in server_list}
        ports = await service.ports.ports(db, [row["port_id"] for row in guest_rows])
        addresses = {port.id: [address for _, address in port.addresses] for port in ports}
        return {
            row["id"]: _to_guest(
                row, servers.get(row["server_id"]), addresses.get(row["port_id"], [])
            )
            for row in guest_rows
        }

    async def set_desired(self, db: Connection, guest_id: str, desired: JsonObject) -> int:
        """Store the sealed desired state and return its generation, which changes only with it."""
        row, text, vault = await _get_row(db, guest_id), _encode(desired), self._service.vault
        if vault.decrypt(f"guest/{guest_id}", row["desired"]) == text:
            return row["generation"]
        sealed, generation = vault.encrypt(f"guest/{guest_id}", text), row["generation"] + 1
        await rows.update(
            db, guest, guest_id, {"desired": sealed, "generation": generation, "error": ""}
        )
        wake = partial(self._service.desired_changed.wake, row["port_id"])
        after_commit(db, f"guest {guest_id}", wake)
        return generation

    async def set_ingress(
        self, db: Connection, guest_id: str, rules: Sequence[contract.Ingress]
    ) -> None:
        """Replace the ingress rules of the guest's security group."""
        row = await _get_row(db, guest_id)
        await self._set_rules(db, row["group_id"], _ingress_rules(rules))

    async def delete(self, db: Connection, guest_id: str) -> None:
        """Revoke the token and start deleting the server, port and group. This is idempotent."""
        row = await rows.by_id(db, guest, guest_id)
        if row is not None and not row["is_deleting"]:
            await rows.update(db, guest, guest_id, {"is_deleting": True, "token_digest": ""})
            await self._delete_server(db, row)
            after_commit(db, "deleted guests", self._service.wake)

    async def finish_delete(self, db: Connection, guest_id: str) -> None:
        """Delete the port, groups and row of a deleted guest, if its server is gone."""
        row = await rows.by_id(db, guest, guest_id)
        if row is None or await self._delete_server(db, row):
            return
        await rows.delete(db, guest, guest.c.id == guest_id)
        paths = [f"ports/{row['port_id']}", f"security-groups/{row['group_id']}"]
        if await rows.first_by(db, guest, peer_group_id=row["peer_group_id"]) is None:
            paths.append(f"security-groups/{row['peer_group_id']}")
        for path in paths:
            with contextlib.suppress(NotFound):
                await self.request(db, "DELETE", f"{NETWORK}/{path}")

    def on_report(self, wake: Callable[[str], None]) -> None:
        """Call `wake(guest_id)` after this process has stored a report that differs from the last.

        This only shortens delays. Other API processes also store reports, so poll as well.
        """
        self._service.report_observers.append(wake)

    async def server_certificate(self, name: str, addresses: Sequence[str]) -> tuple[str, str]:
        """Return a new PEM key and TLS certificate, signed by the authority of `ca_certificate`."""
        return await certificates.issue(self._service, certificates.SERVERS, name, addresses)

    async def ca_certificate(self) -> str:
        """Return the PEM certificate with which clients verify `server_certificate`."""
        return (await certificates.get_authority(self._service, certificates.SERVERS))[
            "certificate"
        ]

    async def _delete_server(self, db: Connection, row: GuestRow) -> bool:
        """Start deleting a guest's server, and return False if it was already gone."""
        try:
            await self._service.servers.delete(db, await self.context(db), row["server_id"])
        except NotFound:
            return False
        return True

    async def _create_port(
        self, db: Connection, request: contract.GuestRequest, groups: list[str]
    ) -> str:
        """Create a port on an IPv4 subnet with DHCP, which provides the route to the gateway."""
        ports = self._service.ports
        subnet_ids = (await ports.network(db, request.network_id)).subnet_ids
        subnets = await ports.subnets(db, subnet_ids)
        try:
            address = ipaddress.IPv4Address(request.address) if request.address else None
        except ValueError:
            raise Refused("BadAddress", f"{request.address!r} is not an IPv4 address.") from None
        usable = [
            subnet.id
            for subnet in map(subnets.__getitem__, subnet_ids)
            if subnet.ip_version == 4
            and subnet.dhcp
            and request.subnet_id in {"", subnet.id}
            and (address is None or address in ipaddress.ip_network(subnet.cidr))
        ]
        if not usable:
            text = f"Network {request.network_id} has no matching IPv4 subnet with DHCP enabled."
            raise Refused("NoSubnet", text)
        fixed_ip = {"subnet_id": usable[0]} | ({"ip_address": request.address} if address else {})
        port = {
            "name": f"guest-{request.id}",
            "network_id": request.network_id,
            "fixed_ips": [fixed_ip],
            "port_security_enabled": True,
            "security_groups": groups,
        }
        reply = await self.request(db, "POST", f"{NETWORK}/ports", {"port": port})
        return str(reply["port"]["id"])

    async def _create_group(self, db: Connection, name: str) -> str:
        body = {"security_group": {"name": name}}
        reply = await self.request(db, "POST", f"{NETWORK}/security-groups", body)
        return str(reply["security_group"]["id"])

    async def _ensure_peer_group(self, db: Connection, project_id: str, engine: str) -> str:
        """Return the group whose members may connect only to the gateway and to each other."""
        if peer := await rows.first_by(db, guest, project_id=project_id, engine=engine):
            return peer["peer_group_id"]
        group_id = await self._create_group(db, f"guests-{engine}-{project_id}")
        rules: list[Rule] = [
            ("egress", "IPv4", "tcp", 443, 443, f"{contract.GATEWAY_ADDRESS}/32", None),
            ("egress", "IPv4", "tcp", None, None, None, group_id),
        ]
        await self._set_rules(db, group_id, rules)
        return group_id

    async def _set_rules(self, db: Connection, group_id: str, rules: Sequence[Rule]) -> None:
        """Delete and create rules so that a security group has exactly `rules`."""
        reply = await self.request(db, "GET", f"{NETWORK}/security-groups/{group_id}")
        current = {
            tuple(rule[name] for name in RULE_FIELDS): rule["id"]
            for rule in reply["security_group"]["security_group_rules"]
        }
        target = f"{NETWORK}/security-group-rules"
        for rule, rule_id in current.items():
            if rule not in rules:
                await self.request(db, "DELETE", f"{target}/{rule_id}")
        missing = [
            dict(zip(RULE_FIELDS, rule, strict=True), security_group_id=group_id)
            for rule in dict.fromkeys(rules)
            if rule not in current
        ]
        if missing:
            await self.request(db, "POST", target, {"security_group_rules": missing})


def _ingress_rules(ingress: Sequence[contract.Ingress]) -> list[Rule]:
    rules: list[Rule] = []
    for entry in ingress:
        try:
            cidr = ipaddress.ip_network(entry.cidr, strict=False)
        except ValueError:
            raise Refused("BadCidr", f"{entry.cidr!r} is not a valid CIDR.") from None
        ports = entry.port_min, entry.port_max
        rules.append(("ingress", f"IPv{cidr.version}", "tcp", *ports, str(cidr), None))
    return rules


def _encode(desired: JsonObject) -> str:
    return msgspec.json.encode(desired, order="deterministic").decode()


async def _get_row(db: Connection, guest_id: str) -> GuestRow:
    row = await rows.by_id(db, guest, guest_id)
    if row is None:
        raise NotFound("NoGuest", f"Managed guest {guest_id} could not be found.")
    return row


def _to_guest(row: GuestRow, server: Server | None, addresses: list[str]) -> contract.Guest:
    fields = {
        **row,
        "server_status": server.status if server else "DELETED",
        "task_state": server.task_state if server else None,
        "fault": server.fault if server else "",
        "flavor_id": server.flavor_id if server else "",
        "image_id": server.image_id if server else "",
        "addresses": addresses,
        "observed": msgspec.json.decode(row["observed"]),
    }
    return msgspec.convert(fields, contract.Guest)
