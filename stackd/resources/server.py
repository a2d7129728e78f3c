"""`OS::Nova::*`: servers, key pairs, groups of servers."""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, ClassVar, NamedTuple
from urllib.parse import quote

import sqlalchemy as sa

from computed.guest import keypairs
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.db import software_deployments
from stackd.db.stacks import CHECK, CREATE, FAILED, RESUME, SNAPSHOT, SUSPEND
from stackd.fault import TemplateFault
from stackd.resources import wait_conditions
from stackd.resources.base import (
    IN_PLACE,
    NEEDED_TEXT,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_built,
    texts,
)
from stackd.resources.network import BASE as NETWORKS
from stackd.resources.network import OF_PORT, Port, group
from stackd.resources.rest_resource import ApiKind
from stackd.resources.volume import IMAGES, image, is_shared
from stackd.template import user_data
from stackd.template.functions import UNKNOWN

BASE = "/compute/v2.1"
CFNTOOLS, RAW, AGENT = "HEAT_CFNTOOLS", "RAW", "SOFTWARE_CONFIG"
REBUILD, RESIZE, REPLACED, IGNORED = "REBUILD", "RESIZE", "REPLACE", "IGNORE"
TAGGED, TYPED, RULED = "compute 2.26", "compute 2.2", "compute 2.64"
NEWER = "compute 2.67"  # has tags of interfaces, shared volumes and types of them, new user data; and no files
KEEPING = "REBUILD_PRESERVE_EPHEMERAL"
CERTIFICATE = "x509"  # of a key pair, with which Windows encrypts its password
TRANSPORTS = ("POLL_SERVER_CFN", "POLL_SERVER_HEAT", "POLL_TEMP_URL")  # all are ours
ACTED = {SUSPEND: "SUSPENDED", RESUME: "ACTIVE"}  # a server's status after an action


INTERFACE = {
    **texts("fixed_ip", "floating_ip", "tag"),
    **{name: Property(refers=name) for name in ("port", "network", "subnet")},
    "uuid": Property(refers="network", alias_of="network"),
    "allocate_network": Property(allowed=("none", "auto")),
    "port_extra_properties": Property("map", parts=OF_PORT),
}
OLD_DISK = {
    "device_name": NEEDED_TEXT,
    **texts("volume_id", "snapshot_id"),
    "volume_size": Property("integer"),
    "delete_on_termination": Property("boolean"),
}
DISK = {
    **OLD_DISK,
    **texts("device_name", "device_type", "disk_bus"),
    **{name: Property(refers=name) for name in ("image", "volume_type")},
    "image_id": Property(refers="image", alias_of="image"),
    **dict.fromkeys(("boot_index", "swap_size", "ephemeral_size"), Property("integer")),
    "ephemeral_format": Property(allowed=("ext2", "ext3", "ext4", "xfs", "ntfs")),
}


class NetworkSpec(NamedTuple):
    """Where an interface is to be, by ids; what is empty does not matter."""

    port: str = ""
    network: str = ""
    subnet: str = ""
    address: str = ""

    def holds(self, interface: Row) -> bool:
        """Whether an interface is there. Pure."""
        if self.port:
            return bool(interface["port_id"] == self.port)
        addresses = interface["fixed_ips"]
        return (
            self.network in {"", interface["net_id"]}
            and (not self.subnet or any(one["subnet_id"] == self.subnet for one in addresses))
            and (not self.address or any(one["ip_address"] == self.address for one in addresses))
        )


async def place_of(task: ResourceContext, one: Mapping[str, Any]) -> NetworkSpec:
    """One of a server's `networks`, which may name things by their names. Raises NotFound, Refused."""
    if one.get("port"):
        return NetworkSpec(await task.find(f"{NETWORKS}/ports", "ports", one["port"]))
    name, subnet = one.get("network") or one.get("uuid"), one.get("subnet")
    if not name and not subnet:
        raise Refused("NoNetwork", "an interface needs a port, a network or a subnet")
    if subnet:
        subnet = await task.find(f"{NETWORKS}/subnets", "subnets", subnet)
    if name:
        network = await task.find(f"{NETWORKS}/networks", "networks", name)
    else:
        found = await task.ask("GET", f"{NETWORKS}/subnets/{subnet}")
        network = str(found["subnet"]["network_id"])
    return NetworkSpec("", network, subnet or "", str(one.get("fixed_ip") or ""))


class Server(ApiKind):
    """OS::Nova::Server."""

    path, singular = f"{BASE}/servers", "server"
    reapplied = ("networks",)
    busy, failed = frozenset({"BUILD", "REBUILD", "RESIZE", "REBOOT"}), frozenset({"ERROR"})
    properties: ClassVar = {
        "name": Property(change=IN_PLACE),
        "image": Property(change=IN_PLACE, refers="image"),
        "image_update_policy": Property(
            default=REBUILD, allowed=(REBUILD, REPLACED, KEEPING), change=IN_PLACE
        ),
        "flavor": Property(required=True, change=IN_PLACE, refers="flavor"),
        "flavor_update_policy": Property(
            default=RESIZE, allowed=(RESIZE, REPLACED), change=IN_PLACE
        ),
        "key_name": Property(change=REPLACE),
        "networks": Property("list", change=IN_PLACE, parts=INTERFACE),
        "security_groups": Property("list", default=[], change=REPLACE, refers="security_group"),
        "user_data": Property(default="", change=IN_PLACE),
        "user_data_format": Property(
            default=CFNTOOLS, allowed=(CFNTOOLS, RAW, AGENT), change=REPLACE
        ),
        "user_data_update_policy": Property(
            default=REPLACED, allowed=(REPLACED, IGNORED, REBUILD), change=IN_PLACE
        ),
        "software_config_transport": Property(
            default=TRANSPORTS[0], allowed=TRANSPORTS, change=IN_PLACE, unbuilt=("ZAQAR_MESSAGE",)
        ),
        "metadata": Property("map", change=IN_PLACE),
        "availability_zone": Property(change=REPLACE),
        "block_device_mapping": Property("list", parts=OLD_DISK, change=REPLACE),
        "block_device_mapping_v2": Property("list", parts=DISK, change=REPLACE),
        "scheduler_hints": Property("map", change=REPLACE),
        "config_drive": Property("boolean", change=REPLACE),
        "admin_pass": Property(change=IN_PLACE),
        "diskConfig": Property(allowed=("AUTO", "MANUAL"), change=REPLACE),
        "tags": Property("list", change=IN_PLACE),
        "personality": Property(
            "map", description="texts by the paths of their files", change=REPLACE
        ),
        **not_built("admin_user", "deployment_swift_data", "reservation_id"),
    }
    attributes: ClassVar = {
        "addresses": "by the network's name and by its id, with the ports' ids",
        "networks": "plain addresses in the same way",
        "first_address": "the first address that it has",
        "accessIPv4": "",
        "accessIPv6": "",
        "console_urls": "`novnc` and `serial`, made for who asks for an output",
        "instance_name": "",
        "name": "",
        "tags": "",
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """Nothing that would be left out: a port has its own groups, and networks are named or not."""
        found = super().checked(given, place)
        several = found["networks"] if isinstance(found["networks"], list) else []
        said = [one for one in several if one is not UNKNOWN]
        if _allocated(said) and sum(bool(part) for one in said for part in one.values()) > 1:
            raise TemplateFault("allocate_network says all of its networks", f"{place}.networks")
        has_groups = found["security_groups"] and found["security_groups"] is not UNKNOWN
        if has_groups and any(map(_is_port, said)):
            text = "Cannot define the following properties at the same time: security_groups, networks/port"
            raise TemplateFault(text, place, kind="ResourcePropertyConflict")
        return found

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """Another image or size is given to it in place, unless its template says otherwise."""
        found = super().change(before, after)
        if not before.get("image") and not after.get("image"):
            found.pop("image", None)
        can_rebuild = before.get("image") and after.get("image")
        for name in found.keys() & {"image", "flavor", "user_data"}:
            policy = after[f"{name}_update_policy"]
            if policy == REPLACED:
                found[name] = REPLACE
            elif policy in {REBUILD, KEEPING} and not can_rebuild:
                found[name] = UNSUPPORTED
        if "networks" in found and _is_fixed(before["networks"], after["networks"]):
            found["networks"] = UNSUPPORTED
        return found

    def rollback_properties(
        self, current: Mapping[str, Any], restored: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Undo an in-place change in place, even if the restored update policy is REPLACE."""
        policies = (f"{name}_update_policy" for name in ("image", "flavor", "user_data"))
        replacing = [policy for policy in policies if restored[policy] == REPLACED]
        return {**restored, **{policy: current.get(policy, REPLACED) for policy in replacing}}

    def ignored(self, after: Mapping[str, Any]) -> Collection[str]:
        """Return `user_data` if its update policy is IGNORE."""
        return ("user_data",) if after["user_data_update_policy"] == IGNORED else ()

    def can_be_copied(self, properties: Mapping[str, Any]) -> bool:
        """By an image, unless it boots from a volume or takes one along."""
        lists = properties["block_device_mapping"], properties["block_device_mapping_v2"]
        return bool(properties["image"]) and not any(
            one.get("delete_on_termination") is True
            and not any(map(one.get, ("swap_size", "ephemeral_size", "ephemeral_format")))
            for some in lists
            if isinstance(some, list)
            for one in some
            if one is not UNKNOWN
        )

    async def create(self, task: ResourceContext) -> str:
        """Ask for it, with everything by id."""
        given = task.properties
        task.data["ports"] = []
        several = given["networks"] or ()
        body: dict[str, Any] = {
            "name": given["name"] or task.own_name(),
            "flavorRef": await flavor(task, given["flavor"]),
            "networks": _allocated(several)
            or [await self._interface(task, one) for one in several],
            "metadata": _as_texts(given["metadata"]),
        }
        if given["image"]:
            body["imageRef"] = await image(task, given["image"])
        for name in ("key_name", "availability_zone", "config_drive"):
            if given[name] not in {None, ""}:  # which templates have as a default
                body[name] = given[name]
        for name, theirs in (("admin_pass", "adminPass"), ("diskConfig", "OS-DCF:diskConfig")):
            if given[name]:
                body[theirs] = given[name]
        if given["security_groups"]:
            body["security_groups"] = [{"name": one} for one in given["security_groups"]]
        if disks := await self._disks(task):
            body["block_device_mapping_v2"] = disks
        if given["user_data_format"] == AGENT:
            task.data["secret"] = wait_conditions.secret(task)
        if text := await self._for_guest(task):
            body["user_data"] = text
        if files := given["personality"]:
            body["personality"] = [
                {"path": path, "contents": _encoded(one)} for path, one in _as_texts(files).items()
            ]
        request: dict[str, Any] = {"server": body}
        if given["scheduler_hints"]:
            request["os:scheduler_hints"] = given["scheduler_hints"]
        made = await launch(task, request)
        if given["tags"]:
            await self._tag(task, made, given["tags"])
        return made

    async def _for_guest(self, task: ResourceContext) -> str:
        """Its user data in its format, in base64."""
        given = task.properties
        text = await self._user_data(task, given["user_data"]) if given["user_data"] else ""
        if given["user_data_format"] == CFNTOOLS:
            text = user_data.as_script(text, task.row["metadata"])
        elif given["user_data_format"] == AGENT:
            text = user_data.with_agent(text, wait_conditions.url(task))
        return _encoded(text)

    async def _tag(self, task: ResourceContext, name: str, tags: Sequence[str]) -> None:
        await task.ask("PUT", f"{self.path}/{name}/tags", {"tags": tags}, version=TAGGED)

    async def _interface(self, task: ResourceContext, one: Mapping[str, Any]) -> dict[str, Any]:
        """An interface for the Compute API. Where it is to be more than on a network it has a port that lives as long as the server."""
        place, tag = await place_of(task, one), {"tag": one["tag"]} if one.get("tag") else {}
        if place.port or place.subnet or one.get("floating_ip") or one.get("port_extra_properties"):
            return {"port": await self._port(task, place, one), **tag}
        return {"uuid": place.network, **tag} | (
            {"fixed_ip": place.address} if place.address else {}
        )

    async def _port(self, task: ResourceContext, place: NetworkSpec, one: Mapping[str, Any]) -> str:
        """The port of an interface, which has the outer address that is named beside it."""
        port = place.port or await self._own_port(task, place, one)
        if one.get("floating_ip"):
            path, body = f"{NETWORKS}/floatingips/{one['floating_ip']}", {"port_id": port}
            await task.ask("PUT", path, {"floatingip": body})
        return port

    async def _own_port(
        self, task: ResourceContext, place: NetworkSpec, one: Mapping[str, Any]
    ) -> str:
        """Make a port there, in the server's security groups."""
        address = {"subnet_id": place.subnet, "ip_address": place.address}
        port = await Port().body(task, one.get("port_extra_properties") or {})
        port |= {"network_id": place.network, "name": task.own_name()}
        if address := {name: one for name, one in address.items() if one}:
            port["fixed_ips"] = [address]
        if groups := task.properties["security_groups"]:
            port["security_groups"] = [await group(task, one) for one in groups]
        made = str((await task.ask("POST", f"{NETWORKS}/ports", {"port": port}))["port"]["id"])
        task.data["ports"] = [*task.data.get("ports", []), made]
        return made

    async def _interfaces(self, task: ResourceContext) -> list[Row]:
        """Those that it has."""
        path = f"{self.path}/{task.id}/os-interface"
        found: list[Row] = (await task.ask("GET", path))["interfaceAttachments"]
        return found

    async def _plan_interfaces(
        self, task: ResourceContext, wanted: Sequence[Mapping[str, Any]]
    ) -> None:
        """Which ports it is to have: whatever fits stays."""
        held, planned = await self._interfaces(task), []
        places = [await place_of(task, one) for one in wanted]
        for place in places:
            fitting = next((one for one in held if place.holds(one)), None)
            if fitting is not None:
                held.remove(fitting)
            planned.append(None if fitting is None else fitting["port_id"])
        task.data["interfaces"] = [
            await self._port(task, place._replace(port=port or place.port), one)
            for port, place, one in zip(planned, places, wanted, strict=True)
        ]

    async def _has_interfaces(self, task: ResourceContext) -> bool:
        """Whether it has the ports that it is to have; if not, one step is done towards that."""
        wanted = task.data.get("interfaces")
        if wanted is None:
            return True
        held = [one["port_id"] for one in await self._interfaces(task)]
        path = f"{self.path}/{task.id}/os-interface"
        with contextlib.suppress(Conflict):  # it is busy
            if leaving := [one for one in held if one not in wanted]:
                await task.ask("DELETE", f"{path}/{leaving[0]}")
                return False
            if missing := [one for one in wanted if one not in held]:
                body = {"interfaceAttachment": {"port_id": missing[0]}}
                await task.ask("POST", path, body)
                return False
            await self._drop_ports(task, wanted)
            return True
        return False

    async def _drop_ports(self, task: ResourceContext, wanted: Sequence[str] = ()) -> None:
        """Ports of its own go when it does not have them any more."""
        for one in task.data.get("ports", ()):
            if one not in wanted:
                with contextlib.suppress(NotFound):
                    await task.ask("DELETE", f"{NETWORKS}/ports/{one}")

    async def is_gone(self, task: ResourceContext) -> bool:
        """With its own ports."""
        if not await super().is_gone(task):
            return False
        await self._drop_ports(task)
        return True

    async def _disks(self, task: ResourceContext) -> list[dict[str, Any]]:
        """Block devices in the newer form, whichever the template has."""
        found: list[dict[str, Any]] = []
        for one in task.properties["block_device_mapping"] or ():
            source = "snapshot" if one.get("snapshot_id") else "volume"
            found.append(
                {
                    "device_name": one.get("device_name"),
                    "source_type": source,
                    "destination_type": "volume",
                    "uuid": one.get("snapshot_id") or one.get("volume_id"),
                    "boot_index": 0 if one.get("device_name") in {"vda", "/dev/vda"} else -1,
                    "volume_size": one.get("volume_size"),
                    "delete_on_termination": one.get("delete_on_termination", False),
                }
            )
        for one in task.properties["block_device_mapping_v2"] or ():
            sources = ("volume_id", "snapshot_id", "image", "image_id")
            source = next((name for name in sources if one.get(name)), "blank")
            uuid = one.get(source)
            if source.startswith("image"):
                uuid, source = await image(task, uuid), "image"
            disk = {"source_type": source.removesuffix("_id"), "uuid": uuid}
            disk |= {"destination_type": "volume", "delete_on_termination": False}
            disk["boot_index"] = -1 if source == "blank" else 0
            size, form = one.get("ephemeral_size"), one.get("ephemeral_format")
            if one.get("swap_size"):
                size, form = one["swap_size"], "swap"
            if source == "blank" and (size or form):  # of what its flavor has
                disk |= {"destination_type": "local", "delete_on_termination": True}
                disk |= {"volume_size": size, "guest_format": form}
            same = ("device_name", "device_type", "disk_bus", "boot_index", "volume_size")
            same_too = ("volume_type", "delete_on_termination")
            found.append(
                disk | {name: one[name] for name in (*same, *same_too) if one.get(name) is not None}
            )
        return [{name: one for name, one in disk.items() if one is not None} for disk in found]

    async def _user_data(self, task: ResourceContext, given: str) -> str:
        """The text itself, or that of the software configuration whose id it is."""
        path = (
            f"/orchestration/v1/{task.stack['project_id']}/software_configs/{quote(given, safe='')}"
        )
        if len(given) != 36 or " " in given:
            return given
        try:
            return str((await task.ask("GET", path))["software_config"]["config"])
        except NotFound:
            return given

    async def gives_room(self, task: ResourceContext) -> bool:
        """Ports of its template are in one server at a time; one that has failed lets go of nothing until it is removed."""
        named = {one.get("port") for one in task.properties["networks"] or ()} - {None}
        if not named:
            return True
        if (await self.seen(task))["status"] in self.failed:
            policy = task.row["deletion_policy"]
            if policy != "Delete" and (task.row["action"], task.row["status"]) != (CREATE, FAILED):
                text = f"its server has failed and holds its ports; the deletion policy is {policy}, so mend or delete it yourself"
                raise Refused("Refused", text)
            with contextlib.suppress(Conflict):
                await self.remove(task)
            return False
        path = f"{self.path}/{task.id}/os-interface"
        ports = [one["port_id"] for one in (await task.ask("GET", path))["interfaceAttachments"]]
        held = [one for one in ports if one in named]
        if held:
            with contextlib.suppress(Conflict):  # it is busy
                await task.ask("DELETE", f"{path}/{held[0]}")
        return not held

    async def is_ready(self, task: ResourceContext) -> bool:
        """With its new size, if it was given one: after its new image, because a server does one thing at a time."""
        seen = await self.seen(task)
        if seen["status"] == "VERIFY_RESIZE":
            await task.ask("POST", f"{self.path}/{task.id}/action", {"confirmResize": None})
            return False
        wanted = task.data.get("flavor", seen["flavor"]["id"])
        if seen["status"] not in {*self.busy, *self.failed} and seen["flavor"]["id"] != wanted:
            await self._resize(task, wanted)
            return False
        if not (await super().is_ready(task) and await self._has_interfaces(task)):
            return False
        if task.data.get("password"):  # a host is asked, so not before everything else is done
            body = {"changePassword": {"adminPass": task.properties["admin_pass"]}}
            await task.ask("POST", f"{self.path}/{task.id}/action", body)
        return True

    async def _resize(self, task: ResourceContext, size: str) -> None:
        body = {"resize": {"flavorRef": size}}
        await task.ask("POST", f"{self.path}/{task.id}/action", body)

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Its name, metadata, interfaces, image and size."""
        if changed.get("name"):
            await super().update(task, {"name": changed["name"]})
        if "metadata" in changed:  # not while anything else is done with it
            body = {"metadata": _as_texts(changed["metadata"])}
            await task.ask("PUT", f"{self.path}/{task.id}/metadata", body)
        if "tags" in changed:
            await self._tag(task, task.id, changed["tags"] or [])
        if "networks" in changed:
            several = changed["networks"] or ()
            await self._plan_interfaces(task, () if _allocated(several) else several)
        task.data.pop("flavor", None)
        task.data["password"] = bool(changed.get("admin_pass"))
        given, anew = task.properties, dict[str, Any]()
        if "user_data" in changed and given["user_data_update_policy"] == REBUILD:
            anew["user_data"] = await self._for_guest(task) or None
        if anew or "image" in changed:
            anew["imageRef"] = await image(task, given["image"])
            if given["image_update_policy"] == KEEPING:
                anew["preserve_ephemeral"] = True
            path, version = f"{self.path}/{task.id}/action", NEWER if "user_data" in anew else ""
            await task.ask("POST", path, {"rebuild": anew}, version=version)
        if "flavor" in changed:
            size = await flavor(task, changed["flavor"])
            if anew:
                task.data["flavor"] = size
            else:
                await self._resize(task, size)

    async def read(self, db: Connection, task: ResourceContext) -> dict[str, Any]:
        """What its agent is to do: see `stackd.resources.deployment`."""
        table = software_deployments.TABLE
        mine = (table.c.server_id == task.id, table.c.project_id == task.stack["project_id"])
        held = await rows.fetch_all(db, sa.select(table).where(*mine).order_by(table.c.created_us))
        return {**task.row["metadata"], "deployments": await software_deployments.told_of(db, held)}

    async def act(self, task: ResourceContext, action: str) -> None:
        """It is suspended and resumed if it is not already. Raises Unavailable while it is at something, perhaps of an action that was cancelled."""
        if action == CHECK:
            await self.check(task)
            return
        seen = await self.seen(task)
        if doing := seen["OS-EXT-STS:task_state"]:
            raise Unavailable("Busy", f"it is in task state {doing}")
        if action == SNAPSHOT:
            await self._snapshot(task)
        elif seen["status"] != ACTED[action]:
            await task.ask("POST", f"{self.path}/{task.id}/action", {action.lower(): None})

    async def _snapshot(self, task: ResourceContext) -> None:
        """Make an image of it; what it boots from is in its volumes otherwise."""
        task.data.pop("snapshot", None)
        if task.properties["image"]:
            name = f"{task.own_name()}-{task.stack['revision']}"
            await task.ask("POST", f"{self.path}/{task.id}/action", {"createImage": {"name": name}})
            held = {"path": IMAGES, "id": await image(task, name), "property": "image"}
            task.data["snapshot"] = {**held, "instead_of": {"image": task.properties["image"]}}

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """Its status says so, or that of its image."""
        if action == SNAPSHOT:
            held = task.data.get("snapshot")
            if held is None:
                return True
            status = (await task.ask("GET", f"{IMAGES}/{held['id']}"))["status"]
            if status in {"killed", "deleted"}:
                raise Refused("Failed", f"its image is in status {status}")
            return bool(status == "active")
        seen = await self.seen(task)
        if seen["status"] in self.failed:
            raise Refused("Failed", self.why(seen))
        return action == CHECK or seen["status"] == ACTED[action]

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """Other networks give other addresses."""
        more = ("addresses", "first_address") if "networks" in changed else ()
        return super().foretold(told, after, {*changed, *more})

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """With its addresses in the forms that templates use."""
        seen = await self.seen(task)
        held = {one["mac_addr"]: one for one in await self._interfaces(task)}
        addresses, names = {}, dict[str, str]()
        for network, some in seen["addresses"].items():
            interfaces = [held.get(one.get("OS-EXT-IPS-MAC:mac_addr"), {}) for one in some]
            ports = [one.get("port_id") for one in interfaces]
            addresses[network] = [
                {**one, "port": port} for one, port in zip(some, ports, strict=True)
            ]
            names |= {one["net_id"]: network for one in interfaces if one}
        plain = {network: [one["addr"] for one in some] for network, some in addresses.items()}
        first = next((one for some in plain.values() for one in some), "")
        for every in (addresses, plain):
            every.update({network: every[name] for network, name in names.items()})
        return {
            "addresses": addresses,
            "networks": plain,
            "first_address": first,
            "accessIPv4": seen.get("accessIPv4", ""),
            "accessIPv6": seen.get("accessIPv6", ""),
            "instance_name": seen.get("OS-EXT-SRV-ATTR:instance_name", ""),
            "name": seen["name"],
            "tags": task.properties.get("tags") or [],
            "show": seen,
        }


async def launch(task: ResourceContext, request: Mapping[str, Any]) -> str:
    """Ask for a server, in a version that has all that is said of it; its id."""
    body = dict(request["server"])
    networks, disks = body.pop("networks", []), body.get("block_device_mapping_v2", ())
    volumes = [one["uuid"] for one in disks if one["source_type"] == "volume" and "uuid" in one]
    is_newer = (
        any([await is_shared(task, one) for one in volumes])
        or isinstance(networks, str)
        or any("tag" in one for one in networks)
        or any("volume_type" in one for one in disks)
    )
    if networks or is_newer:
        body["networks"] = networks or "auto"
    asked, version = {**request, "server": body}, NEWER if is_newer else ""
    return str((await task.ask("POST", Server.path, asked, version=version))["server"]["id"])


def makes_volumes(properties: Mapping[str, Any]) -> bool:
    """Whether a server has volumes that are made for it, and are no resources of their own. Pure."""
    lists = properties.get("block_device_mapping"), properties.get("block_device_mapping_v2")
    others = ("volume_id", "swap_size", "ephemeral_size", "ephemeral_format")
    return any(not any(map(one.get, others)) for some in lists for one in some or ())


def _is_port(one: Mapping[str, Any]) -> bool:
    """Whether an interface is sure to be a port: one that is known later may be none, if it says where to be otherwise."""
    may_be_none = one.get("port") is UNKNOWN and any(map(one.get, ("network", "uuid", "subnet")))
    return bool(one.get("port")) and not may_be_none


def _allocated(several: Sequence[Mapping[str, Any]]) -> Any:
    """The word that stands for all of a server's networks, if any does."""
    return next((one["allocate_network"] for one in several if one.get("allocate_network")), "")


def _is_fixed(*networks: Any) -> bool:
    """Whether interfaces are of those that a server is only given when it is made."""
    every = [
        one for some in networks if isinstance(some, list) for one in some if isinstance(one, dict)
    ]
    return any(one.get("allocate_network") == "auto" or one.get("tag") for one in every)


def _as_texts(given: Mapping[str, Any] | None) -> dict[str, str]:
    """A map in which what is no text is JSON."""
    return {
        str(name): one if isinstance(one, str) else json.dumps(one)
        for name, one in (given or {}).items()
    }


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


async def flavor(task: ResourceContext, name: Any) -> str:
    """The id of a flavor by id or name."""
    return await task.find(f"{BASE}/flavors", "flavors", name)


class KeyPair(ApiKind):
    """OS::Nova::KeyPair."""

    path, singular = f"{BASE}/os-keypairs", "keypair"
    properties: ClassVar = {
        "name": Property(required=True, change=REPLACE),
        "public_key": Property(change=REPLACE),
        "save_private_key": Property("boolean", default=False, change=REPLACE),
        "type": Property(allowed=("ssh", CERTIFICATE), change=REPLACE),
        **not_built("user"),
    }
    attributes: ClassVar = {"public_key": "", "private_key": "if it was made and is kept"}

    async def prepare(self, task: ResourceContext) -> None:
        """A new pair, if it was given no key."""
        if not task.properties["public_key"]:
            make, now_s = keypairs.generate, task.service.now_us() // 1_000_000
            if task.properties["type"] == CERTIFICATE:
                now = datetime.fromtimestamp(now_s, UTC)
                make = partial(keypairs.generate_certificate, task.stack["user_id"], now)
            pair = await task.service.env.offload(make)
            task.data |= {"public_key": pair.public, "private_key": pair.private}

    async def create(self, task: ResourceContext) -> str:
        """Its name is its id."""
        given = task.properties
        public = task.data.pop("public_key", given["public_key"])
        if not given["save_private_key"]:
            task.data.pop("private_key", None)
        body = {"name": given["name"], "public_key": public, "type": given["type"] or "ssh"}
        reply = await task.ask("POST", self.path, {self.singular: body}, version=TYPED)
        made = reply[self.singular]
        task.data["user_id"] = task.stack["user_id"]
        return str(made["name"])

    async def adopt(self, task: ResourceContext) -> str:
        """It is who takes it up that has it, whatever is said of it."""
        task.data["user_id"] = task.stack["user_id"]
        return await super().adopt(task)

    async def remove(self, task: ResourceContext) -> None:
        """Only that of who made it: another keeper of the stack may have one of the same name."""
        if task.data.get("user_id", task.stack["user_id"]) != task.stack["user_id"]:
            raise NotFound("NotFound", "it is another user's")
        await super().remove(task)

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Both halves, as far as they are known."""
        seen = await self.seen(task)
        return {"public_key": seen["public_key"], "private_key": task.data.get("private_key", "")}


class ServerGroup(ApiKind):
    """OS::Nova::ServerGroup."""

    path, singular = f"{BASE}/os-server-groups", "server_group"
    properties: ClassVar = {
        "name": Property(change=REPLACE),
        "policies": Property(
            "list",
            default=["anti-affinity"],
            allowed=("anti-affinity", "affinity", "soft-anti-affinity", "soft-affinity"),
            change=REPLACE,
        ),
        "rules": Property(
            "map", parts={"max_server_per_host": Property("integer", least=1)}, change=REPLACE
        ),
    }

    async def create(self, task: ResourceContext) -> str:
        """It has one policy, which may have rules."""
        given = task.properties
        if len(given["policies"]) != 1:
            raise Refused("Refused", "a group has one policy")
        body = {"name": given["name"] or task.own_name(), "policy": given["policies"][0]}
        body |= {"rules": given["rules"]} if given["rules"] else {}
        made = await task.ask("POST", self.path, {self.singular: body}, version=RULED)
        return str(made[self.singular]["id"])


KINDS = {
    "OS::Nova::Server": Server(),
    "OS::Nova::KeyPair": KeyPair(),
    "OS::Nova::ServerGroup": ServerGroup(),
}
