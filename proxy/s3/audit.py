"""Selection of the S3 requests that the audit log records."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from core.aws.audit import OPERATION
from core.http.message import Request
from core.observability.audit import Operation
from proxy.replication import targets
from proxy.s3.operations import control
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import BUCKET, Target, operation_of, parameters

# These address a bucket, but change only objects.
OBJECT_WRITES = frozenset({"DeleteObjects", "PostObject"})


def mark_bucket_change(
    request: Request, pairs: Sequence[tuple[str, str]], target_of: Callable[[Request], Target]
) -> None:
    """Mark a PUT, POST or DELETE for the audit log if it changes a bucket.

    Call this before authentication, so that refused attempts are recorded too.
    """
    try:
        if control.is_control_request(request.path, request.headers):
            operation, target = control.operation_of(request.method, request.path)
            action = operation.action
        else:
            target = target_of(request)
            if not target.bucket and targets.QUERY in (query := parameters(pairs)):
                action = f"{request.method.title()}ReplicationTarget"
                request.context[OPERATION] = Operation("s3", action, query.get("id", ""))
            if target.level != BUCKET:
                return
            action = operation_of(request.method, BUCKET, parameters(pairs), request.headers)
    except S3Error:  # The request names no operation, and is rejected later.
        return
    if action not in OBJECT_WRITES:
        request.context[OPERATION] = Operation("s3", action, target.bucket)
