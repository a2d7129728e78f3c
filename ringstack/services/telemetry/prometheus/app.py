"""Definition of the Prometheus API."""

from __future__ import annotations

from authd.identity_api import IdentityAPI
from core.api.app import ApiConventions
from core.service.context import CatalogEntry
from core.service.definition import ApiDefinition
from ringstack.services.telemetry.prometheus.api import Prometheus
from ringstack.services.telemetry.prometheus.fault import error_response
from ringstack.services.telemetry.prometheus.rules import POLICY
from ringstack.services.telemetry.service import Service

NOT_IMPLEMENTED = (
    *("/api/v1/alertmanagers", "/api/v1/alerts", "/api/v1/rules", "/api/v1/targets"),
    *("/api/v1/admin", "/api/v1/query_exemplars", "/api/v1/format_query"),
    *("/api/v1/parse_query", "/api/v1/read"),
)


API = ApiDefinition[Service](
    "/prometheus",
    POLICY,
    lambda service: Prometheus(service).routes(),
    [CatalogEntry("metric-storage", "prometheus")],
    ApiConventions(error_response, cross_origin=True),
    NOT_IMPLEMENTED,
    authenticator=lambda context, by_token: context.require(IdentityAPI).basic_authenticator(
        by_token
    ),
)
