"""Definition of the Alarming API."""

from __future__ import annotations

from core.api.app import ApiConventions
from core.api.route import Route
from core.service.context import CatalogEntry
from core.service.definition import ApiDefinition
from ringstack.services.telemetry.alarms.api.alarms import Alarms
from ringstack.services.telemetry.alarms.api.discovery import Discovery
from ringstack.services.telemetry.alarms.api.queries import Queries
from ringstack.services.telemetry.alarms.api.quotas import Quotas
from ringstack.services.telemetry.alarms.fault import error_response
from ringstack.services.telemetry.alarms.rules import POLICY
from ringstack.services.telemetry.service import Service


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Alarming API."""
    handlers = (Alarms(service), Queries(service), Quotas(service), Discovery(service))
    return [route for handler in handlers for route in handler.routes()]


API = ApiDefinition(
    "/alarming",
    POLICY,
    routes_of,
    [CatalogEntry("alarming", "aodh")],
    ApiConventions(error_response),
)
