"""The Alarming API put together: routes under their prefix."""

from __future__ import annotations

from core.api.app import ApiConventions, App, Authenticate
from core.api.route import Route, RouteTable
from meterd.alarms.api.alarms import Alarms
from meterd.alarms.api.discovery import Discovery
from meterd.alarms.api.queries import Queries
from meterd.alarms.api.quotas import Quotas
from meterd.alarms.fault import refusal
from meterd.service import Service

PREFIX = "/alarming"


def routes_of(service: Service) -> list[Route]:
    """Every operation of the Alarming API."""
    several = (Alarms(service), Queries(service), Quotas(service), Discovery())
    return [route for one in several for route in one.routes()]


def make_app(service: Service, authenticate: Authenticate, address: str) -> App:
    """The API over a service. `address` is where it is when a client does not say (`http://host:port`)."""
    return App(
        service.env,
        RouteTable(routes_of(service)),
        prefix=PREFIX,
        policy=service.alarm_policy,
        authenticate=authenticate,
        address=address,
        dialect=ApiConventions(refusal),
    )
