"""The audit events of SQS and SNS. Reads and operations on messages are only in the access log."""

from __future__ import annotations

import re

from core.aws.audit import OPERATION
from core.http.message import Request
from core.observability.audit import Operation
from ringstack.services.queues.aws.accounts import Arn

_UNAUDITED = re.compile(r"Get|List|Publish|(Send|Receive|Delete|Change)Message")


def mark_action(request: Request, service: str, action: str) -> None:
    """Give a request an audit event if its action, which must exist, is a change."""
    if not _UNAUDITED.match(action):
        request.context[OPERATION] = Operation(service, action, "")


def name_resource(request: Request, arn: Arn) -> None:
    """Add the first queue or topic that a request addresses to its audit event, if it has one."""
    operation: Operation | None = request.context.get(OPERATION)
    if operation is not None and not operation.resource:
        with_resource = operation._replace(resource=f"Name={arn.name}", resource_id=str(arn))
        request.context[OPERATION] = with_resource
