"""The transaction that creates servers.

It checks quotas, inserts the rows, selects a host and claims its resources. A background job does
the rest.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import sqlalchemy as sa

from computed import bare_metal, states
from computed.access import authorize
from computed.contract import ABSENT, STOPPED
from computed.create import nic_request
from computed.create import request as create_request
from computed.db import claims, flavors, hosts, servers
from computed.db.quotas import QUOTA
from computed.errors import conflict, forbidden, invalid
from computed.guest import drive_secrets
from computed.jobs import devices
from computed.jobs.bare_metal import claim_node
from computed.jobs.server_job import fault_of
from computed.scheduler import select_host
from computed.server_request import ServerRequest
from computed.service import Service
from computed.tables import flavor as flavor_tables
from computed.tables import host as host_tables
from computed.tables.flavor import FlavorRow, KeypairRow
from computed.tables.host import ServerGroupRow
from computed.tables.job import JobParameters
from computed.tables.server import DiskRow, NicRow, ServerRow
from computed.tables.server_json import EmbeddedImage, SchedulerHints
from core.api.context import RequestContext
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

BUILD_DEADLINE_S = 900  # Allows time to convert the image first.
SERVER_COUNT_MAX = 1000
# Restricted because no quota covers a disk sized by its image.
ZERO_DISK_RULE = "os_compute_api:servers:create:zero_disk_flavor"


class ResolvedRequest(NamedTuple):
    """An authorized server-create request with its references resolved."""

    request: ServerRequest
    flavor: FlavorRow
    image_id: str  # The image of the local root disk; empty for a volume-backed server.
    boot_image: EmbeddedImage
    disks: list[DiskRow]
    nics: list[NicRow]
    groups: list[str]
    zone: str = ""
    host: str = ""
    max_count: int = 1


async def resolve_zone_and_host(
    db: Connection, context: RequestContext, request: ServerRequest
) -> tuple[str, str]:
    """Return the requested availability zone and host.

    Raises:
        Refused: The zone or host is unknown, or the caller may not choose a host (Forbidden).
    """
    zone, _, rest = request.availability_zone.partition(":")
    host = rest.partition(":")[0] or rest.partition(":")[2]
    if host:
        authorize(context, "servers:create:forced_host")
    if request.host:
        authorize(context, "servers:create:requested_destination")
        if host:
            raise invalid("The host is specified more than once.")
        await hosts.check_exists(db, request.host)
    if zone and zone not in await hosts.zones(db):
        raise invalid("The requested availability zone is not available")
    return zone, host or request.host


async def get_keypair(
    db: Connection, context: RequestContext, name: str | None
) -> KeypairRow | None:
    """Return the caller's key pair, or None if `name` is None.

    Raises:
        Refused: There is no such key pair.
    """
    if name is None:
        return None
    table = flavor_tables.keypair
    conditions = (table.c.user_id == context.identity.user_id, table.c.name == name)
    row = await rows.fetch_one(db, sa.select(table).where(*conditions))
    if row is None:
        raise invalid("Invalid key_name provided.")
    return row


async def get_server_group(
    db: Connection, context: RequestContext, hints: SchedulerHints, new_members: int
) -> ServerGroupRow | None:
    """Return the server group in the `group` hint, or None if there is no such hint.

    Raises:
        Refused: The group is unknown, or cannot accept `new_members` more servers (OverQuota).
    """
    group_id = hints.get("group")
    if not group_id:
        return None
    row = await rows.by_id(db, host_tables.server_group, group_id)
    if row is None or row["project_id"] != context.identity.project_id:
        raise invalid(f"Instance group {group_id} could not be found.")
    table = servers.TABLE
    count = await rows.count(db, table, table.c.group_id == group_id, table.c.deleted_us == 0)
    await QUOTA.check_amount(db, row["project_id"], "server_group_members", new_members, count)
    return row


async def resolve_request(
    db: Connection, service: Service, context: RequestContext, request: ServerRequest
) -> ResolvedRequest:
    """Authorize a create request and resolve every resource that it references, without writing.

    Raises:
        Refused: The request is invalid, is Forbidden, or is in Conflict with a resource's state.
    """
    authorize(context, "servers:create")
    if request.networks:
        authorize(context, "servers:create:attach_network")
    if request.block_devices:
        authorize(context, "servers:create:attach_volume")
    max_count = request.min_count if request.max_count is None else request.max_count
    if request.min_count < 1:
        raise invalid("min_count must be >= 1")
    if request.min_count > max_count:
        raise invalid("min_count must be <= max_count")
    if max_count > SERVER_COUNT_MAX:
        raise invalid(f"max_count must be <= {SERVER_COUNT_MAX}")
    image = None
    if request.image_id:
        image = await create_request.get_image(db, service, context, request.image_id)
    flavor = await create_request.get_flavor(db, context, request.flavor_id)
    zone, host = await resolve_zone_and_host(db, context, request)
    groups = list(dict.fromkeys(request.security_groups)) or ["default"]
    boot_image = await create_request.boot_image_metadata(db, service, context, request, image)
    if boot_image.get("min_ram", 0) > flavor["ram_mb"]:
        raise invalid("Flavor's memory is too small for requested image.")
    disks = await create_request.build_disk_rows(
        db, service, context, request, image=image, boot_image=boot_image, flavor=flavor
    )
    if image is not None:
        create_request.check_size(image, flavor, local=disks[0]["hidden"])
    if bare_metal.is_bare_metal(flavor):
        bare_metal.check_disks(disks)
        if groups != ["default"]:
            raise invalid("Security groups are not supported on bare metal. Omit them.")
    elif disks[0]["hidden"] and not flavor["disk_gb"] and not context.is_allowed(ZERO_DISK_RULE):
        raise forbidden("Only volume-backed servers are allowed for flavors with zero disk.")
    project_id = context.identity.project_id
    nics = await nic_request.resolve_nics(
        db, service, context, request.networks, groups, project_id=project_id
    )
    if max_count > 1 and any(row["source"] == "volume" for row in disks):
        raise invalid("Cannot attach one or more volumes to multiple instances")
    if max_count > 1 and any(row["port_id"] or row["requested"].get("address") for row in nics):
        raise invalid("Unable to launch multiple instances with a single configured port ID.")
    image_id = image.id if image and disks[0]["hidden"] else ""
    return ResolvedRequest(
        request, flavor, image_id, boot_image, disks, nics, groups, zone, host, max_count
    )


async def create(
    db: Connection, service: Service, context: RequestContext, resolved: ResolvedRequest
) -> list[ServerRow]:
    """Insert the requested servers and return their rows.

    As in Nova, the count is the largest from `min_count` to `max_count` that the quotas allow.

    Raises:
        Refused: The request is invalid, exceeds a quota (OverQuota), or names a port or volume that
            is now in use (Conflict). The caller must then roll back.
    """
    request, identity = resolved.request, context.identity
    flavor = await flavors.get(db, resolved.flavor["id"])
    keypair = await get_keypair(db, context, request.key_name)
    per_server = {"instances": 1, "cores": flavor["vcpus"], "ram": flavor["ram_mb"]}
    count = resolved.max_count
    if request.min_count < count:
        allowed = await QUOTA.count_allowed(
            db, identity.project_id, per_server, count, identity.user_id
        )
        count = max(allowed, request.min_count)
        resolved = resolved._replace(max_count=count)
    group = await get_server_group(db, context, request.hints or {}, count)
    await check_per_server_quotas(db, identity.project_id, request.metadata, request.files)
    requested = {name: count * amount for name, amount in per_server.items()}
    await QUOTA.check(db, identity.project_id, requested, identity.user_id)
    reservation_id = "r-" + service.env.random_bytes(4).hex()
    number = await hosts.next_number(db, servers.TABLE)
    secrets = {"admin_pass": request.admin_password or create_request.generate_password(service)}
    if request.guest_file:
        secrets["guest_file"] = request.guest_file
    created = []
    for index in range(count):
        name = request.name if count == 1 else f"{request.name}-{index + 1}"
        row = server_row(service, context, resolved, name=name, keypair=keypair)
        row |= {
            "number": number + index,
            "launch_index": index,
            "reservation_id": reservation_id,
            "group_id": group["id"] if group else None,
        }
        created.append(await _insert_server(db, service, context, row, resolved))
        await drive_secrets.store(db, service, row, **secrets)
    return created


async def check_per_server_quotas(
    db: Connection, project_id: str, metadata: Mapping[str, str], files: Mapping[str, str]
) -> None:
    """Raise OverQuota if the metadata or the injected files exceed per-server quotas."""
    counts = {
        "metadata_items": len(metadata),
        "injected_files": len(files),
        "injected_file_path_bytes": max(map(len, files), default=0),
        "injected_file_content_bytes": max(map(len, files.values()), default=0) * 3 // 4,
    }
    for name, count in counts.items():
        if count:
            await QUOTA.check_amount(db, project_id, name, count)


def server_row(
    service: Service,
    context: RequestContext,
    resolved: ResolvedRequest,
    *,
    name: str,
    keypair: KeypairRow | None,
) -> ServerRow:
    """Return the initial row of a server that is about to be built."""
    request, identity, now_us = resolved.request, context.identity, service.now_us()
    server_id = service.new_id()
    return {
        "id": server_id,
        "number": 0,
        "project_id": identity.project_id,
        "user_id": identity.user_id,
        "name": name,
        "hostname": request.hostname or create_request.hostname_of(name, server_id),
        "description": name if request.name_as_description else request.description,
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
        "image_id": resolved.image_id,
        "image": resolved.boot_image,
        "flavor": flavors.embedded_flavor(resolved.flavor),
        "flavor_id": resolved.flavor["id"],
        "old_flavor": None,
        "old_host": None,
        "key_name": keypair["name"] if keypair else None,
        "key_data": keypair["public_key"] if keypair else None,
        "user_data": request.user_data or None,
        "config_drive": request.config_drive or bare_metal.is_bare_metal(resolved.flavor),
        "drive_secrets": None,
        "files": dict(request.files),
        "availability_zone": resolved.zone,
        "pinned_zone": resolved.zone or None,
        "host": None,
        "metadata": dict(request.metadata),
        "tags": sorted(request.tags),
        "security_groups": resolved.groups,
        "hints": (request.hints or SchedulerHints()).copy(),
        "rescue": None,
        "locked": False,
        "locked_reason": None,
        "locked_by": None,
        "access_ipv4": create_request.canonical_address(request.access_ipv4),
        "access_ipv6": create_request.canonical_address(request.access_ipv6),
        "disk_config": request.disk_config,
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
    db: Connection,
    service: Service,
    context: RequestContext,
    row: ServerRow,
    resolved: ResolvedRequest,
) -> ServerRow:
    """Insert one server with its disks and interfaces, and schedule it.

    If scheduling fails, put the server in ERROR and record the reason.
    """
    await rows.insert(db, servers.TABLE, row)
    disks = [disk | {"id": service.new_id(), "server_id": row["id"]} for disk in resolved.disks]
    on_bare_metal = bare_metal.is_bare_metal(row["flavor"])
    if not (on_bare_metal and disks[0]["hidden"]):  # A node's local disk is not a volume.
        await rows.insert_all(db, servers.DISKS, disks)
    nics = [nic | {"id": service.new_id(), "server_id": row["id"]} for nic in resolved.nics]
    await rows.insert_all(db, servers.NICS, nics)
    action_id = await servers.record_action_start(
        db, service, context, row["id"], "create", event="compute__do_build_and_run_instance"
    )
    request_spec = await select_host.build_request_spec(db, row, host=resolved.host)
    selection = await select_host.select_and_claim(db, service, row, request_spec)
    failure = ""
    changes: Partial[ServerRow] = {}
    if selection.host is None:
        failure = selection.summary()
    else:
        changes = {"host": selection.host.name, "availability_zone": selection.host.zone}
        # In a multi-create, each guest claims its devices later, in its own transaction.
        if resolved.max_count == 1 or on_bare_metal:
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
        params = JobParameters(action_id=action_id)
        if resolved.host:
            params["host"] = resolved.host
        deadline_s = bare_metal.DEADLINE_S if on_bare_metal else BUILD_DEADLINE_S
        await servers.add_job(
            db, service, context, "server.build", row["id"], deadline_s=deadline_s, **params
        )
    await servers.update(db, service, row["id"], **changes)
    return {**row, **changes}


async def _claim_devices(db: Connection, service: Service, row: ServerRow) -> str:
    """Claim a new server's volumes, attachments and ports atomically.

    As in Nova, a server that cannot get any address is still created, in ERROR.

    Returns:
        An empty string on success, otherwise the reason for the failure.

    Raises:
        Conflict: A requested port or volume is now in use.
        Refused: A requested address is in use, or a resource no longer exists.
    """
    try:
        async with db.begin_nested():
            await devices.claim(db, service, row)
            if bare_metal.is_bare_metal(row["flavor"]):
                await claim_node(db, service, row)
    except Conflict as error:
        is_invalid = error.code in {"IpAddressInUse", "PortNotUsableDNS"}
        raise (invalid if is_invalid else conflict)(error.message) from error
    except NotFound as error:
        raise invalid(error.message) from None
    except Refused as error:
        return error.message
    return ""


async def delete_device_rows(db: Connection, server_id: str) -> None:
    """Delete the disk and interface rows of a server whose devices were never created."""
    for table in (servers.DISKS, servers.NICS):
        await rows.delete(db, table, table.c.server_id == server_id)
