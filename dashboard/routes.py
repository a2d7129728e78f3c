"""The console's route table. Paths are relative to `/console`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from urllib.parse import unquote

from core.errors import NotFound
from core.http.message import Response
from dashboard import overview
from dashboard.pages import documentation, search
from dashboard.pages.admin import activity, cloud_backups, nodes, requests, ring, why
from dashboard.pages.compute import (
    flavors,
    images,
    key_pairs,
    server_actions,
    server_consoles,
    server_detail,
    server_launch,
    server_resize,
    servers,
    stack_creation,
    stack_update,
    stacks,
)
from dashboard.pages.identity import (
    account,
    keys,
    new_key,
    project_members,
    projects,
    providers,
    users,
)
from dashboard.pages.network import (
    floating_ips,
    networks,
    routers,
    security_groups,
    server_networking,
)
from dashboard.pages.storage import (
    backups,
    bucket_access,
    buckets,
    folders,
    lifecycle,
    object_deletion,
    object_move,
    objects,
    presigning,
    protection,
    versions,
    volumes,
    websites,
    zip_download,
)
from dashboard.pages.telemetry import (
    alarm_editor,
    alarms,
    measurements,
    overview_charts,
    project_usage,
    usage,
)
from dashboard.request_context import PageRequest

PageHandler = Callable[[PageRequest], Awaitable[Response]]
PAGES: dict[tuple[str, str], PageHandler] = {
    ("GET", "/overview"): overview.overview,
    ("GET", "/overview/metrics"): overview_charts.overview_charts,
    ("GET", "/ring"): ring.ring,
    ("GET", "/ring/change"): ring.change,
    ("POST", "/ring/devices"): ring.add_device,
    ("POST", "/ring/device/{device}/{action}"): ring.change_device,
    ("POST", "/ring/{action}"): ring.ring_action,
    ("GET", "/nodes"): nodes.nodes,
    ("GET", "/request"): requests.request,
    ("GET", "/activity"): activity.activity,
    ("GET", "/cloud-backups"): cloud_backups.cloud_backups,
    ("GET", "/why"): why.explain_placement,
    ("GET", "/buckets"): buckets.buckets,
    ("POST", "/buckets"): buckets.create_bucket,
    ("GET", "/bucket/{bucket}"): folders.bucket,
    ("POST", "/bucket/{bucket}/end"): buckets.delete_bucket,
    ("GET", "/bucket/{bucket}/object"): objects.object_detail,
    ("GET", "/bucket/{bucket}/download"): objects.download,
    ("POST", "/bucket/{bucket}/share"): objects.share,
    ("POST", "/bucket/{bucket}/delete"): object_deletion.delete,
    ("GET", "/bucket/{bucket}/folder"): folders.new_folder,
    ("POST", "/bucket/{bucket}/folder"): folders.create_folder,
    ("POST", "/bucket/{bucket}/move"): object_move.move,
    ("POST", "/bucket/{bucket}/zip"): zip_download.download_zip,
    ("POST", "/bucket/{bucket}/sign"): presigning.sign,
    ("GET", "/bucket/{bucket}/versions"): versions.versions,
    ("POST", "/bucket/{bucket}/versions/{action}"): versions.change,
    ("GET", "/bucket/{bucket}/version"): versions.version,
    ("POST", "/bucket/{bucket}/version/{action}"): versions.act,
    ("GET", "/bucket/{bucket}/access"): bucket_access.bucket_access,
    ("POST", "/bucket/{bucket}/access/{action}"): bucket_access.change,
    ("GET", "/bucket/{bucket}/lifecycle"): lifecycle.lifecycle,
    ("POST", "/bucket/{bucket}/lifecycle/{action}"): lifecycle.change,
    ("GET", "/bucket/{bucket}/protection"): protection.protection,
    ("POST", "/bucket/{bucket}/protection/{action}"): protection.change,
    ("GET", "/bucket/{bucket}/measurements"): measurements.bucket,
    ("GET", "/bucket/{bucket}/website"): websites.website,
    ("POST", "/bucket/{bucket}/website/{action}"): websites.change,
    ("GET", "/keys"): keys.keys,
    ("GET", "/keys/new"): new_key.new_key,
    ("POST", "/keys"): new_key.create_key,
    ("POST", "/keys/delete"): keys.delete_key,
    ("POST", "/credentials"): keys.create_credential,
    ("POST", "/credentials/delete"): keys.delete_credential,
    ("GET", "/servers"): servers.servers,
    ("POST", "/servers"): server_launch.create_server,
    ("GET", "/servers/new"): server_launch.new_server,
    ("POST", "/servers/delete"): servers.delete,
    ("GET", "/server/{server}"): server_detail.server,
    ("GET", "/server/{server}/history"): server_detail.history,
    ("GET", "/server/{server}/log"): server_consoles.log,
    ("GET", "/server/{server}/screen"): server_consoles.vnc_console,
    ("GET", "/server/{server}/serial"): server_consoles.serial,
    ("GET", "/server/{server}/measurements"): measurements.server,
    ("GET", "/server/{server}/resize"): server_resize.resize_form,
    ("POST", "/server/{server}/resize"): server_resize.resize,
    ("GET", "/server/{server}/rebuild"): server_resize.rebuild_form,
    ("POST", "/server/{server}/rebuild"): server_resize.rebuild,
    ("GET", "/server/{server}/security-groups"): server_networking.security_groups,
    ("POST", "/server/{server}/security-groups/{action}"): server_networking.change_security_groups,
    ("GET", "/server/{server}/floating-ip"): server_networking.floating_ip_form,
    ("POST", "/server/{server}/floating-ip"): server_networking.associate_floating_ip,
    ("POST", "/server/{server}/{action}"): server_actions.act,
    ("GET", "/key-pairs"): key_pairs.key_pairs,
    ("POST", "/key-pairs"): key_pairs.generate,
    ("POST", "/key-pairs/import"): key_pairs.import_key,
    ("POST", "/key-pairs/delete"): key_pairs.delete,
    ("GET", "/flavors"): flavors.flavors,
    ("POST", "/flavors"): flavors.create_flavor,
    ("POST", "/flavors/delete"): flavors.delete,
    ("GET", "/volumes"): volumes.volumes,
    ("POST", "/volumes"): volumes.create_volume,
    ("POST", "/volumes/delete"): volumes.delete,
    ("GET", "/volume/{volume}"): volumes.volume,
    ("GET", "/volume/{volume}/measurements"): measurements.volume,
    ("POST", "/volume/{volume}/{action}"): volumes.act,
    ("GET", "/networks"): networks.networks,
    ("POST", "/networks"): networks.create_network,
    ("POST", "/networks/delete"): networks.delete,
    ("GET", "/networks/map"): networks.topology,
    ("GET", "/network/{network}"): routers.network,
    ("POST", "/network/{network}/{action}"): routers.change_network,
    ("GET", "/router/{router}"): routers.router,
    ("POST", "/router/{router}/{action}"): routers.act,
    ("GET", "/addresses"): floating_ips.addresses,
    ("POST", "/addresses"): floating_ips.create_address,
    ("POST", "/addresses/delete"): floating_ips.delete,
    ("POST", "/address/{address}"): floating_ips.associate,
    ("GET", "/security-groups"): security_groups.groups,
    ("POST", "/security-groups"): security_groups.create_group,
    ("POST", "/security-groups/delete"): security_groups.delete,
    ("GET", "/security-group/{group}"): security_groups.group,
    ("POST", "/security-group/{group}/{action}"): security_groups.act,
    ("GET", "/backups"): backups.backups,
    ("POST", "/backups"): backups.create_backup,
    ("POST", "/backups/delete"): backups.delete,
    ("POST", "/backup/{backup}/restore"): backups.restore,
    ("GET", "/images"): images.images,
    ("POST", "/images"): images.create_image,
    ("GET", "/images/new"): images.new_image,
    ("POST", "/images/delete"): images.delete,
    ("GET", "/image/{image}"): images.image,
    ("PUT", "/image/{image}/file"): images.upload_file,
    ("POST", "/image/{image}/{action}"): images.act,
    ("GET", "/stacks"): stacks.stacks,
    ("POST", "/stacks"): stack_creation.create_stack,
    ("GET", "/stacks/new"): stack_creation.new_stack,
    ("POST", "/stacks/delete"): stacks.delete,
    ("GET", "/stack/{stack}"): stacks.stack,
    ("GET", "/stack/{stack}/events"): stacks.events,
    ("GET", "/stack/{stack}/template"): stacks.template,
    ("GET", "/stack/{stack}/update"): stack_update.update_form,
    ("POST", "/stack/{stack}/update"): stack_update.update,
    ("POST", "/stack/{stack}/preview"): stack_update.preview,
    ("POST", "/stack/{stack}/cancel"): stack_update.cancel,
    ("GET", "/alarms"): alarms.alarms,
    ("POST", "/alarms"): alarm_editor.create_alarm,
    ("GET", "/alarms/new"): alarm_editor.new_alarm,
    ("POST", "/alarms/delete"): alarms.delete,
    ("GET", "/alarm/{alarm}"): alarms.alarm,
    ("GET", "/alarm/{alarm}/edit"): alarm_editor.edit_alarm,
    ("POST", "/alarm/{alarm}/edit"): alarm_editor.update_alarm,
    ("POST", "/alarm/{alarm}/{action}"): alarms.act,
    ("GET", "/usage"): usage.usage,
    ("GET", "/usage/projects"): project_usage.project_usage,
    ("GET", "/people"): project_members.project_members,
    ("POST", "/people"): project_members.add,
    ("POST", "/people/take"): project_members.revoke_roles,
    ("GET", "/users"): users.users,
    ("POST", "/users/delete"): users.delete,
    ("GET", "/user/{user}"): users.user,
    ("POST", "/user/{user}/{action}"): users.change_user,
    ("POST", "/groups"): users.create_group,
    ("GET", "/group/{group}"): users.group,
    ("POST", "/group/{group}/{action}"): users.change_group,
    ("GET", "/providers"): providers.providers,
    ("POST", "/providers"): providers.create_provider,
    ("POST", "/providers/delete"): providers.delete,
    ("GET", "/provider/{provider}"): providers.provider,
    ("POST", "/provider/{provider}/{action}"): providers.change_provider,
    ("POST", "/mappings"): providers.create_mapping,
    ("GET", "/mapping/{mapping}"): providers.mapping,
    ("POST", "/mapping/{mapping}"): providers.change_mapping,
    ("GET", "/projects"): projects.projects,
    ("POST", "/projects"): projects.create_project,
    ("GET", "/project/{project}"): project_members.project_members,
    ("POST", "/project/{project}"): project_members.add,
    ("GET", "/limits"): projects.limits,
    ("GET", "/project/{project}/limits"): projects.limits,
    ("POST", "/project/{project}/limits"): projects.change_limits,
    ("GET", "/account"): account.account,
    ("POST", "/account"): account.change_password,
    ("GET", "/search"): search.search,
    ("GET", "/docs"): documentation.document,
    ("GET", "/docs/{name}"): documentation.document,
    ("GET", "/docs/{section}/{name}"): documentation.document,
    ("GET", "/docs/{section}/{subsection}/{name}"): documentation.document,
}


def find_route(method: str, path: str) -> tuple[PageHandler, dict[str, str]]:
    """Return the handler and path variables for a path below the console prefix.

    Raises:
        NotFound: No route matches.
    """
    parts = path.strip("/").split("/")
    for (route_method, pattern), page in PAGES.items():
        pattern_parts = pattern.strip("/").split("/")
        pairs = list(zip(pattern_parts, parts, strict=False))
        if route_method != method or len(pattern_parts) != len(parts):
            continue
        variables = {
            segment[1:-1]: unquote(part) for segment, part in pairs if segment.startswith("{")
        }
        has_valid_variables = all(part and "/" not in part for part in variables.values())
        if has_valid_variables and all(
            segment.startswith("{") or segment == part for segment, part in pairs
        ):
            return page, variables
    raise NotFound("NoPage", "Page not found.")
