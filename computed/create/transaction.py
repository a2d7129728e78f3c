"""New servers: rows, quotas, a host and a claim, in one transaction; the rest is work."""

from __future__ import annotations

from typing import NamedTuple

import sqlalchemy as sa

from computed import states
from computed.api.schemas import as_bool
from computed.contract import ABSENT, STOPPED
from computed.create import request as create_request
from computed.create.request import Nics
from computed.db import claims, flavors, hosts, quotas, servers
from computed.jobs import devices
from computed.jobs.server_job import fault_of
from computed.scheduler import select_host
from computed.service import Service
from computed.tables import flavor as flavor_tables
from computed.tables import host as host_tables
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from imaged.image_api import Image

BUILD_S = 900  # an image may have to be converted first
SERVER_COUNT_MAX = 1000
ZERO_DISK = (
    "os_compute_api:servers:create:zero_disk_flavor"  # no quota counts what the image makes of it
)


class CreateRequest(NamedTuple):
    """What a request asks for, looked up and checked."""

    given: Row
    flavor: Row
    image: Image | None
    origin: Row
    disks: list[Row]
    nics: Nics
    groups: list[str]
    zone: str
    host: str
    hints: Row
    least: int
    most: int


def counts_of(given: Row) -> tuple[int, int]:
    """The least and the most servers asked for. Raises Fault 400."""
    least = int(given.get("min_count") or 1)
    most = int(given.get("max_count") or least)
    if least > most:
        raise bad_request("min_count must be <= max_count")
    if most > SERVER_COUNT_MAX:
        raise bad_request(f"max_count must be <= {SERVER_COUNT_MAX}")
    return least, most


async def zone_of(db: Connection, call: ApiRequest, given: Row) -> tuple[str, str]:
    """Zone and host asked for (`zone:host` is an administrator's way). Raises Fault 400, 403."""
    zone, _, rest = str(given.get("availability_zone") or "").partition(":")
    host = rest.partition(":")[0] or rest.partition(":")[2]
    target = {"project_id": call.identity.project_id, "user_id": call.identity.user_id}
    if host:
        call.allow("os_compute_api:servers:create:forced_host", of=target)
    named = given.get("host") or given.get("hypervisor_hostname")
    if named:
        call.allow("os_compute_api:servers:create:requested_destination", of=target)
        if host:
            raise bad_request("A host is named twice.")
        host = str(named)
        if await hosts.get_by_name(db, host) is None:
            raise bad_request(f"Compute host {host[:80]} could not be found.")
    if zone and zone not in await hosts.zones(db):
        raise bad_request("The requested availability zone is not available")
    return zone, host


async def keypair_of(db: Connection, call: ApiRequest, name: str | None) -> Row | None:
    """The caller's key pair. Raises Fault 400."""
    if name is None:
        return None
    table = flavor_tables.keypair
    same = (table.c.user_id == call.identity.user_id, table.c.name == name)
    row = await rows.fetch_one(db, sa.select(table).where(*same))
    if row is None:
        raise bad_request("Invalid key_name provided.")
    return row


async def group_of(db: Connection, call: ApiRequest, hints: Row, more: int) -> Row | None:
    """The server group that a hint names, which so many more join. Raises Fault 400, 403."""
    group_id = hints.get("group")
    if not group_id:
        return None
    row = await rows.by_id(db, host_tables.server_group, group_id)
    if row is None or row["project_id"] != call.identity.project_id:
        raise bad_request(f"Instance group {group_id} could not be found.")
    table = servers.TABLE
    count = await rows.count(db, table, table.c.group_id == group_id, table.c.deleted_us == 0)
    limits = await quotas.limits_of(db, row["project_id"])
    if 0 <= limits["server_group_members"] < count + more:
        raise Fault(403, "Quota exceeded, too many servers in group")
    return row


async def resolve_request(
    service: Service, call: ApiRequest, given: Row, hints: Row
) -> CreateRequest:
    """All that a request names. Raises Fault 400, 403, 409."""
    async with service.database.read() as db:
        wanted = await _look_up(db, service, call, given, hints)
    if wanted.nics.allocate:
        network_id = await create_request.default_network(service, call)
        wanted = wanted._replace(nics=Nics([create_request.nic_row(service, network_id)]))
    return wanted


async def _look_up(
    db: Connection, service: Service, call: ApiRequest, given: Row, hints: Row
) -> CreateRequest:
    image = None
    least, most = counts_of(given)
    if given.get("imageRef"):
        image = await create_request.image_of(db, service, call, given["imageRef"])
    flavor = await create_request.flavor_of(db, call, given["flavorRef"])
    zone, host = await zone_of(db, call, given)
    groups = list(
        dict.fromkeys(one.get("name", "default") for one in given.get("security_groups") or ())
    )
    groups = groups or ["default"]
    origin = await create_request.boot_image_metadata(db, service, call, given, image)
    if origin.get("min_ram", 0) > flavor["ram_mb"]:
        raise bad_request("Flavor's memory is too small for requested image.")
    disks = await create_request.disks_of(
        db, service, call, given, image=image, origin=origin, flavor=flavor
    )
    if image is not None:
        create_request.check_size(image, flavor, local=disks[0]["hidden"])
    if disks[0]["hidden"] and not flavor["disk_gb"] and not call.may(ZERO_DISK):
        raise Fault(403, "Only volume-backed servers are allowed for flavors with zero disk.")
    project_id = call.identity.project_id
    nics = await create_request.nics_of(db, service, call, given, groups, project_id=project_id)
    if most > 1 and any(row["source"] == "volume" for row in disks):
        raise bad_request("Cannot attach one or more volumes to multiple instances")
    if most > 1 and any(row["port_id"] or row["asked"].get("address") for row in nics.rows):
        raise bad_request("Unable to launch multiple instances with a single configured port ID.")
    return CreateRequest(
        given, flavor, image, origin, disks, nics, groups, zone, host, hints, least, most
    )


async def create(
    db: Connection, service: Service, call: ApiRequest, wanted: CreateRequest
) -> list[Row]:
    """Write the servers. Raises Fault 400, 403 (quota), in which case nothing is written."""
    given, identity = wanted.given, call.identity
    flavor = await flavors.get(db, wanted.flavor["id"])
    keypair = await keypair_of(db, call, given.get("key_name"))
    group = await group_of(db, call, wanted.hints, wanted.most)
    await check_items(db, identity.project_id, given)
    count = wanted.most
    await quotas.check(
        db,
        identity.project_id,
        identity.user_id,
        {
            "instances": count,
            "cores": count * flavor["vcpus"],
            "ram": count * flavor["ram_mb"],
        },
    )
    reservation_id = "r-" + service.env.random_bytes(4).hex()
    number = await hosts.next_number(db, servers.TABLE)
    found = []
    for index in range(count):
        name = given["name"] if count == 1 else f"{given['name']}-{index + 1}"
        row = server_row(service, call, wanted, name=name, keypair=keypair)
        row |= {
            "number": number + index,
            "launch_index": index,
            "reservation_id": reservation_id,
            "group_id": group["id"] if group else None,
        }
        found.append(await _insert_server(db, service, call, row, wanted))
    return found


async def check_items(db: Connection, project_id: str, given: Row) -> None:
    """Raises Fault 403 for more metadata or files than a server may have."""
    files = given.get("personality") or []
    counts = {
        "metadata_items": len(given.get("metadata") or {}),
        "injected_files": len(files),
        "injected_file_path_bytes": max((len(one["path"]) for one in files), default=0),
        "injected_file_content_bytes": max(
            (len(one.get("contents", "")) * 3 // 4 for one in files), default=0
        ),
    }
    for name, count in counts.items():
        if count:
            await quotas.check_items(db, project_id, name, count)


def root_image_id(wanted: CreateRequest) -> str:
    """The image of a server's own disk; empty when it boots from a volume, whatever that was made of. Pure."""
    return wanted.image.id if wanted.image and wanted.disks[0]["hidden"] else ""


def server_row(
    service: Service, call: ApiRequest, wanted: CreateRequest, *, name: str, keypair: Row | None
) -> Row:
    """A server that is about to be built."""
    given, identity, now_us = wanted.given, call.identity, service.now_us()
    server_id = service.new_id()
    hints = dict(wanted.hints)
    return {
        "id": server_id,
        "project_id": identity.project_id,
        "user_id": identity.user_id,
        "name": name,
        "hostname": given.get("hostname") or create_request.hostname_of(name, server_id),
        "description": given.get("description", name if call.microversion < (2, 19) else None),
        "vm_state": states.BUILDING,
        "task_state": "scheduling",
        "power": STOPPED,
        "orders": [],
        "order_number": 0,
        "present": False,
        "seen_power": ABSENT,
        "seen_order": 0,
        "seen": {"disks": [], "interfaces": []},
        "seen_fault": "",
        "seen_vnc": 0,
        "image_id": root_image_id(wanted),
        "image": wanted.origin,
        "flavor": flavors.frozen(wanted.flavor),
        "flavor_id": wanted.flavor["id"],
        "old_flavor": None,
        "old_host": None,
        "key_name": keypair["name"] if keypair else None,
        "key_data": keypair["public_key"] if keypair else None,
        "user_data": given.get("user_data") or None,
        "config_drive": as_bool(given.get("config_drive", False)),
        "files": {one["path"]: one.get("contents", "") for one in given.get("personality") or ()},
        "availability_zone": wanted.zone,
        "pinned_zone": wanted.zone or None,
        "host": None,
        "metadata": given.get("metadata") or {},
        "tags": sorted(given.get("tags") or []),
        "security_groups": wanted.groups,
        "hints": hints,
        "rescue": None,
        "locked": False,
        "locked_reason": None,
        "locked_by": None,
        "access_ipv4": create_request.canonical(given.get("accessIPv4")),
        "access_ipv6": create_request.canonical(given.get("accessIPv6")),
        "disk_config": given.get("OS-DCF:diskConfig") or "MANUAL",
        "root_device": wanted.disks[0]["device"],
        "fault": None,
        "password": None,
        "progress": 0,
        "created_us": now_us,
        "updated_us": now_us,
        "launched_us": None,
        "terminated_us": None,
        "deleted_us": 0,
    }


async def _insert_server(
    db: Connection, service: Service, call: ApiRequest, row: Row, wanted: CreateRequest
) -> Row:
    """Write one server with its disks and interfaces; place it, or say why it cannot be."""
    await rows.insert(db, servers.TABLE, row)
    for table, asked in ((servers.DISKS, wanted.disks), (servers.NICS, wanted.nics.rows)):
        own = {"server_id": row["id"]}
        fresh = [{**create_request.plain(one), "id": service.new_id(), **own} for one in asked]
        await rows.insert_all(db, table, fresh)
    action_id = await servers.record_action_start(
        db, service, call, row["id"], "create", event="compute__do_build_and_run_instance"
    )
    ask = await select_host.build_request_spec(db, row, host=wanted.host)
    verdict = await select_host.select_and_claim(db, service, row, ask)
    why, changes = "", Row()
    if verdict.host is None:
        why = verdict.summary()
    else:
        changes = {"host": verdict.host.name, "availability_zone": verdict.host.zone}
        if wanted.most == 1:  # of many, each has a transaction of its own
            why = await _claim(db, service, {**row, **changes})
    if why:
        changes = {
            "vm_state": states.ERROR,
            "task_state": None,
            "fault": fault_of(service, why),
        }
        await servers.record_action_finish(db, service, action_id, host=None, error=why)
        await claims.release(db, service, row["id"])
        # nothing was made for it, and nothing of the caller's may stay bound to it
        await drop_parts(db, row["id"])
    else:
        await servers.add_job(
            db, service, call, "server.build", row["id"], deadline_s=BUILD_S, action_id=action_id
        )
    await servers.change(db, service, row["id"], **changes)
    return {**row, **changes}


async def _claim(db: Connection, service: Service, row: Row) -> str:
    """Volumes, attachments and ports of a new server; why it cannot have them, and then none are made.

    Raises Fault 409 for a port or volume that its user named and another has by now, 400 for such an address and for what is gone; a
    server that cannot get any address is there, in error, as in Nova.
    """
    try:
        async with db.begin_nested():
            await devices.claim(db, service, row)
    except Conflict as error:
        refuse = bad_request if error.code in {"IpAddressInUse", "PortNotUsableDNS"} else conflict
        raise refuse(error.message) from None
    except NotFound as error:
        raise bad_request(error.message) from None
    except Refused as error:
        return error.message
    return ""


async def drop_parts(db: Connection, server_id: str) -> None:
    """Forget disks and interfaces of which nothing was made."""
    for table in (servers.DISKS, servers.NICS):
        await rows.delete(db, table, table.c.server_id == server_id)
