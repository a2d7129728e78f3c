"""Assembly of the Alarming API application."""

from __future__ import annotations

from core.api.app import ApiConventions, App, Authenticate
from core.api.route import Route, RouteTable
from meterd.alarms.api.alarms import Alarms
from meterd.alarms.api.discovery import Discovery
from meterd.alarms.api.queries import Queries
from meterd.alarms.api.quotas import Quotas
from meterd.alarms.fault import error_response
from meterd.service import Service

PREFIX = "/alarming"


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Alarming API."""
    handlers = (Alarms(service), Queries(service), Quotas(service), Discovery())
    return [route for handler in handlers for route in handler.routes()]


def create_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """Build the Alarming API application.

    `address` (`http://host:port`) is the base URL for requests that do not name a host.
    """
    return App(
        service.env,
        RouteTable(routes_of(service)),
        prefix=PREFIX,
        policy=service.alarm_policy,
        authenticate=authenticate,
        address=address,
        conventions=ApiConventions(error_response),
    )
