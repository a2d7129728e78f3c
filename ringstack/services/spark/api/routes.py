"""The operations of the EMR Serverless API, and its error format."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from core.api.call import ApiRequest
from core.api.error_formats import json_error
from core.api.fault import Fault, bad_request
from core.api.query_protocol import QueryFault
from core.api.route import Route
from core.http.server import Response
from core.service.quota_routes import QuotaRoutes
from ringstack.services.spark.api import applications, job_runs, submission, tags
from ringstack.services.spark.rules import CHANGE, READ, READ_SECRETS
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import QUOTA

BODY_BYTES_MAX = 128 * 1024
APPLICATION = "/applications/{application_id}"
RUN = APPLICATION + "/jobruns/{run_id}"
SESSION = APPLICATION + "/sessions/{session_id}"
Handler = Callable[[Service, ApiRequest], Awaitable[Any]]
PAGED = ("maxResults", "nextToken")

# For each operation: the method, the path, the handler and the query parameters.
# An operation without a handler is rejected.
OPERATIONS: dict[str, tuple[str, str, Handler | None, *tuple[str, ...]]] = {
    "CreateApplication": ("POST", "/applications", applications.create),
    "ListApplications": ("GET", "/applications", applications.index, "states", *PAGED),
    "GetApplication": ("GET", APPLICATION, applications.show),
    "UpdateApplication": ("PATCH", APPLICATION, applications.update),
    "DeleteApplication": ("DELETE", APPLICATION, applications.delete),
    "StartApplication": ("POST", APPLICATION + "/start", applications.start),
    "StopApplication": ("POST", APPLICATION + "/stop", applications.stop),
    "StartJobRun": ("POST", APPLICATION + "/jobruns", submission.start_job_run),
    "ListJobRuns": (
        *("GET", APPLICATION + "/jobruns", job_runs.index),
        *("states", "mode", "createdAtAfter", "createdAtBefore", *PAGED),
    ),
    "GetJobRun": ("GET", RUN, job_runs.show, "attempt"),
    "CancelJobRun": ("DELETE", RUN, job_runs.cancel),
    "ListJobRunAttempts": ("GET", RUN + "/attempts", job_runs.attempts, "maxResults"),
    "ListTagsForResource": ("GET", "/tags/{arn}", tags.show),
    "TagResource": ("POST", "/tags/{arn}", tags.add),
    "UntagResource": ("DELETE", "/tags/{arn}", tags.remove, "tagKeys"),
    "GetDashboardForJobRun": ("GET", RUN + "/dashboard", None),
    "GetResourceDashboard": ("GET", APPLICATION + "/dashboard", None),
    "StartSession": ("POST", APPLICATION + "/sessions", None),
    "ListSessions": ("GET", APPLICATION + "/sessions", None),
    "GetSession": ("GET", SESSION, None),
    "TerminateSession": ("DELETE", SESSION, None),
    "GetSessionEndpoint": ("GET", SESSION + "/endpoint", None),
    "GetJobRunOutput": ("GET", RUN + "/output", job_runs.output),  # An extension.
}
RULES = {"GetJobRunOutput": READ_SECRETS}  # Other operations have the rule of their method.
ERROR_TYPES = {
    401: "UnrecognizedClientException",
    402: "ServiceQuotaExceededException",
    403: "AccessDeniedException",
    404: "ResourceNotFoundException",
    409: "ConflictException",
}


def error_response(fault: Fault) -> Response:
    """Return the response for a fault in the `rest-json` protocol."""
    fallback = "InternalServerException" if fault.status >= 500 else "ValidationException"
    code = fault.code if isinstance(fault, QueryFault) else ERROR_TYPES.get(fault.status, fallback)
    response = json_error(fault, {"message": fault.message})
    response.headers.append(("x-amzn-ErrorType", code))
    return response


async def _handle(service: Service, operation: str, call: ApiRequest) -> Any:
    call.allow()
    _, _, handler, *parameters = OPERATIONS[operation]
    if not handler:
        raise bad_request(f"The operation {operation} is not supported.")
    for name, _ in call.query.fields:
        if name not in parameters:
            raise bad_request(f"The parameter {name[:80]} of {operation} is not supported.")
    return await handler(service, call)


def routes_of(service: Service) -> list[Route]:
    """Return the routes. The authenticator reads the body, because the signature covers it."""
    return [
        Route(
            method,
            path,
            RULES.get(operation, READ if method == "GET" else CHANGE),
            partial(_handle, service, operation),
            streams=True,
        )
        for operation, (method, path, *_) in OPERATIONS.items()
    ]


def quota_routes_of(service: Service) -> list[Route]:
    """Return the routes of the quotas, which Amazon's API does not have."""
    return QuotaRoutes(service.database, QUOTA).routes("/v1/quotas", "quota:get", "quota:update")
