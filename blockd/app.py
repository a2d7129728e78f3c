"""Definition of the block storage service: backends, default types and routes."""

from __future__ import annotations

from functools import partial

from authd.assignment.owners import IsOwnerActive, is_owner_active
from authd.identity_api import IdentityAPI
from blockd.agent.client import DaemonNodes
from blockd.api.discovery import Discovery
from blockd.api.paths import with_project_variants
from blockd.api.resources import RESOURCES
from blockd.backup.s3_target import S3Chunks
from blockd.backup.swift_target import SwiftChunks
from blockd.contract import Chunks, Nodes
from blockd.db import attachments, groups, job_queue, volume_types
from blockd.fault import error_response
from blockd.jobs import uploads
from blockd.migrations import SCHEMA
from blockd.operations import stale_exports
from blockd.rules import POLICY
from blockd.service import Service
from blockd.version import MICROVERSIONS
from blockd.volume_api import VolumeAPI
from blockd.worker import create_worker
from core.api.app import ApiConventions, App
from core.api.fault import Fault
from core.api.route import Route
from core.http.server import Request, Response
from core.installation import local_url
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from imaged.image_api import ImageAPI
from volume.contract import BLOCK_STORAGE, Volumes

PREFIX = "/volume"
ROOTS = frozenset({f"{PREFIX}/", f"{PREFIX}/v3/"})
NOT_IMPLEMENTED = (  # See docs/reference/conformance-block.md.
    "v3/consistencygroups",
    "v3/cgsnapshots",
)


async def prepare(service: Service) -> None:
    """Create the default types and subscribe to image events."""
    image_changed = partial(uploads.on_image_changed, service)
    service.callbacks.subscribe(image_changed, "image", Event.AFTER_UPDATE)
    service.callbacks.subscribe(uploads.check_image_not_in_use, "image", Event.BEFORE_DELETE)
    async with service.database.write() as db:
        await volume_types.ensure_default(db, service)
        await groups.ensure_default(db, service)


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Block Storage API."""
    resource_routes = [route for resource in RESOURCES for route in resource(service).routes()]
    return with_project_variants(resource_routes) + Discovery().routes()


class BlockApp(App):
    """The Block Storage API application.

    It returns 404 for a path with a trailing slash, except for the API roots.
    """

    async def handle(self, request: Request) -> Response:
        if request.path.endswith("/") and request.path not in ROOTS:
            return error_response(Fault(404, "The resource could not be found."))
        return await super().handle(request)


def _open_nodes(context: ServiceContext) -> Nodes:
    nodes = DaemonNodes(context.env, context.installation)
    nodes.start()
    context.cleanup.callback(nodes.stop)
    return nodes


def _open_chunks(context: ServiceContext) -> Chunks:
    """Return the backup storage: the cloud's object store, or a configured target."""
    target = context.config.block_storage.backup_target
    if target is not None:
        return S3Chunks(context.env, target, effects=context.outside_effects)
    url = local_url(context.config, context.config.object_port)
    return SwiftChunks(url, context.require(IdentityAPI).tokens)


async def open_service(context: ServiceContext) -> Service:
    """Create the block storage service and provide its `VolumeAPI`."""
    service = context.create(
        Service,
        POLICY,
        context.require(Volumes).for_service(BLOCK_STORAGE),
        context.find(Nodes) or _open_nodes(context),
        context.require(ImageAPI),
        context.find(Chunks) or _open_chunks(context),
        context.find(IsOwnerActive) or is_owner_active,
        context.callbacks,
    )
    await prepare(service)
    context.provide(VolumeAPI, VolumeAPI(service))
    return service


async def disable_blocker(db: Connection) -> str | None:
    """Return a reason if attachments need the block daemon, or if jobs may need their images."""
    if count := await rows.count(db, attachments.TABLE):
        return f"{count} volume attachments exist: detach the volumes first"
    if count := await rows.count(db, job_queue.JOBS.table):
        return f"{count} volume operations are in progress: start the cloud and let them finish"
    return None


API = ApiDefinition(
    PREFIX,
    POLICY,
    routes_of,
    [
        CatalogEntry("block-storage", "cinder", "/v3"),
        CatalogEntry("volumev3", "cinderv3", "/v3/$(project_id)s"),  # The legacy type.
    ],
    ApiConventions(error_response, MICROVERSIONS),
    NOT_IMPLEMENTED,
    BlockApp,
)
DEFINITION = ServiceDefinition(
    open_service,
    [API],
    SCHEMA,
    create_worker,
    [stale_exports.run_forever],
    disable_blocker=disable_blocker,
)
