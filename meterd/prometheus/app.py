"""Assembly of the Prometheus API application under its URL prefix."""

from __future__ import annotations

from core.api.app import ApiConventions, App, Authenticate
from core.api.route import Route, RouteTable
from meterd.prometheus.api import Prometheus
from meterd.prometheus.fault import error_response
from meterd.service import Service

PREFIX = "/prometheus"
NOT_IMPLEMENTED = (
    *(
        "/api/v1/alertmanagers",
        "/api/v1/alerts",
        "/api/v1/rules",
        "/api/v1/targets",
        "/api/v1/admin",
    ),
    *("/api/v1/query_exemplars", "/api/v1/format_query", "/api/v1/parse_query", "/api/v1/read"),
)


def routes_of(service: Service) -> list[Route]:
    """Return the routes of all implemented Prometheus API operations."""
    return Prometheus(service).routes()


def create_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Create the Prometheus API application.

    `address` (`http://host:port`) is the base URL to use when a request does not specify one.
    """
    return App(
        service.env,
        RouteTable(routes_of(service), unimplemented=NOT_IMPLEMENTED),
        prefix=PREFIX,
        policy=service.series_policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(error_response, cross_origin=True),
    )
