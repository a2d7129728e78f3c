"""The Metric API put together: tables brought up to date and filled, routes, and the form in which refusals go out."""

from __future__ import annotations

import re
from functools import wraps
from typing import Any

import msgspec

from core.api.app import ApiConventions, App, Authenticate
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.route import Handler, Route, RouteTable
from core.http.server import Request, Response
from core.sql.database import migrate
from meterd.accounting.routes import Usage
from meterd.collection.host_calls import HostCalls
from meterd.collection.traffic import TrafficCalls
from meterd.metrics.aggregate_routes import Aggregates
from meterd.metrics.archive_policies import ArchivePolicies
from meterd.metrics.batches import Batches
from meterd.metrics.defaults import fill
from meterd.metrics.discovery import Discovery
from meterd.metrics.fault import page_of, refusal
from meterd.metrics.legacy_aggregation import LegacyAggregation
from meterd.metrics.metric_routes import Metrics
from meterd.metrics.metrics import sweep
from meterd.metrics.resource_routes import Resources
from meterd.metrics.resource_types import ResourceTypes
from meterd.migrations import SCHEMA
from meterd.service import Service

__all__ = ["PREFIX", "make_app", "prepare", "routes_of", "sweep"]

PREFIX = "/metric"
SLASHES = re.compile("/{2,}")
NOT_BUILT = ("/v1/influxdb", "/v1/prometheus")
JSON_TYPES = frozenset({"application/json", "application/*", "*/*"})
PAGE_TYPES = frozenset({"text/html", "text/*", "*/*"})
SPACED_BYTES_MAX = 100_000  # up to here answers have spaces as Gnocchi's have: its users' scripts search in the text


async def prepare(service: Service) -> None:
    """Bring the tables up to date, and fill those of a new cloud."""
    await migrate(service.database, SCHEMA)
    await fill(service)


def _open(handler: Handler) -> Handler:
    """What is not there may be told to everybody: ids are no secrets, and clients make what they miss."""

    @wraps(handler)
    async def answer(call: ApiRequest) -> Any:
        call.absence_is_open = True
        return await handler(call)

    return answer


def routes_of(service: Service) -> list[Route]:
    """Every operation of the Metric API."""
    several = (
        Discovery(),
        ArchivePolicies(service),
        ResourceTypes(service),
        Resources(service),
        Metrics(service),
        Batches(service),
        Aggregates(service),
        HostCalls(service),
        TrafficCalls(service),
        Usage(service),
        LegacyAggregation(service),
    )
    every = [route for one in several for route in one.routes()]
    return [route._replace(handler=_open(route.handler)) for route in every]


def accepted(request: Request) -> list[str]:
    """Media types that a client takes, the best first; anything when it does not say."""
    weighed: list[tuple[float, int, str]] = []
    for one in (request.header("accept") or "*/*").lower().split(","):
        kind, *parameters = (part.strip() for part in one.split(";"))
        weight = next((part[2:] for part in parameters if part.startswith("q=")), "1")
        try:
            weighed.append((-float(weight), len(weighed), kind))
        except ValueError:
            continue
    return [kind for weight, _, kind in sorted(weighed) if weight < 0]


class MetricApp(App):
    """Answers in JSON; refusals also as a page, which is what Gnocchi sends to who does not ask for JSON."""

    async def handle(self, request: Request) -> Response:
        """See `App`."""
        request.path = SLASHES.sub("/", request.path)  # gnocchiclient writes some twice
        kinds = accepted(request)
        if JSON_TYPES.isdisjoint(kinds):
            refused = refusal(Fault(406, "Answers are application/json."))
            return page_of(refused)
        response = await super().handle(request)
        # Gnocchi's users count on pages for their own mistakes alone
        pages = PAGE_TYPES if response.status < 500 else PAGE_TYPES - JSON_TYPES
        if response.status >= 400 and kinds[0] in pages:
            return page_of(response)
        if isinstance(response.body, bytes) and 0 < len(response.body) <= SPACED_BYTES_MAX:
            response.body = msgspec.json.format(response.body, indent=0)
        return response


def make_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """The API over a service. `address` is where it is when a client does not say (`http://host:port`)."""
    return MetricApp(
        service.env,
        RouteTable(routes_of(service), not_built=NOT_BUILT),
        prefix=PREFIX,
        policy=service.metric_policy,
        authenticate=authenticate,
        address=address,
        dialect=ApiConventions(refusal),
    )
