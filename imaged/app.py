"""Assembly of the image service: migrations, routes, worker and error format."""

from __future__ import annotations

import asyncio
import html
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple

import msgspec

from core.api.app import ApiConventions, App, Authenticate
from core.api.fault import JSON, Fault
from core.api.route import Route, RouteTable
from core.auth.policy import Policy
from core.env import Env
from core.http.server import Request, Response
from core.jobs.worker import Worker
from core.sql.callbacks import Callbacks
from core.sql.database import Database
from core.sql.schema_upgrade import migrate
from imaged import settings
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
from imaged.migrations import SCHEMA
from imaged.rules import RULES
from imaged.service import Service
from imaged.worker import create_worker
from volume.contract import Volumes

PREFIX = "/image"
ROOTS = frozenset({f"{PREFIX}/", f"{PREFIX}/v2/"})
HTML = ("Content-Type", "text/html; charset=UTF-8")


async def open_service(
    env: Env,
    database: Database,
    volumes: Volumes,
    *,
    data: Path,
    policy_file: Path,
    node: str,
    callbacks: Callbacks,
) -> Service:
    """Migrate the tables, load the policy and settings, and return the shared state."""
    await migrate(database, SCHEMA)
    return Service(
        env,
        database,
        Policy(RULES, policy_file),
        volumes,
        settings.load(policy_file.with_name(settings.FILE)),
        data / "scratch" / "image",
        node,
        f"{node}/{env.random_bytes(8).hex()}",
        callbacks,
        asyncio.Event(),
    )


class Components(NamedTuple):
    """The API application, its background worker and their shared state.

    Run the worker with `worker.run_forever`.
    """

    app: App
    worker: Worker[Service]
    service: Service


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
    title = HTTPStatus(fault.status).phrase
    body = {"message": fault.message, "code": f"{fault.status} {title}", "title": title}
    return Response(fault.status, [JSON, *fault.headers], msgspec.json.encode(body))


def create_service(service: Service, authenticate: Authenticate, address: str) -> Components:
    """Build the API application and its worker.

    `address` (`http://host:port`) is the base URL for requests that do not name a host.
    """
    worker, uploader = create_worker(service)
    resources = (
        Info(service),
        Schemas(),
        Images(service),
        Data(service, ImageStore(service), uploader),
        Imports(service),
        Members(service),
        Tags(service),
        Tasks(service),
        Namespaces(service),
        Objects(service),
        Properties(service),
        MetadefTags(service),
    )
    routes: list[Route] = [route for resource in resources for route in resource.routes()]
    app = ImageApp(
        service.env,
        RouteTable(routes),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(error_response, cross_origin=True),
    )
    return Components(app, worker, service)
