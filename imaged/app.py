"""Definition of the image service: routes, worker and error format."""

from __future__ import annotations

import html
from operator import attrgetter

import msgspec

from core.api.app import ApiConventions, App
from core.api.error_formats import json_error
from core.api.fault import JSON, Fault
from core.api.route import Route
from core.http.server import Request, Response
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from imaged.api.data import Data
from imaged.api.definitions import MetadefTags, Objects, Properties
from imaged.api.images import Images
from imaged.api.imports import Imports
from imaged.api.info import Info
from imaged.api.members import Members, Tags
from imaged.api.metadefs import Namespaces
from imaged.api.schemas import Schemas
from imaged.api.tasks import Tasks
from imaged.content import ImageStore
from imaged.image_api import ImageAPI
from imaged.metadefs import defaults
from imaged.migrations import SCHEMA
from imaged.rules import POLICY
from imaged.service import Service
from imaged.worker import create_worker
from volume.contract import IMAGES, Volumes

PREFIX = "/image"
ROOTS = frozenset({f"{PREFIX}/", f"{PREFIX}/v2/"})
HTML = ("Content-Type", "text/html; charset=UTF-8")


class ImageApp(App):
    """API application with Glance's errors: JSON if requested, otherwise HTML."""

    async def handle(self, request: Request) -> Response:
        """Handle a request. A trailing slash gives 404, except on the root paths."""
        if request.path.endswith("/") and request.path not in ROOTS:
            response = error_response(Fault(404, "The resource could not be found."))
        else:
            response = await super().handle(request)
        if response.status >= 400 and not _wants_json(request):
            _convert_to_html(response)
        return response


def _wants_json(request: Request) -> bool:
    accept = request.header("accept") or ""
    kinds = [kind.partition(";")[0].strip().lower() for kind in accept.split(",")]
    return "application/json" in kinds and "text/html" not in kinds


def _convert_to_html(response: Response) -> None:
    if not isinstance(response.body, bytes) or JSON not in response.headers:
        return
    error_body = msgspec.json.decode(response.body)
    # Clients print the text between the tags verbatim, so do not escape quotes.
    title, message = (html.escape(error_body[key], quote=False) for key in ("code", "message"))
    response.headers[response.headers.index(JSON)] = HTML
    response.body = (
        f"<html>\n <head>\n  <title>{title}</title>\n </head>\n <body>\n"
        f"  <h1>{title}</h1>\n  {message}<br /><br />\n\n\n </body>\n</html>"
    ).encode()


def error_response(fault: Fault) -> Response:
    """Render a Fault in Glance's JSON error format."""
    title = fault.title
    body = {"message": fault.message, "code": f"{fault.status} {title}", "title": title}
    return json_error(fault, body)


class Components:
    """The image service with its job worker and its uploader, which runs uploads as jobs."""

    def __init__(self, service: Service) -> None:
        self.service, self.env, self.policy = service, service.env, service.policy
        self.worker, self.uploader = create_worker(service)


def routes_of(components: Components) -> list[Route]:
    """Return all routes of the Image API."""
    service = components.service
    resources = (
        Info(service),
        Schemas(),
        Images(service),
        Data(service, ImageStore(service), components.uploader),
        Imports(service),
        Members(service),
        Tags(service),
        Tasks(service),
        Namespaces(service),
        Objects(service),
        Properties(service),
        MetadefTags(service),
    )
    return [route for resource in resources for route in resource.routes()]


async def open_service(context: ServiceContext) -> Components:
    """Create the image service, load the default metadata definitions and provide `ImageAPI`."""
    service = context.create(
        Service,
        POLICY,
        context.require(Volumes).for_service(IMAGES),
        context.config.image,
        context.installation.data / "scratch" / "image",
        f"{context.config.node}/{context.env.random_bytes(8).hex()}",
        context.callbacks,
    )
    await defaults.load(service)
    context.provide(Service, service)
    context.provide(ImageAPI, ImageAPI(service))
    return Components(service)


API = ApiDefinition(
    PREFIX,
    POLICY,
    routes_of,
    [CatalogEntry("image", "glance")],
    ApiConventions(error_response, cross_origin=True),
    app_class=ImageApp,
)
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA, attrgetter("worker"))
