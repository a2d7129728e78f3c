"""Audit events for the requests of all control-plane APIs.

An event never contains a request body. It takes only an action's name from the body, or the names
of entities from the parameters of an AWS Query request.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from core.api.query_protocol import FORM
from core.api.route import Route
from core.errors import Refused
from core.http.listener import SAFE_METHODS
from core.http.message import Request
from core.observability.audit import AUDIT, Operation, canonical_path

# Keys of `Request.context`.
ROUTE = "route"
ACTION = "action"  # The name of an action that shares its path with other actions.
RESOURCE_ID = "resource_id"

QUERY_ACTION = re.compile(r"[A-Za-z]{1,64}")
QUERY_LOGIN = re.compile(r"AssumeRole|GetSessionToken|GetFederationToken")
QUERY_READ = re.compile(r"Get|List|Describe|Validate")
QUERY_RESOURCES = (
    *("UserName", "GroupName", "RoleName", "RoleArn", "PolicyName", "PolicyArn", "AccessKeyId"),
    *("StackName", "ChangeSetName"),
)
# Response fields that identify a resource, in order of preference. None of them is a secret.
ID_FIELDS = (
    *("id", "uuid", "alarm_id", "access", "image_id", "reservation_id", "name"),
    *("AccessKeyId", "Arn", "Id", "StackId"),
)
IDS_MAX = 100


@dataclass
class _Deferred:
    events: list[Callable[[], None]]
    is_open: bool = True  # Child tasks inherit the variable and may outlive the block.


_DEFERRED: ContextVar[_Deferred | None] = ContextVar("deferred_audit", default=None)


@contextlib.contextmanager
def unless_refused() -> Iterator[None]:
    """Defer the events of in-process requests, and discard them if the block raises Refused.

    Use it around a shared transaction, so that the log reports no change that was rolled back. Any
    other error may follow a commit, so the events are then recorded.
    """
    deferred = _Deferred([])
    token = _DEFERRED.set(deferred)
    try:
        yield
    except Refused:
        deferred.events.clear()
        raise
    finally:
        _DEFERRED.reset(token)
        deferred.is_open = False
        for record in deferred.events:
            record()


def note_result(request: Request, body: object, location: str = "") -> None:
    """Store the IDs of the resources that a POST has created, for its audit event.

    The IDs come from the response body, or else from the end of the `Location` header.
    """
    if request.method == "POST" or FORM in request.context:
        resource_id = created_ids(body, request.path) or location.rpartition("/")[2]
        if resource_id:
            request.context[RESOURCE_ID] = resource_id


def created_ids(body: object, path: str = "") -> str:
    """Return the comma-separated IDs of the resources in the response to a request for `path`."""
    return ",".join(islice(_ids_in(body, path, depth=2), IDS_MAX))


def _ids_in(value: Any, path: str, depth: int) -> Iterator[str]:
    """Yield the ID of each resource in a response, unless the request's path already has it."""
    if isinstance(value, list):
        for item in value:
            yield from _ids_in(item, path, depth)
    elif isinstance(value, Mapping) and depth:
        segments = path.split("/")
        for field in ID_FIELDS:
            if isinstance(value.get(field), str) and value[field] not in segments:
                yield value[field]
                return
        for child in value.values():
            yield from _ids_in(child, path, depth - 1)


def is_audited(route: Route, request: Request) -> bool:
    """Return True if the request is a change or a login."""
    if action := _query_action(request):
        return bool(QUERY_LOGIN.match(action) or not QUERY_READ.match(action))
    return route.audit == "login" or (route.audit == "change" and route.method not in SAFE_METHODS)


def _query_action(request: Request) -> str:
    action: str = request.context.get(FORM, {}).get("Action", "")
    return action if QUERY_ACTION.fullmatch(action) else ""


def record_request(api: str, request: Request, status: int, time_us: int) -> None:
    """Record a finished request if it is a change or a login.

    A request that matched no route, or was redirected, has changed nothing and is not recorded.
    """
    context = request.context
    route: Route | None = context.get(ROUTE)
    if route is None or 300 <= status < 400 or not is_audited(route, request):
        return
    resource_id = context.get(RESOURCE_ID, "")
    if action := _query_action(request):
        operation = query_operation(api, action, context[FORM], resource_id)
    else:
        action = context.get(ACTION, request.method)
        path = canonical_path(request.path)
        operation = Operation(api, action, path, resource_id, route.audit == "login")
    record = partial(AUDIT.record_request, request, operation, status, time_us)
    deferred = _DEFERRED.get()
    if deferred is not None and deferred.is_open:
        deferred.events.append(record)
    else:
        record()


def query_operation(api: str, action: str, form: Mapping[str, str], resource_id: str) -> Operation:
    """Describe an action of IAM, STS or CloudFormation by the entities that it names."""
    names = " ".join(f"{name}={form[name][:256]}" for name in QUERY_RESOURCES if name in form)
    return Operation(api, action, names, resource_id, QUERY_LOGIN.match(action) is not None)
