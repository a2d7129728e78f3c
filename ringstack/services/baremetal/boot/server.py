"""The routes to which the boot relay forwards the requests of machines.

The relay names the Networking port that has the request's source address. Every request except the
one for the script must also have the token of that port's node.
See docs/internals/bare-metal-boot.md.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import NamedTuple

import sqlalchemy as sa

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, forbidden
from core.api.route import PUBLIC, Route
from core.auth.policy import PolicyFile, Rule
from core.errors import Conflict, NotFound, Refused
from core.installation import Config, api_url
from core.service.definition import ApiDefinition
from core.sql import rows
from core.sql.database import Connection
from networkd.contract import BOOT_API_PREFIX, BOOT_NBD_PORT
from ringstack.services.baremetal import diskless, states, tables
from ringstack.services.baremetal import ramdisk_protocol as protocol
from ringstack.services.baremetal.boot import files, script
from ringstack.services.baremetal.conductor import ramdisk, records
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow

RELAY_RULE = "ringstack:baremetal-boot:relay"
POLICY = PolicyFile("baremetal-boot.yaml", (Rule(RELAY_RULE, "role:service"),))
IPXE_ISO = Path("/usr/lib/ipxe/ipxe.iso")


class Machine(NamedTuple):
    """The sender of a request. `export` is set only for an active diskless node."""

    node: NodeRow
    mac: str
    token: str | None
    export: diskless.RootExport | None


def ipxe_iso_url(config: Config) -> str:
    """Return the URL from which controllers load the virtual CD."""
    return f"{api_url(config)}{BOOT_API_PREFIX}/ipxe.iso"


def _text(text: str) -> ApiResponse:
    return ApiResponse(text.encode(), headers=(("Content-Type", "text/plain"),))


def _relay_address(call: ApiRequest) -> str:
    """Return the address at which the machine reached the relay."""
    try:
        return str(IPv4Address((call.request.header("x-boot-host") or "").removesuffix(":80")))
    except ValueError:
        raise bad_request("The Host header must be the boot server's IPv4 address.") from None


class BootServer:
    """The handlers for the relay's requests."""

    def __init__(self, service: Service) -> None:
        self._service, self._database = service, service.database
        self._images = files.ImageReader(service)

    def routes(self) -> list[Route]:
        """Return the routes."""
        handlers: dict[tuple[str, str], Callable[[ApiRequest], Awaitable[ApiResponse]]] = {
            ("GET", "boot.ipxe"): self.script,
            ("GET", "kernel"): partial(self.boot_file, "kernel"),
            ("GET", "initrd"): partial(self.boot_file, "initrd"),
            ("GET", "image"): self.image,
            ("GET", "configdrive"): self.config_drive,
            ("GET", "key"): self.key,
            ("GET", "nbd"): self.nbd_address,
            ("POST", "task"): self.task,
            ("POST", "heartbeat"): self.heartbeat,
            ("POST", "result"): self.result,
        }
        relayed = partial(Route, audit="none", body_bytes_max=protocol.REPORT_MAX_BYTES)
        return [Route("GET", "/ipxe.iso", PUBLIC, self.ipxe_iso)] + [
            relayed(method, f"/ports/{{port_id}}/{name}", RELAY_RULE, handler)
            for (method, name), handler in handlers.items()
        ]

    async def _identify(self, db: Connection, call: ApiRequest) -> Machine:
        """Return the machine at the request's port, or raise Fault 403."""
        call.allow()
        port_id, table = call.variables["port_id"], tables.port
        query = sa.select(table).where(
            (table.c.boot_vif_id == port_id) | (table.c.vif_id == port_id)
        )
        cards = await rows.fetch_all(db, query)
        port = await self._service.networks.machines.get(db, port_id)
        card = next((c for c in cards if port and c["address"] == port["mac_address"]), None)
        node = await rows.by_id(db, tables.node, card["node_id"]) if card else None
        if card is None or node is None:
            raise forbidden("No node is connected to this port.")
        token, export = ramdisk.boot_token(self._service, node), None
        if node["provision_state"] == states.ACTIVE:
            export = await diskless.root_export(db, self._service, node["id"])
            token = export and hmac.new(export.key.encode(), b"boot", hashlib.sha256).hexdigest()
        return Machine(node, card["address"], token, export)

    async def _authenticate(self, db: Connection, call: ApiRequest) -> Machine:
        """Return the machine at the request's port, or raise Fault 403 without its token."""
        machine = await self._identify(db, call)
        sent = call.request.headers.get(b"x-boot-token", b"")
        if not machine.token or not hmac.compare_digest(machine.token.encode(), sent):
            raise forbidden("The boot token is stale or belongs to another node.")
        return machine

    async def script(self, call: ApiRequest) -> ApiResponse:
        """Return the iPXE script. A token is not issued again once the agent has used it."""
        async with self._database.read() as db:
            node, mac, token, export = await self._identify(db, call)
            is_local = node["provision_state"] == states.ACTIVE and not (
                await diskless.is_diskless(db, node["id"])
            )
        origin = f"http://{_relay_address(call)}"
        if token and (export or not node["operation"].get("is_claimed")):
            try:
                async with self._database.read() as db:
                    for name in files.BOOT_IMAGES:
                        await files.boot_image(db, node, name)
                return _text(script.ramdisk(origin, token, mac))
            except Refused as error:
                await self._record_failure(call, error.message)
        return _text(script.LOCAL_DISK if is_local else script.wait(origin))

    async def _record_failure(self, call: ApiRequest, reason: str) -> None:
        """Fail a waiting node, or set the `last_error` of a diskless node."""
        async with self._database.write() as db:
            node, _, _, export = await self._identify(db, call)
            if node["provision_state"] in states.WAITS:
                await records.fail(self._service, db, node, reason)
            elif export and node["last_error"] != reason:
                await records.update_node(self._service, db, node, {"last_error": reason})

    async def boot_file(self, name: str, call: ApiRequest) -> ApiResponse:
        """Return a range of the ramdisk's kernel or initramfs."""
        async with self._database.read() as db:
            machine = await self._authenticate(db, call)
            image = await files.boot_image(db, machine.node, name)
        return await self._image_range(call, image["id"], image["size"] or 0)

    async def image(self, call: ApiRequest) -> ApiResponse:
        """Return a range of the raw image that the node is deploying."""
        async with self._database.read() as db:
            node = (await self._authenticate(db, call)).node
        if node["provision_state"] != states.DEPLOY_WAIT:
            raise forbidden("The node is not being deployed.")
        operation = node["operation"]
        return await self._image_range(call, operation["image_id"], operation["image_bytes"])

    async def _image_range(self, call: ApiRequest, image_id: str, size: int) -> ApiResponse:
        try:
            return await files.range_response(call, size, partial(self._images.read, image_id))
        except (NotFound, Conflict) as error:
            raise Fault(410, error.message) from None

    async def config_drive(self, call: ApiRequest) -> ApiResponse:
        """Return a range of the config drive, to a node that is being deployed or is diskless."""
        async with self._database.read() as db:
            node = (await self._authenticate(db, call)).node
        is_allowed = node["provision_state"] in {states.DEPLOY_WAIT, states.ACTIVE}
        if not is_allowed or not (drive := ramdisk.config_drive(self._service, node)):
            raise forbidden("The node has no config drive.")
        return await files.bytes_response(call, drive)

    async def key(self, call: ApiRequest) -> ApiResponse:
        """Return the pre-shared key of a diskless node's root volume."""
        async with self._database.read() as db:
            export = _required(await self._authenticate(db, call))
        return _text(f"{export.name}:{export.key}\n")

    async def nbd_address(self, call: ApiRequest) -> ApiResponse:
        """Return the block daemon's host and port. Machines cannot send this request."""
        async with self._database.read() as db:
            export = _required(await self._identify(db, call))
        return ApiResponse([export.host, export.port])

    async def task(self, call: ApiRequest) -> ApiResponse:
        """Accept the hardware report and return the node's task."""
        async with self._database.read() as db:
            node, _, _, export = await self._authenticate(db, call)
        if export:
            size = len(ramdisk.config_drive(self._service, node) or b"")
            address = _relay_address(call), BOOT_NBD_PORT
            return _text(protocol.diskless_task(*address, export.name, export.name, size))
        inventory = protocol.parse_inventory(call.raw)
        async with self._database.write() as db:
            node = (await self._authenticate(db, call)).node
            return _text(await ramdisk.poll(self._service, db, node, inventory))

    async def heartbeat(self, call: ApiRequest) -> ApiResponse:
        """Record that the task is still running."""
        async with self._database.read() as db:  # Only the ramdisk may take the write lock.
            if (await self._authenticate(db, call)).export:
                return _text("")
        async with self._database.write() as db:
            await ramdisk.heartbeat(self._service, db, (await self._authenticate(db, call)).node)
        return _text("")

    async def result(self, call: ApiRequest) -> ApiResponse:
        """Accept the task's outcome. A failed diskless boot sets the node's `last_error`."""
        async with self._database.read() as db:
            export = (await self._authenticate(db, call)).export
        result = protocol.parse_result(call.raw)
        if export is None:
            async with self._database.write() as db:
                node = (await self._authenticate(db, call)).node
                await ramdisk.report(self._service, db, node, result)
        elif result.error:
            await self._record_failure(call, f"The diskless boot failed: {result.error}")
        return _text("")

    async def ipxe_iso(self, call: ApiRequest) -> ApiResponse:
        """Return Debian's iPXE CD image, which holds no secret."""
        try:
            data = await self._service.env.offload(IPXE_ISO.read_bytes)
        except FileNotFoundError:
            raise Fault(404, "iPXE is not installed. Run `apt-get install ipxe`.") from None
        return await files.bytes_response(call, data)


def _required(machine: Machine) -> diskless.RootExport:
    if machine.export is None:
        raise forbidden("The node has no root volume.")
    return machine.export


API = ApiDefinition[Service](BOOT_API_PREFIX, POLICY, lambda service: BootServer(service).routes())
