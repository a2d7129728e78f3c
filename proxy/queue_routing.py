"""Recognition of SQS and SNS requests on the object port, and the start of the queue daemon.

Most AWS clients use a single endpoint for all services. The credential scope of the signature
names the service.
"""

from __future__ import annotations

import asyncio
import logging
import re

from core.errors import RingstackError
from core.http.message import Request
from core.rpc import queue_wire
from core.rpc.queue_client import QueueClient
from store.contract import Store
from store.record import ListQuery

log = logging.getLogger("ringstack.queue")

CHECK_INTERVAL_S = 20.0
RETRY_S = 1.0
_HEADER_SCOPE = re.compile(rb"/(sqs|sns)/aws4_request")
_QUERY_SCOPE = re.compile(r"(?:^|&)X-Amz-Credential=[^&]*(?:/|%2[Ff])(sqs|sns)(?:/|%2[Ff])aws4_")
_UNSIGNED_ACTION = re.compile(r"(?:^|&)Action=(?:ConfirmSubscription|Unsubscribe)(?:&|$)")
_CERTIFICATE_PATH = re.compile(r"/SimpleNotificationService-[^/]*\.pem")


def queue_api_of(request: Request) -> str:
    """Return "sqs" or "sns" if a request is for that service, otherwise an empty string."""
    authorization = request.headers.get(b"authorization")
    if authorization is not None:
        header_scope = _HEADER_SCOPE.search(authorization)
        return header_scope[1].decode() if header_scope else ""
    query = request.query
    if "X-Amz-Credential=" in query:
        query_scope = _QUERY_SCOPE.search(query)
        return query_scope[1] if query_scope else ""
    if request.headers.get(b"x-amz-target", b"").startswith(b"AmazonSQS."):
        return queue_wire.SQS  # Unsigned. An SQS client cannot parse the error of S3.
    if request.path == "/":
        return queue_wire.SNS if _UNSIGNED_ACTION.search(query) and "Arn=" in query else ""
    is_certificate = request.method == "GET" and _CERTIFICATE_PATH.fullmatch(request.path)
    return queue_wire.SNS if is_certificate and not query else ""


async def start_daemon_when_needed(store: Store, queues: QueueClient) -> None:
    """Start this node's queue daemon once any project has queues or topics.

    Deliveries and the expiry of messages then resume after a restart, even without a request.
    """
    while not queues.link.up:
        try:
            page = await store.list_container_records(queue_wire.ACCOUNT, ListQuery(limit=1))
        except RingstackError as error:
            log.debug("could not list the projects that have queues: %s", error.message)
            await asyncio.sleep(RETRY_S)
            continue
        if page.records:
            queues.link.start()
            return
        await asyncio.sleep(CHECK_INTERVAL_S)
