"""Definition of the Metric API: routes and error format."""

from __future__ import annotations

import re
from functools import wraps
from typing import Any

import msgspec

from core.api.app import ApiConventions, App
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.route import Handler, Route
from core.http.server import Request, Response
from core.service.context import CatalogEntry
from core.service.definition import ApiDefinition
from ringstack.services.telemetry.accounting.routes import Usage
from ringstack.services.telemetry.collection.host_calls import HostCalls
from ringstack.services.telemetry.collection.traffic import TrafficCalls
from ringstack.services.telemetry.metrics import discovery
from ringstack.services.telemetry.metrics.aggregate_routes import Aggregates
from ringstack.services.telemetry.metrics.archive_policies import ArchivePolicies
from ringstack.services.telemetry.metrics.batches import Batches
from ringstack.services.telemetry.metrics.fault import error_response, to_html_response
from ringstack.services.telemetry.metrics.legacy_aggregation import LegacyAggregation
from ringstack.services.telemetry.metrics.metric_routes import Metrics
from ringstack.services.telemetry.metrics.resource_routes import Resources
from ringstack.services.telemetry.metrics.resource_types import ResourceTypes
from ringstack.services.telemetry.metrics.rules import POLICY
from ringstack.services.telemetry.service import Service

SLASHES = re.compile("/{2,}")
NOT_IMPLEMENTED = ("/v1/influxdb", "/v1/prometheus")
JSON_TYPES = frozenset({"application/json", "application/*", "*/*"})
HTML_TYPES = frozenset({"text/html", "text/*", "*/*"})
# Smaller responses are spaced like Gnocchi's, because users' scripts search the text.
SPACED_BYTES_MAX = 100_000


def _allow_not_found(handler: Handler) -> Handler:
    """Wrap a handler so that it may return 404 without having checked a policy rule.

    This reveals whether an ID exists, which is not secret. Clients rely on the 404 to detect that
    they must create a resource.
    """

    @wraps(handler)
    async def wrapper(call: ApiRequest) -> Any:
        call.not_found_is_public = True
        return await handler(call)

    return wrapper


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Metric API."""
    all_routes = discovery.routes()
    for handlers in (
        *(ArchivePolicies, ResourceTypes, Resources, Metrics, Batches, Aggregates),
        *(HostCalls, TrafficCalls, Usage, LegacyAggregation),
    ):
        all_routes += handlers(service).routes()
    return [route._replace(handler=_allow_not_found(route.handler)) for route in all_routes]


def accepted_types(request: Request) -> list[str]:
    """Return the accepted media types, most preferred first; `*/*` by default."""
    weighted: list[tuple[float, int, str]] = []
    for media_range in (request.header("accept") or "*/*").lower().split(","):
        kind, *parameters = (part.strip() for part in media_range.split(";"))
        weight = next((part[2:] for part in parameters if part.startswith("q=")), "1")
        try:
            weighted.append((-float(weight), len(weighted), kind))
        except ValueError:
            continue
    return [kind for weight, _, kind in sorted(weighted) if weight < 0]


class MetricApp(App):
    """Metric API application.

    Like Gnocchi, it sends errors as HTML unless the client requests JSON.
    """

    async def handle(self, request: Request) -> Response:
        request.path = SLASHES.sub("/", request.path)  # gnocchiclient doubles some slashes.
        media_types = accepted_types(request)
        if JSON_TYPES.isdisjoint(media_types):
            rejection = error_response(Fault(406, "Only application/json responses are available."))
            return to_html_response(rejection)
        response = await super().handle(request)
        # Gnocchi's clients expect HTML by default only for client errors.
        html_types = HTML_TYPES if response.status < 500 else HTML_TYPES - JSON_TYPES
        if response.status >= 400 and media_types[0] in html_types:
            return to_html_response(response)
        if isinstance(response.body, bytes) and 0 < len(response.body) <= SPACED_BYTES_MAX:
            response.body = msgspec.json.format(response.body, indent=0)
        return response


API = ApiDefinition(
    "/metric",
    POLICY,
    routes_of,
    [CatalogEntry("metric", "gnocchi")],
    ApiConventions(error_response),
    NOT_IMPLEMENTED,
    MetricApp,
)
