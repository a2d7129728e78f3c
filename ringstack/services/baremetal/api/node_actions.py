"""The subresources of a node: states, management, VIFs, traits, history and inventory."""

# ruff: noqa: ARG002 - Hooks and handlers share their signatures.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import sqlalchemy as sa

from computed.placement.standard import CUSTOM, TRAITS
from core.api.app import decode_body
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.fields import Flag, Integer, ShortText, Uuid
from core.api.route import Route
from core.api.validation import between, check, closed, length, matches, validate
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import SortKey, fetch_page
from core.timestamps import format_with_offset
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.api import resource
from ringstack.services.baremetal.api.nodes import Nodes, traits_of
from ringstack.services.baremetal.api.protocol import links, minor, require_version
from ringstack.services.baremetal.conductor import operations
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow

TRAITS_MAX = 50
PROVISION_BYTES_MAX = 8 * 1024 * 1024  # The body contains the config drive.
# The minor version that introduced each provisioning verb and each of its options.
VERB_VERSIONS = {
    "manage": 4,
    "provide": 4,
    "inspect": 6,
    "abort": 13,
    "clean": 15,
    "adopt": 17,
    "deploy": 73,
    "undeploy": 73,
}
UNSUPPORTED_VERBS = {"rescue": 38, "unrescue": 38, "unhold": 85, "service": 87}
UNSUPPORTED_OPTIONS = {
    "rescue_password": 38,
    "deploy_steps": 69,
    "disable_ramdisk": 70,
    "service_steps": 87,
}
STATE_FIELDS = (
    *("console_enabled", "last_error", "power_state", "target_power_state", "provision_state"),
    *("target_provision_state", "provision_updated_at", "raid_config", "target_raid_config"),
    *("boot_mode", "secure_boot"),
)

NodeHandler = Callable[[Connection, ApiRequest, NodeRow], Awaitable[Any]]


def _check_trait(name: str) -> None:
    if name not in TRAITS and not CUSTOM.fullmatch(name):
        raise ValueError("is not a standard trait, and does not match CUSTOM_[A-Z0-9_]{1,248}")


Traits = Annotated[list[Annotated[str, check(_check_trait)]], length(0, TRAITS_MAX)]


@closed
class PowerBody(TypedDict):
    """A power action. The timeout is in seconds."""

    target: ShortText
    timeout: NotRequired[Annotated[Integer, between(1, 3600)] | None]


@closed
class ProvisionBody(TypedDict):
    """A provisioning verb and its options."""

    target: ShortText
    configdrive: NotRequired[str | dict[str, Any] | None]
    clean_steps: NotRequired[Annotated[list[resource.Object], length(0, 16)] | None]
    rescue_password: NotRequired[Any]
    deploy_steps: NotRequired[Any]
    disable_ramdisk: NotRequired[Flag | None]
    service_steps: NotRequired[Any]


@closed
class MaintenanceBody(TypedDict):
    """The reason for maintenance mode."""

    reason: NotRequired[resource.Reason | None]


@closed
class BootDeviceBody(TypedDict):
    """The device for the next boot, or for all further boots."""

    boot_device: ShortText
    persistent: NotRequired[Flag]


@closed
class VifBody(TypedDict):
    """A Networking port, and optionally the bare-metal port to attach it to."""

    id: ShortText
    port_uuid: NotRequired[Uuid]


@closed
class MediaBody(TypedDict):
    """An image that the controller downloads and presents as a drive."""

    device_type: ShortText
    image_url: Annotated[str, length(1, 2048), matches(r"https?://[!-~]+")]
    image_download_source: NotRequired[Literal["http"]]


class NodeActions(Component[Service]):
    """The handlers for the paths below `/v1/nodes/{node}`."""

    def routes(self) -> list[Route]:
        get, put, delete, boot = "GET", "PUT", "DELETE", "management/boot_device"
        read, write, route = self._reading, self._writing, _node_route
        provision = route(
            put, "states/provision", "set_provision_state", write(self.provision), 202
        )
        console = route(get, "states/console", "get_console", read(self.console))
        return [
            route(get, "states", "get_states", read(self.states)),
            route(put, "states/power", "set_power_state", write(self.power), 202),
            provision._replace(body_bytes_max=PROVISION_BYTES_MAX),
            console,
            console._replace(path="/v1/nodes/states/console/{node}"),  # Tempest uses this form.
            route(get, "validate", "validate", read(self.validate)),
            route(put, "maintenance", "set_maintenance", write(self.maintenance), 202),
            route(delete, "maintenance", "clear_maintenance", write(self.maintenance), 202),
            route(get, boot, "get_boot_device", self.boot_device),
            route(put, boot, "set_boot_device", self.set_boot_device, 204),
            route(get, f"{boot}/supported", "get_boot_device", self.boot_devices),
            route(put, "management/inject_nmi", "inject_nmi", self.inject_nmi, 204, 29),
            route(get, "vifs", "vif:list", read(self.vifs), 200, 28),
            route("POST", "vifs", "vif:attach", write(self.attach_vif), 204, 28),
            route(delete, "vifs", "vif:detach", write(self.detach_vif), 204, 28),
            route(delete, "vifs/{vif}", "vif:detach", write(self.detach_vif), 204, 28),
            route(get, "traits", "traits:list", read(self.traits)),
            route(put, "traits", "traits:set", write(self.change_traits), 204),
            route(put, "traits/{trait}", "traits:set", write(self.change_traits), 204),
            route(delete, "traits", "traits:delete", write(self.change_traits), 204, 37),
            route(delete, "traits/{trait}", "traits:delete", write(self.change_traits), 204, 37),
            route(get, "history", "history:get", read(self.history), 200, 78),
            route(get, "history/{event}", "history:get", read(self.event), 200, 78),
            route(get, "inventory", "inventory:get", read(self.inventory), 200, 81),
            route("POST", "vmedia", "vmedia:attach", self.attach_media, 204, 89),
            route(delete, "vmedia", "vmedia:detach", self.detach_media, 204, 89),
            route(delete, "vmedia/{device}", "vmedia:detach", self.detach_media, 204, 89),
        ]

    def _reading(self, handler: NodeHandler) -> Callable[[ApiRequest], Awaitable[Any]]:
        async def handle(call: ApiRequest) -> Any:
            async with self._database.read() as db:
                return await handler(db, call, await resource.authorized_node(db, call))

        return handle

    def _writing(self, handler: NodeHandler) -> Callable[[ApiRequest], Awaitable[Any]]:
        async def handle(call: ApiRequest) -> Any:
            call.body = _body(call)
            async with self._database.write() as db:
                return await handler(db, call, await resource.authorized_node(db, call))

        return handle

    async def _node(self, call: ApiRequest) -> NodeRow:
        """Return the node for a handler that calls the controller, outside any transaction."""
        async with self._database.read() as db:
            return await resource.authorized_node(db, call)

    async def states(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        call.query.reject_unknown()
        (view,) = await Nodes(self._service).views(db, call, [node])
        return {name: view[name] for name in STATE_FIELDS if name in view}

    async def power(self, db: Connection, call: ApiRequest, node: NodeRow) -> ApiResponse:
        body = validate(call.body, PowerBody)
        target, timeout_s = body["target"], body.get("timeout")
        if timeout_s or target in {states.SOFT_POWER_OFF, states.SOFT_REBOOT}:
            require_version(call, 27, "A soft power action or a timeout")
        await operations.set_power(self._service, db, call, node, target, timeout_s)
        return _accepted(call, node)

    async def provision(self, db: Connection, call: ApiRequest, node: NodeRow) -> ApiResponse:
        body = validate(call.body, ProvisionBody)
        verb, drive, steps = body["target"], body.get("configdrive"), body.get("clean_steps")
        require_version(call, (VERB_VERSIONS | UNSUPPORTED_VERBS).get(verb, 1), f"The verb {verb}")
        if verb in UNSUPPORTED_VERBS:
            raise resource.unsupported(f"The verb {verb}")
        for name, first in UNSUPPORTED_OPTIONS.items():
            if body.get(name):
                require_version(call, first, f"The option {name}")
                raise resource.unsupported(f"The option {name}")
        if verb == "abort" and node["provision_state"] == states.INSPECT_WAIT:
            require_version(call, 41, "Aborting an inspection")
        if drive and verb not in {"active", "deploy", "rebuild" if minor(call) >= 35 else ""}:
            raise bad_request("Adding a config drive is only supported when deploying a node.")
        if isinstance(drive, dict) and minor(call) < (59 if "vendor_data" in drive else 56):
            raise bad_request("A JSON config drive requires API version 1.56, vendor_data 1.59.")
        if bool(steps) != (verb == "clean"):
            raise bad_request('"clean_steps" is required for the verb clean, and only valid there.')
        await operations.provision(
            self._service, db, call, node, verb, config_drive=drive or None, clean_steps=steps
        )
        return _accepted(call, node)

    async def console(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        return {"console_enabled": False, "console_info": None}

    async def validate(self, db: Connection, call: ApiRequest, node: NodeRow) -> object:
        return await operations.validate(self._service, db, node)

    async def maintenance(self, db: Connection, call: ApiRequest, node: NodeRow) -> None:
        reason, enabled = (
            validate(call.body, MaintenanceBody).get("reason"),
            call.route.method == "PUT",
        )
        await operations.set_maintenance(self._service, db, node, enabled=enabled, reason=reason)

    async def boot_device(self, call: ApiRequest) -> object:
        return await operations.get_boot_device(self._service, await self._node(call))

    async def boot_devices(self, call: ApiRequest) -> JsonObject:
        return {"supported_boot_devices": operations.supported_boot_devices(await self._node(call))}

    async def set_boot_device(self, call: ApiRequest) -> None:
        node, body = await self._node(call), validate(_body(call), BootDeviceBody)
        device, persistent = body["boot_device"], body.get("persistent", False)
        await operations.set_boot_device(self._service, node, device, persistent=persistent)

    async def inject_nmi(self, call: ApiRequest) -> None:
        await operations.inject_nmi(self._service, await self._node(call))

    async def attach_media(self, call: ApiRequest) -> None:
        node, body = await self._node(call), validate(_body(call), MediaBody)
        await operations.attach_media(
            self._service, node, body["device_type"].lower(), body["image_url"]
        )

    async def detach_media(self, call: ApiRequest) -> None:
        node = await self._node(call)
        call.query.reject_unknown("device_types")
        devices = call.variables.get("device") or call.query.get("device_types") or ""
        for device in sorted(set(devices.lower().split(","))):
            await operations.detach_media(self._service, node, device or None)

    async def vifs(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        return {"vifs": [{"id": vif_id} for vif_id in await operations.vif_ids(db, node["id"])]}

    async def attach_vif(self, db: Connection, call: ApiRequest, node: NodeRow) -> None:
        body = validate(call.body, VifBody)
        if "port_uuid" in body and minor(call) < 67:
            raise bad_request("The field port_uuid requires API version 1.67.")
        await operations.attach_vif(
            self._service, db, call, node, body["id"], body.get("port_uuid")
        )

    async def detach_vif(self, db: Connection, call: ApiRequest, node: NodeRow) -> None:
        if "vif" not in call.variables:
            raise bad_request('Missing argument: "vif_id"')
        await operations.detach_vif(self._service, db, node, call.variables["vif"])

    async def traits(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        require_version(call, 37, "Listing traits")
        return {"traits": await traits_of(db, node["id"])}

    async def change_traits(self, db: Connection, call: ApiRequest, node: NodeRow) -> None:
        if minor(call) < 37:
            raise Fault(405, "The API version does not allow changing traits.")
        traits, name = set(await traits_of(db, node["id"])), call.variables.get("trait")
        if call.route.method == "DELETE":
            if name and name not in traits:
                raise Fault(404, f"Node {node['id']} doesn't have a trait '{name}'")
            traits = traits - {name} if name else set()
        elif call.body.keys() != (set() if name else {"traits"}):
            raise bad_request("Provide either a trait in the path or the field traits in the body.")
        else:
            requested = sorted({*traits, name}) if name else call.body["traits"]
            traits = set(validate(requested, Traits, "traits"))
        await rows.delete(db, tables.trait, tables.trait.c.node_id == node["id"])
        await rows.insert_all(
            db, tables.trait, [{"node_id": node["id"], "trait": trait} for trait in sorted(traits)]
        )
        await operations.update_node(self._service, db, node, {})

    async def history(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        call.query.reject_unknown("detail", "limit", "marker")
        table, detail = tables.history, resource.query_flag(call, "detail")
        request = resource.DIALECT.page(call.query, SortKey(table.c.sequence), SortKey(table.c.id))
        page = await fetch_page(db, sa.select(table).where(table.c.node_id == node["id"]), request)
        return {"history": [_event_view(call, row, detail=detail) for row in page.rows]}

    async def event(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        event_id = call.variables["event"]
        row = await rows.first_by(db, tables.history, node_id=node["id"], id=event_id)
        if row is None:
            raise Fault(404, f"Node history record {event_id} could not be found.")
        return _event_view(call, row, detail=True)

    async def inventory(self, db: Connection, call: ApiRequest, node: NodeRow) -> JsonObject:
        row = await rows.first_by(db, tables.inventory, node_id=node["id"])
        if row is None:
            raise Fault(404, f"Inventory not found for node {node['id']}.")
        return {"inventory": row["inventory"], "plugin_data": row["plugin_data"]}


def _node_route(
    method: str, path: str, rule: str, handler: Any, success: int = 200, first: int = 1
) -> Route:
    path, rule = f"/v1/nodes/{{node}}/{path}", f"baremetal:node:{rule}"
    return Route(method, path, rule, handler, success, since=(1, first))


def _body(call: ApiRequest) -> JsonObject:
    """Return the request's JSON object. Clients send no body, or `null`, for an empty one."""
    return {} if call.raw in {b"", b"null"} else decode_body(call.request, call.raw)


def _accepted(call: ApiRequest, node: NodeRow) -> ApiResponse:
    return ApiResponse(headers=(("Location", call.url("v1/nodes", node["id"], "states")),))


def _event_view(call: ApiRequest, row: tables.HistoryRow, *, detail: bool) -> JsonObject:
    view = {
        "uuid": row["id"],
        "created_at": format_with_offset(row["created_us"]),
        "severity": row["severity"],
        "event": row["event"],
        "links": links(call, "nodes", row["node_id"], "history", row["id"])[:1],
    }
    details = {"event_type": row["event_type"], "conductor": row["conductor"], "user": row["user"]}
    return view | details if detail else view
