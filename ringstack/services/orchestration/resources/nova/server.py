"""`OS::Nova::*` resource types for servers, key pairs and server groups."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence
from typing import Any, ClassVar
from urllib.parse import quote

import sqlalchemy as sa

from core.errors import Conflict, NotFound, Refused, Unavailable
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.db import software_deployments, stacks
from ringstack.services.orchestration.db.stacks import (
    CHECK,
    CREATE,
    FAILED,
    RESUME,
    SNAPSHOT,
    SUSPEND,
)
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import wait_conditions, zaqar_transport
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Disruption,
    Property,
    ResourceContext,
    not_implemented,
)
from ringstack.services.orchestration.resources.nova.key_pair import KeyPair
from ringstack.services.orchestration.resources.nova.server_disks import block_device_mappings
from ringstack.services.orchestration.resources.nova.server_group import ServerGroup
from ringstack.services.orchestration.resources.nova.server_interfaces import (
    attached_interfaces,
    delete_implicit_ports,
    network_request,
    plan_interfaces,
    sync_interfaces,
)
from ringstack.services.orchestration.resources.nova.server_properties import (
    CFNTOOLS,
    DISK,
    INTERFACE,
    LEGACY_DISK,
    POLICY_IGNORE,
    POLICY_REPLACE,
    RAW,
    REBUILD,
    REBUILD_PRESERVE_EPHEMERAL,
    RESIZE,
    SOFTWARE_CONFIG,
    TRANSPORTS,
    allocate_network_of,
    as_strings,
    base64_text,
    has_create_only_setting,
    is_port,
)
from ringstack.services.orchestration.resources.nova_api import (
    BASE,
    EXTENDED_MICROVERSION,
    TAGS_MICROVERSION,
    resolve_flavor,
)
from ringstack.services.orchestration.resources.rest_resource import RestResource
from ringstack.services.orchestration.resources.volume import IMAGES, is_multiattach, resolve_image
from ringstack.services.orchestration.template import user_data
from ringstack.services.orchestration.template.resolver import UNKNOWN

STATUS_AFTER_ACTION = {SUSPEND: "SUSPENDED", RESUME: "ACTIVE"}  # Server status after each action.


def _uses_zaqar(context: ResourceContext) -> bool:
    is_zaqar: bool = (
        context.properties["software_config_transport"] == zaqar_transport.ZAQAR_MESSAGE
    )
    return is_zaqar and context.properties["user_data_format"] == SOFTWARE_CONFIG


class Server(RestResource):
    """OS::Nova::Server."""

    path, singular = f"{BASE}/servers", "server"
    reapplied_properties = ("networks",)
    busy_statuses = frozenset({"BUILD", "REBUILD", "RESIZE", "REBOOT"})
    failed_statuses = frozenset({"ERROR"})
    properties: ClassVar = {
        "name": Property(change=IN_PLACE),
        "image": Property(change=IN_PLACE, refers="image"),
        "image_update_policy": Property(
            default=REBUILD,
            allowed=(REBUILD, POLICY_REPLACE, REBUILD_PRESERVE_EPHEMERAL),
            change=IN_PLACE,
        ),
        "flavor": Property(required=True, change=IN_PLACE, refers="flavor"),
        "flavor_update_policy": Property(
            default=RESIZE, allowed=(RESIZE, POLICY_REPLACE), change=IN_PLACE
        ),
        "key_name": Property(change=REPLACE),
        "networks": Property("list", change=IN_PLACE, parts=INTERFACE),
        "security_groups": Property("list", default=[], change=REPLACE, refers="security_group"),
        "user_data": Property(default="", change=IN_PLACE),
        "user_data_format": Property(
            default=CFNTOOLS, allowed=(CFNTOOLS, RAW, SOFTWARE_CONFIG), change=REPLACE
        ),
        "user_data_update_policy": Property(
            default=POLICY_REPLACE,
            allowed=(POLICY_REPLACE, POLICY_IGNORE, REBUILD),
            change=IN_PLACE,
        ),
        "software_config_transport": Property(
            default=TRANSPORTS[0],
            allowed=(*TRANSPORTS, zaqar_transport.ZAQAR_MESSAGE),
            change=IN_PLACE,
        ),
        "metadata": Property("map", change=IN_PLACE),
        "availability_zone": Property(change=REPLACE),
        "block_device_mapping": Property("list", parts=LEGACY_DISK, change=REPLACE),
        "block_device_mapping_v2": Property("list", parts=DISK, change=REPLACE),
        "scheduler_hints": Property("map", change=REPLACE),
        "config_drive": Property("boolean", change=REPLACE),
        "admin_pass": Property(change=IN_PLACE),
        "diskConfig": Property(allowed=("AUTO", "MANUAL"), change=REPLACE),
        "tags": Property("list", change=IN_PLACE),
        "personality": Property("map", description="file contents by path", change=REPLACE),
        **not_implemented("admin_user", "deployment_swift_data", "reservation_id"),
    }
    attributes: ClassVar = {
        "addresses": "addresses with their port IDs, by network name and network ID",
        "networks": "plain IP addresses, by network name and network ID",
        "first_address": "the first IP address of the server",
        "accessIPv4": "",
        "accessIPv6": "",
        "console_urls": "`novnc` and `serial` console URLs, created when an output is requested",
        "instance_name": "",
        "name": "",
        "tags": "",
    }

    def validate_properties(self, properties: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, rejecting combinations that would be ignored.

        A port has its own security groups, and `allocate_network` excludes all other network
        settings.
        """
        validated = super().validate_properties(properties, location)
        networks = validated["networks"] if isinstance(validated["networks"], list) else []
        known_networks = [entry for entry in networks if entry is not UNKNOWN]
        if (
            allocate_network_of(known_networks)
            and sum(bool(part) for entry in known_networks for part in entry.values()) > 1
        ):
            raise TemplateFault(
                "allocate_network cannot be combined with other network settings",
                f"{location}.networks",
            )
        has_groups = validated["security_groups"] and validated["security_groups"] is not UNKNOWN
        if has_groups and any(map(is_port, known_networks)):
            text = (
                "Cannot define the following properties at the same time: security_groups, "
                "networks/port"
            )
            raise TemplateFault(text, location, kind="ResourcePropertyConflict")
        return validated

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviour of each changed property.

        The image and flavor change in place unless their update policy is REPLACE.
        """
        changes = super().update_behaviours(before, after)
        if not before.get("image") and not after.get("image"):
            changes.pop("image", None)
        can_rebuild = before.get("image") and after.get("image")
        for name in changes.keys() & {"image", "flavor", "user_data"}:
            policy = after[f"{name}_update_policy"]
            if policy == POLICY_REPLACE:
                changes[name] = REPLACE
            elif policy in {REBUILD, REBUILD_PRESERVE_EPHEMERAL} and not can_rebuild:
                changes[name] = UNSUPPORTED
        if "networks" in changes and has_create_only_setting(before["networks"], after["networks"]):
            changes["networks"] = UNSUPPORTED
        return changes

    def rollback_properties(
        self, current: Mapping[str, Any], restored: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the properties to roll back to (`restored`), adjusted to avoid a replacement.

        If the image, flavor or user data update policy is REPLACE in `restored`, the policy from
        `current` is used instead. A change that the failed update made in place is then also rolled
        back in place.
        """
        policies = (f"{name}_update_policy" for name in ("image", "flavor", "user_data"))
        replacing = [policy for policy in policies if restored[policy] == POLICY_REPLACE]
        return {**restored, **{policy: current.get(policy, POLICY_REPLACE) for policy in replacing}}

    def ignored_properties(self, after: Mapping[str, Any]) -> Collection[str]:
        """Return `user_data` if its update policy is IGNORE."""
        return ("user_data",) if after["user_data_update_policy"] == POLICY_IGNORE else ()

    def disruption(self, after: Mapping[str, Any], changed: Collection[str]) -> Disruption | None:
        """Return "rebuild" for a new image or effective user data, or "resize" for a flavor."""
        if {"image", "user_data"}.intersection(changed) - {*self.ignored_properties(after)}:
            return "rebuild"
        return "resize" if "flavor" in changed else None

    def supports_snapshot(self, properties: Mapping[str, Any]) -> bool:
        """Return True if an image can capture the server.

        It cannot if the server boots from a volume or has a volume that is deleted with it.
        """
        lists = properties["block_device_mapping"], properties["block_device_mapping_v2"]
        return bool(properties["image"]) and not any(
            mapping.get("delete_on_termination") is True
            and not any(map(mapping.get, ("swap_size", "ephemeral_size", "ephemeral_format")))
            for mappings in lists
            if isinstance(mappings, list)
            for mapping in mappings
            if mapping is not UNKNOWN
        )

    async def create(self, context: ResourceContext) -> str:
        """Resolve all references to IDs and request the server."""
        properties = context.properties
        context.data["ports"] = []
        networks = properties["networks"] or ()
        body: dict[str, Any] = {
            "name": properties["name"] or context.generated_name(),
            "flavorRef": await resolve_flavor(context, properties["flavor"]),
            "networks": allocate_network_of(networks)
            or [await network_request(context, entry) for entry in networks],
            "metadata": as_strings(properties["metadata"]),
        }
        if properties["image"]:
            body["imageRef"] = await resolve_image(context, properties["image"])
        for name in ("key_name", "availability_zone", "config_drive"):
            # Templates often use an empty string as the default.
            if properties[name] not in {None, ""}:
                body[name] = properties[name]
        for name, api_name in (("admin_pass", "adminPass"), ("diskConfig", "OS-DCF:diskConfig")):
            if properties[name]:
                body[api_name] = properties[name]
        if properties["security_groups"]:
            body["security_groups"] = [
                {"name": group_name} for group_name in properties["security_groups"]
            ]
        if disks := await block_device_mappings(context):
            body["block_device_mapping_v2"] = disks
        if properties["user_data_format"] == SOFTWARE_CONFIG:
            context.data["secret"] = wait_conditions.new_secret(context)
        if text := await self._encoded_user_data(context):
            body["user_data"] = text
        if files := properties["personality"]:
            body["personality"] = [
                {"path": path, "contents": base64_text(contents)}
                for path, contents in as_strings(files).items()
            ]
        request: dict[str, Any] = {"server": body}
        if properties["scheduler_hints"]:
            request["os:scheduler_hints"] = properties["scheduler_hints"]
        server_id = await launch(context, request)
        if properties["tags"]:
            await self._set_tags(context, server_id, properties["tags"])
        await self._post_metadata(context)
        return server_id

    async def _post_metadata(self, context: ResourceContext) -> None:
        """Add a job that posts the metadata to the server's queue, if the server has one."""
        if _uses_zaqar(context):
            context.service.messaging.require_enabled()
            context.data["has_queue"] = True
            async with context.service.database.write() as db:
                job = stacks.POST_METADATA, context.row["id"]
                await stacks.add_job(db, context.service, context.stack, *job)

    async def _encoded_user_data(self, context: ResourceContext) -> str:
        """Return the user data in its configured format, encoded as base64."""
        properties = context.properties
        text = (
            await self._user_data(context, properties["user_data"])
            if properties["user_data"]
            else ""
        )
        if properties["user_data_format"] == CFNTOOLS:
            text = user_data.as_script(text, context.row["metadata"])
        elif properties["user_data_format"] == SOFTWARE_CONFIG:
            text = user_data.with_agent(text, wait_conditions.url(context))
        return base64_text(text)

    async def _set_tags(
        self, context: ResourceContext, server_id: str, tags: Sequence[str]
    ) -> None:
        await context.request(
            "PUT", f"{self.path}/{server_id}/tags", {"tags": tags}, version=TAGS_MICROVERSION
        )

    async def is_deleted(self, context: ResourceContext) -> bool:
        """If the server is gone, delete the ports that were created for it and return True."""
        if not await super().is_deleted(context):
            return False
        await delete_implicit_ports(context)
        if context.data.get("has_queue"):
            await zaqar_transport.close_transport(context)
        return True

    async def _user_data(self, context: ResourceContext, value: str) -> str:
        """Return the software config with ID `value`, or else `value` itself."""
        project_id = context.stack["project_id"]
        path = f"/orchestration/v1/{project_id}/software_configs/{quote(value, safe='')}"
        if len(value) != 36 or " " in value:
            return value
        try:
            return str((await context.get(path, "software_config"))["config"])
        except NotFound:
            return value

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        """Detach the ports that the template names, so that the replacement can use them.

        Return True when all are detached. A failed server cannot detach ports, so it is deleted
        instead. If its deletion policy forbids that, Refused is raised.
        """
        networks = context.properties["networks"] or ()
        template_ports = {entry.get("port") for entry in networks} - {None}
        if not template_ports:
            return True
        if (await self.show(context))["status"] in self.failed_statuses:
            policy = context.row["deletion_policy"]
            is_failed_create = (context.row["action"], context.row["status"]) == (CREATE, FAILED)
            if policy != "Delete" and not is_failed_create:
                text = (
                    "the failed server still holds its ports and its deletion policy is "
                    f"{policy}; repair or delete the server manually"
                )
                raise Refused("Refused", text)
            with contextlib.suppress(Conflict):
                await self.remove(context)
            return False
        path = f"{self.path}/{context.id}/os-interface"
        ports = [interface["port_id"] for interface in await attached_interfaces(context)]
        attached_ports = [port_id for port_id in ports if port_id in template_ports]
        if attached_ports:
            with contextlib.suppress(Conflict):  # The server is busy.
                await context.request("DELETE", f"{path}/{attached_ports[0]}")
        return not attached_ports

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Advance pending changes and return True once all of them are complete.

        A resize follows a rebuild, because a server performs one operation at a time.
        """
        server = await self.show(context)
        if server["status"] == "VERIFY_RESIZE":
            await self._act(context, {"confirmResize": None})
            return False
        flavor_id = context.data.get("flavor", server["flavor"]["id"])
        if (
            server["status"] not in {*self.busy_statuses, *self.failed_statuses}
            and server["flavor"]["id"] != flavor_id
        ):
            await self._act(context, {"resize": {"flavorRef": flavor_id}})
            return False
        if not (await super().check_create_complete(context) and await sync_interfaces(context)):
            return False
        # A password change calls the host, so it runs after everything else.
        if context.data.get("password"):
            body = {"changePassword": {"adminPass": context.properties["admin_pass"]}}
            await self._act(context, body)
        return True

    async def _act(self, context: ResourceContext, body: JsonObject, version: str = "") -> None:
        await context.request("POST", f"{self.path}/{context.id}/action", body, version=version)

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the name, metadata, tags, interfaces, image and flavor."""
        if "software_config_transport" in changed:
            await self._post_metadata(context)
        if changed.get("name"):
            await super().update(context, {"name": changed["name"]})
        # Metadata cannot change while another operation is running.
        if "metadata" in changed:
            body = {"metadata": as_strings(changed["metadata"])}
            await context.request("PUT", f"{self.path}/{context.id}/metadata", body)
        if "tags" in changed:
            await self._set_tags(context, context.id, changed["tags"] or [])
        if "networks" in changed:
            networks = changed["networks"] or ()
            await plan_interfaces(context, () if allocate_network_of(networks) else networks)
        context.data.pop("flavor", None)
        context.data["password"] = bool(changed.get("admin_pass"))
        properties, rebuild = context.properties, dict[str, Any]()
        if "user_data" in changed and properties["user_data_update_policy"] == REBUILD:
            rebuild["user_data"] = await self._encoded_user_data(context) or None
        if rebuild or "image" in changed:
            rebuild["imageRef"] = await resolve_image(context, properties["image"])
            if properties["image_update_policy"] == REBUILD_PRESERVE_EPHEMERAL:
                rebuild["preserve_ephemeral"] = True
            version = EXTENDED_MICROVERSION if "user_data" in rebuild else ""
            await self._act(context, {"rebuild": rebuild}, version)
        if "flavor" in changed:
            flavor_id = await resolve_flavor(context, changed["flavor"])
            if rebuild:
                context.data["flavor"] = flavor_id
            else:
                await self._act(context, {"resize": {"flavorRef": flavor_id}})

    async def guest_document(self, db: Connection, context: ResourceContext) -> dict[str, Any]:
        """Return the metadata and deployments for the guest agent.

        See `orchestration.resources.deployment`.
        """
        table = software_deployments.TABLE
        conditions = (
            table.c.server_id == context.id,
            table.c.project_id == context.stack["project_id"],
        )
        deployment_rows = await rows.fetch_all(
            db, sa.select(table).where(*conditions).order_by(table.c.created_us)
        )
        transport = (
            {"os-collect-config": {"zaqar": zaqar_transport.credentials(context)}}
            if _uses_zaqar(context) and "secret" in context.data
            else {}
        )
        return {
            **context.row["metadata"],
            **transport,
            "deployments": await software_deployments.agent_configs(db, deployment_rows),
        }

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Start a check, snapshot, suspend or resume, unless it is unnecessary.

        Raises:
            Unavailable: The server has a task in progress, possibly from a cancelled action.
        """
        if action == CHECK:
            await self.check_health(context)
            return
        server = await self.show(context)
        if task_state := server["OS-EXT-STS:task_state"]:
            raise Unavailable("Busy", f"the server is in task state {task_state}")
        if action == SNAPSHOT:
            await self._snapshot(context)
        elif server["status"] != STATUS_AFTER_ACTION[action]:
            await self._act(context, {action.lower(): None})

    async def _snapshot(self, context: ResourceContext) -> None:
        """Create an image of the server, unless it boots from a volume."""
        context.data.pop("snapshot", None)
        if context.properties["image"]:
            name = f"{context.generated_name()}-{context.stack['revision']}"
            await self._act(context, {"createImage": {"name": name}})
            context.data["snapshot"] = {
                "path": IMAGES,
                "id": await resolve_image(context, name),
                "property": "image",
                "instead_of": {"image": context.properties["image"]},
            }

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True if the server or its snapshot image has the expected status."""
        if action == SNAPSHOT:
            snapshot = context.data.get("snapshot")
            if snapshot is None:
                return True
            status = await context.get(f"{IMAGES}/{snapshot['id']}", "status")
            if status in {"killed", "deleted"}:
                raise Refused("Failed", f"its image is in status {status}")
            return bool(status == "active")
        server = await self.show(context)
        if server["status"] in self.failed_statuses:
            raise Refused("Failed", self.failure_reason(server))
        return action == CHECK or server["status"] == STATUS_AFTER_ACTION[action]

    def preview_attributes(
        self, attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        """Predict the attributes after an update. New networks change the addresses."""
        address_attributes = ("addresses", "first_address") if "networks" in changed else ()
        return super().preview_attributes(attributes, after, {*changed, *address_attributes})

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the attributes, with addresses in the formats that templates use."""
        server = await self.show(context)
        interfaces_by_mac = {
            interface["mac_addr"]: interface for interface in await attached_interfaces(context)
        }
        addresses, names = {}, dict[str, str]()
        for network, entries in server["addresses"].items():
            interfaces = [
                interfaces_by_mac.get(entry.get("OS-EXT-IPS-MAC:mac_addr"), {}) for entry in entries
            ]
            ports = [interface.get("port_id") for interface in interfaces]
            addresses[network] = [
                {**entry, "port": port} for entry, port in zip(entries, ports, strict=True)
            ]
            names |= {interface["net_id"]: network for interface in interfaces if interface}
        ips_by_network = {
            network: [entry["addr"] for entry in entries] for network, entries in addresses.items()
        }
        first = next((address for entries in ips_by_network.values() for address in entries), "")
        for by_network in (addresses, ips_by_network):
            by_network.update({network: by_network[name] for network, name in names.items()})
        return {
            "addresses": addresses,
            "networks": ips_by_network,
            "first_address": first,
            "accessIPv4": server.get("accessIPv4", ""),
            "accessIPv6": server.get("accessIPv6", ""),
            "instance_name": server.get("OS-EXT-SRV-ATTR:instance_name", ""),
            "name": server["name"],
            "tags": context.properties.get("tags") or [],
            "show": server,
        }


async def launch(context: ResourceContext, request: Mapping[str, Any]) -> str:
    """Create a server with a microversion that supports the request; return its ID."""
    body = dict(request["server"])
    networks, disks = body.pop("networks", []), body.get("block_device_mapping_v2", ())
    volumes = [disk["uuid"] for disk in disks if disk["source_type"] == "volume" and "uuid" in disk]
    needs_microversion = (
        any([await is_multiattach(context, volume_id) for volume_id in volumes])
        or isinstance(networks, str)
        or any("tag" in network for network in networks)
        or any(disk.keys() & {"volume_type", "tag"} for disk in disks)
    )
    if networks or needs_microversion:
        body["networks"] = networks or "auto"
    version = EXTENDED_MICROVERSION if needs_microversion else ""
    reply = await context.request("POST", Server.path, {**request, "server": body}, version=version)
    return str(reply["server"]["id"])


RESOURCE_TYPES = {
    "OS::Nova::Server": Server(),
    "OS::Nova::KeyPair": KeyPair(),
    "OS::Nova::ServerGroup": ServerGroup(),
}
