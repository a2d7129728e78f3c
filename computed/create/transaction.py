"""The transaction that creates servers.

It checks quotas, inserts the rows, selects a host and claims its resources. A background job does
the rest.
"""

from __future__ import annotations

from typing import NamedTuple

import sqlalchemy as sa

from computed import states
from computed.contract import ABSENT, STOPPED
from computed.create import nic_request
from computed.create import request as create_request
from computed.create.nic_request import Nics
from computed.db import claims, flavors, hosts, servers
from computed.db.quotas import QUOTA
from computed.jobs import devices
from computed.jobs.server_job import fault_of
from computed.scheduler import select_host
from computed.server_schemas import CreateFields, GuestFields
from computed.service import Service
from computed.tables import flavor as flavor_tables
from computed.tables import host as host_tables
from computed.tables.flavor import FlavorRow, KeypairRow
from computed.tables.host import ServerGroupRow
from computed.tables.server import DiskRow, ServerRow
from computed.tables.server_json import EmbeddedImage, SchedulerHints
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged.image_api import Image

BUILD_DEADLINE_S = 900  # Allows time to convert the image first.
SERVER_COUNT_MAX = 1000
ZERO_DISK_RULE = (
    # Restricted because no quota covers a disk sized by its image.
    "os_compute_api:servers:create:zero_disk_flavor"
)


class CreateRequest(NamedTuple):
    """A validated server-create request with its references resolved."""

    fields: CreateFields
    flavor: FlavorRow
    image: Image | None
    boot_image: EmbeddedImage
    disks: list[DiskRow]
    nics: Nics
    groups: list[str]
    zone: str
    host: str
    hints: SchedulerHints
    min_count: int
    max_count: int


def parse_counts(fields: CreateFields) -> tuple[int, int]:
    """Return the requested `min_count` and `max_count`, or raise Fault 400."""
    min_count = fields.get("min_count", 1)
    max_count = fields.get("max_count", min_count)
    if min_count > max_count:
        raise bad_request("min_count must be <= max_count")
    if max_count > SERVER_COUNT_MAX:
        raise bad_request(f"max_count must be <= {SERVER_COUNT_MAX}")
    return min_count, max_count


async def resolve_zone_and_host(
    db: Connection, call: ApiRequest, fields: CreateFields
) -> tuple[str, str]:
    """Return the requested availability zone and host.

    Administrators may force a host with the syntax `zone:host`.

    Raises:
        Fault: 400 for an unknown zone or host, or 403 if the caller may not choose a host.
    """
    zone, _, rest = fields.get("availability_zone", "").partition(":")
    host = rest.partition(":")[0] or rest.partition(":")[2]
    target = {"project_id": call.identity.project_id, "user_id": call.identity.user_id}
    if host:
        call.allow("os_compute_api:servers:create:forced_host", of=target)
    requested_host = fields.get("host") or fields.get("hypervisor_hostname")
    if requested_host:
        call.allow("os_compute_api:servers:create:requested_destination", of=target)
        if host:
            raise bad_request("The host is specified more than once.")
        host = requested_host
        if await hosts.get_by_name(db, host) is None:
            raise bad_request(f"Compute host {host[:80]} could not be found.")
    if zone and zone not in await hosts.zones(db):
        raise bad_request("The requested availability zone is not available")
    return zone, host


async def get_keypair(db: Connection, call: ApiRequest, name: str | None) -> KeypairRow | None:
    """Return the caller's key pair, or None if `name` is None.

    Raises:
        Fault: 400 if there is no such key pair.
    """
    if name is None:
        return None
    table = flavor_tables.keypair
    conditions = (table.c.user_id == call.identity.user_id, table.c.name == name)
    row = await rows.fetch_one(db, sa.select(table).where(*conditions))
    if row is None:
        raise bad_request("Invalid key_name provided.")
    return row


async def get_server_group(
    db: Connection, call: ApiRequest, hints: SchedulerHints, new_members: int
) -> ServerGroupRow | None:
    """Return the server group in the `group` hint, or None if there is no such hint.

    Raises:
        Fault: 400 if the group is unknown, or 403 if `new_members` new members exceed its quota.
    """
    group_id = hints.get("group")
    if not group_id:
        return None
    row = await rows.by_id(db, host_tables.server_group, group_id)
    if row is None or row["project_id"] != call.identity.project_id:
        raise bad_request(f"Instance group {group_id} could not be found.")
    table = servers.TABLE
    count = await rows.count(db, table, table.c.group_id == group_id, table.c.deleted_us == 0)
    await QUOTA.check_amount(db, row["project_id"], "server_group_members", new_members, count)
    return row


async def resolve_request(
    service: Service, call: ApiRequest, fields: CreateFields, hints: SchedulerHints
) -> CreateRequest:
    """Resolve and validate every resource that a create request references.

    Raises:
        Fault: 400, 403 or 409 if the request is invalid, forbidden or in conflict.
    """
    async with service.database.read() as db:
        resolved = await _resolve_references(db, service, call, fields, hints)
    if resolved.nics.allocate:
        network_id = await nic_request.default_network(service, call)
        resolved = resolved._replace(nics=Nics([nic_request.nic_row(service, network_id)]))
    return resolved


async def _resolve_references(
    db: Connection, service: Service, call: ApiRequest, fields: CreateFields, hints: SchedulerHints
) -> CreateRequest:
    image = None
    min_count, max_count = parse_counts(fields)
    if fields.get("imageRef"):
        image = await create_request.get_image(db, service, call, fields["imageRef"])
    flavor = await create_request.get_flavor(db, call, fields["flavorRef"])
    zone, host = await resolve_zone_and_host(db, call, fields)
    groups = list(
        dict.fromkeys(group.get("name", "default") for group in fields.get("security_groups") or ())
    )
    groups = groups or ["default"]
    boot_image = await create_request.boot_image_metadata(db, service, call, fields, image)
    if boot_image.get("min_ram", 0) > flavor["ram_mb"]:
        raise bad_request("Flavor's memory is too small for requested image.")
    disks = await create_request.build_disk_rows(
        db, service, call, fields, image=image, boot_image=boot_image, flavor=flavor
    )
    if image is not None:
        create_request.check_size(image, flavor, local=disks[0]["hidden"])
    if disks[0]["hidden"] and not flavor["disk_gb"] and not call.is_allowed(ZERO_DISK_RULE):
        raise Fault(403, "Only volume-backed servers are allowed for flavors with zero disk.")
    project_id = call.identity.project_id
    nics = await nic_request.resolve_nics(
        db, service, call, fields.get("networks"), groups, project_id=project_id
    )
    if max_count > 1 and any(row["source"] == "volume" for row in disks):
        raise bad_request("Cannot attach one or more volumes to multiple instances")
    if max_count > 1 and any(
        row["port_id"] or row["requested"].get("address") for row in nics.rows
    ):
        raise bad_request("Unable to launch multiple instances with a single configured port ID.")
    return CreateRequest(
        fields,
        flavor,
        image,
        boot_image,
        disks,
        nics,
        groups,
        zone,
        host,
        hints,
        min_count,
        max_count,
    )


async def create(
    db: Connection, service: Service, call: ApiRequest, resolved: CreateRequest
) -> list[ServerRow]:
    """Insert the requested servers and return their rows.

    As in Nova, the count is the largest from `min_count` to `max_count` that the quotas allow.

    Raises:
        Fault: 400 for an invalid request, or 403 for an exceeded quota. Nothing is written then.
    """
    fields, identity = resolved.fields, call.identity
    flavor = await flavors.get(db, resolved.flavor["id"])
    keypair = await get_keypair(db, call, fields.get("key_name"))
    per_server = {"instances": 1, "cores": flavor["vcpus"], "ram": flavor["ram_mb"]}
    count = resolved.max_count
    if resolved.min_count < count:
        allowed = await QUOTA.count_allowed(
            db, identity.project_id, per_server, count, identity.user_id
        )
        count = max(allowed, resolved.min_count)
        resolved = resolved._replace(max_count=count)
    group = await get_server_group(db, call, resolved.hints, count)
    await check_per_server_quotas(db, identity.project_id, fields)
    requested = {name: count * amount for name, amount in per_server.items()}
    await QUOTA.check(db, identity.project_id, requested, identity.user_id)
    reservation_id = "r-" + service.env.random_bytes(4).hex()
    number = await hosts.next_number(db, servers.TABLE)
    created = []
    for index in range(count):
        name = fields["name"] if count == 1 else f"{fields['name']}-{index + 1}"
        row = server_row(service, call, resolved, name=name, keypair=keypair)
        row |= {
            "number": number + index,
            "launch_index": index,
            "reservation_id": reservation_id,
            "group_id": group["id"] if group else None,
        }
        created.append(await _insert_server(db, service, call, row, resolved))
    return created


async def check_per_server_quotas(db: Connection, project_id: str, fields: GuestFields) -> None:
    """Raise Fault 403 if the metadata or injected files exceed per-server quotas."""
    files = fields.get("personality") or []
    counts = {
        "metadata_items": len(fields.get("metadata") or {}),
        "injected_files": len(files),
        "injected_file_path_bytes": max((len(file["path"]) for file in files), default=0),
        "injected_file_content_bytes": max(
            (len(file.get("contents", "")) * 3 // 4 for file in files), default=0
        ),
    }
    for name, count in counts.items():
        if count:
            await QUOTA.check_amount(db, project_id, name, count)


def root_image_id(resolved: CreateRequest) -> str:
    """Return the ID of the local root disk's image, or an empty string if there is none.

    A volume-backed server has none, even if its volume came from an image. This function is pure.
    """
    return resolved.image.id if resolved.image and resolved.disks[0]["hidden"] else ""


def server_row(
    service: Service,
    call: ApiRequest,
    resolved: CreateRequest,
    *,
    name: str,
    keypair: KeypairRow | None,
) -> ServerRow:
    """Return the initial row of a server that is about to be built."""
    fields, identity, now_us = resolved.fields, call.identity, service.now_us()
    server_id = service.new_id()
    return {
        "id": server_id,
        "number": 0,
        "project_id": identity.project_id,
        "user_id": identity.user_id,
        "name": name,
        "hostname": fields.get("hostname") or create_request.hostname_of(name, server_id),
        "description": fields.get("description", name if call.microversion < (2, 19) else None),
        "vm_state": states.BUILDING,
        "task_state": "scheduling",
        "power": STOPPED,
        "commands": [],
        "command_number": 0,
        "present": False,
        "observed_power": ABSENT,
        "observed_command": 0,
        "observed": {"disks": [], "interfaces": []},
        "observed_fault": "",
        "observed_vnc": 0,
        "image_id": root_image_id(resolved),
        "image": resolved.boot_image,
        "flavor": flavors.embedded_flavor(resolved.flavor),
        "flavor_id": resolved.flavor["id"],
        "old_flavor": None,
        "old_host": None,
        "key_name": keypair["name"] if keypair else None,
        "key_data": keypair["public_key"] if keypair else None,
        "user_data": fields.get("user_data") or None,
        "config_drive": fields.get("config_drive", False),
        "drive_secrets": None,
        "files": {
            file["path"]: file.get("contents", "") for file in fields.get("personality") or ()
        },
        "availability_zone": resolved.zone,
        "pinned_zone": resolved.zone or None,
        "host": None,
        "metadata": fields.get("metadata") or {},
        "tags": sorted(fields.get("tags") or []),
        "security_groups": resolved.groups,
        "hints": resolved.hints.copy(),
        "rescue": None,
        "locked": False,
        "locked_reason": None,
        "locked_by": None,
        "access_ipv4": create_request.canonical_address(fields.get("accessIPv4")),
        "access_ipv6": create_request.canonical_address(fields.get("accessIPv6")),
        "disk_config": fields.get("OS-DCF:diskConfig") or "MANUAL",
        "reservation_id": "",
        "launch_index": 0,
        "root_device": resolved.disks[0]["device"],
        "group_id": None,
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
    db: Connection, service: Service, call: ApiRequest, row: ServerRow, resolved: CreateRequest
) -> ServerRow:
    """Insert one server with its disks and interfaces, and schedule it.

    If scheduling fails, put the server in ERROR and record the reason.
    """
    await rows.insert(db, servers.TABLE, row)
    disks = [disk | {"id": service.new_id(), "server_id": row["id"]} for disk in resolved.disks]
    await rows.insert_all(db, servers.DISKS, disks)
    nics = [nic | {"id": service.new_id(), "server_id": row["id"]} for nic in resolved.nics.rows]
    await rows.insert_all(db, servers.NICS, nics)
    action_id = await servers.record_action_start(
        db, service, call, row["id"], "create", event="compute__do_build_and_run_instance"
    )
    request_spec = await select_host.build_request_spec(db, row, host=resolved.host)
    selection = await select_host.select_and_claim(db, service, row, request_spec)
    failure = ""
    changes: Partial[ServerRow] = {}
    if selection.host is None:
        failure = selection.summary()
    else:
        changes = {"host": selection.host.name, "availability_zone": selection.host.zone}
        # In a multi-create, each server claims its devices later, in its own transaction.
        if resolved.max_count == 1:
            failure = await _claim_devices(db, service, {**row, **changes})
    if failure:
        changes = {
            "vm_state": states.ERROR,
            "task_state": None,
            "fault": fault_of(service, failure),
        }
        await servers.record_action_finish(db, service, action_id, host=None, error=failure)
        await claims.release(db, service, row["id"])
        # Nothing was created for this server, and none of the caller's resources may stay bound to
        # it.
        await delete_device_rows(db, row["id"])
    else:
        await servers.add_job(
            db,
            service,
            call,
            "server.build",
            row["id"],
            deadline_s=BUILD_DEADLINE_S,
            action_id=action_id,
        )
    await servers.update(db, service, row["id"], **changes)
    return {**row, **changes}


async def _claim_devices(db: Connection, service: Service, row: ServerRow) -> str:
    """Claim a new server's volumes, attachments and ports atomically.

    As in Nova, a server that cannot get any address is still created, in ERROR.

    Returns:
        An empty string on success, otherwise the reason for the failure.

    Raises:
        Fault: 409 if a requested port or volume is now in use, or 400 if a requested address is in
            use or a resource no longer exists.
    """
    try:
        async with db.begin_nested():
            await devices.claim(db, service, row)
    except Conflict as error:
        fault_type = (
            bad_request if error.code in {"IpAddressInUse", "PortNotUsableDNS"} else conflict
        )
        raise fault_type(error.message) from None
    except NotFound as error:
        raise bad_request(error.message) from None
    except Refused as error:
        return error.message
    return ""


async def delete_device_rows(db: Connection, server_id: str) -> None:
    """Delete the disk and interface rows of a server whose devices were never created."""
    for table in (servers.DISKS, servers.NICS):
        await rows.delete(db, table, table.c.server_id == server_id)
