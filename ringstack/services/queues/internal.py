"""The API through which this cloud's daemons put messages into queues and topics.

No relay leads here, so requests are not authenticated. `core.rpc.queue_events` is the client.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import msgspec

from core.auth.issuer import Issuer
from core.aws.authenticator import Authenticator
from core.aws.principal import ACCOUNT_PREFIX, Principal
from core.decoding import DECODE_ERRORS
from core.errors import Forbidden, NotFound, OverQuota, Refused, RingstackError
from core.http.message import Request, Response
from core.rpc.queue_events import EVENTS_PATH, POST_PATH, BucketEvents, Document
from ringstack.services.queues.aws.accounts import AccountDirectory, Arn, parse_arn
from ringstack.services.queues.aws.authorization import (
    Caller,
    Resource,
    Source,
    is_allowed,
    may_deliver,
)
from ringstack.services.queues.engine import queues, subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import Queue, Subscription, Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sns import queue_delivery
from ringstack.services.queues.sns.publisher import Publisher
from ringstack.services.queues.zaqar import metadata
from ringstack.services.queues.zaqar.issuers import url_expiry_us
from ringstack.services.queues.zaqar.posting import post_document
from ringstack.services.queues.zaqar.signed_urls import Grant

S3_PRINCIPAL = "s3.amazonaws.com"
S3_SUBJECT = "Amazon S3 Notification"
_STATUSES = ((NotFound, 404), (Forbidden, 403), (OverQuota, 429), (Refused, 400))


class InternalApi:
    """The handler of calls from other daemons. An error is a JSON object with code and message."""

    def __init__(self, service: QueueService, authenticator: Authenticator, region: str) -> None:
        self._service = service
        self._authenticator = authenticator
        self._accounts = AccountDirectory(authenticator)
        self._region = region
        self._publisher = Publisher(service, authenticator, region)
        self._routes: Mapping[str, Callable[[Request, bytes], Awaitable[object]]] = {
            EVENTS_PATH: self._deliver_events,
            POST_PATH: self._post,
            queue_delivery.PATH: self._deliver_notification,
        }

    async def handle(self, request: Request, body: bytes) -> Response:
        """Serve a call. Only `OwnedElsewhere` propagates."""
        try:
            if request.path not in self._routes:
                # Not 404, which means that a destination is missing.
                return _error(501, "NoSuchRoute", f"There is no internal route {request.path}.")
            return _json(200, await self._routes[request.path](request, body))
        except DECODE_ERRORS as error:
            return _error(400, "BadRequest", str(error))
        except RingstackError as error:
            status = next((status for kind, status in _STATUSES if isinstance(error, kind)), 503)
            return _error(status, error.code, error.message)

    async def _deliver_events(self, request: Request, body: bytes) -> object:
        events = msgspec.json.decode(body, type=BucketEvents)
        project, arn = self._service.project_for(request, events.project_id), parse_arn(events.arn)
        if arn is None:
            raise Refused("BadRequest", f"{events.arn} is not the ARN of a queue or a topic.")
        # A separate allowance keeps a burst of uploads from throttling the project's consumers.
        with self._service.throttle.admit(f"{events.source_project_id}/events"):
            account = await self._accounts.number_of(events.source_project_id)
            if events.sender is not None and arn.account != account:
                raise NotFound("NotFound", f"The project has no topic {events.arn}.")
            principal, subject = events.sender or (S3_PRINCIPAL, S3_SUBJECT)
            authorize = partial(_authorize, events, principal, account)
            if arn.service == "sqs":
                await project.run(partial(_send, arn.name, events.bodies, authorize))
            else:
                for message in events.bodies:
                    await self._publisher.publish(project, arn.name, message, subject, authorize)
        return {}

    async def _deliver_notification(self, request: Request, body: bytes) -> object:
        message = msgspec.json.decode(body, type=queue_delivery.QueueMessage)
        project = self._service.project_for(request, message.project_id)
        await project.run(lambda transaction: queue_delivery.accept(transaction, message))
        return {}

    async def _post(self, request: Request, body: bytes) -> object:
        document = msgspec.json.decode(body, type=Document)
        project = self._service.project_for(request, document.project_id)
        account = await self._accounts.number_of(project.id)
        arn = Arn("sqs", self._region, account, document.queue)
        if document.signed_url is not None:
            grant = await project.run(partial(_verify_url, document))
            try:
                await url_expiry_us(self._authenticator, grant, document.signed_url.signature)
            except Refused as error:
                raise Forbidden("BadSignature", error.message) from None
        issuer = ""
        if self._authenticator.checks_issuers():
            issuer = Issuer(project.id, document.user_id).encode()
        return {"message_id": await project.run(partial(_post, document, arn, issuer))}


def _authorize(
    events: BucketEvents, principal: str, account: str, destination: Queue | Topic
) -> None:
    """Raise Forbidden unless a destination accepts a bucket's events."""
    if destination.fifo:
        raise Forbidden("AccessDenied", f"{events.arn} is a FIFO destination.")
    action = "sqs:SendMessage" if isinstance(destination, Queue) else "sns:Publish"
    # Without its project, the bucket is treated like the bucket of another project.
    project_id = "" if events.needs_grant else events.source_project_id
    source = Source(principal, events.source_arn, project_id, account)
    resource = Resource(events.arn, events.project_id, destination.attributes, destination.tags)
    if not may_deliver(source, action, resource):
        text = f"The policy of {events.arn} does not allow {action} from {events.source_arn}."
        raise Forbidden("AccessDenied", text)


def _send(
    name: str, bodies: list[str], authorize: Callable[[Queue], None], transaction: Transaction
) -> None:
    """Send events to a queue. They are small, and exempt from its `MaximumMessageSize`."""
    queue = queues.get(transaction, name)
    authorize(queue)
    for body in bodies:
        payload = encode_payload(Payload(body, sender=S3_PRINCIPAL))
        subscriptions.post(transaction, queue, Outgoing(payload))


def _verify_url(document: Document, transaction: Transaction) -> Grant:
    signed = document.signed_url
    assert signed is not None
    grant = Grant(signed.paths, signed.methods, document.project_id, signed.expires)
    try:
        grant.verify(transaction, signed.signature, "POST", f"/v2/queues/{document.queue}/messages")
    except Refused:
        raise Forbidden("BadSignature", "the signed URL is invalid or has expired") from None
    return grant


def _post(document: Document, arn: Arn, issuer: str, transaction: Transaction) -> str:
    if document.signed_url is not None:
        _verify_url(document, transaction)  # Again, because the queue may have been replaced.
    if (queue := queues.find(transaction, document.queue)) is not None:
        # As for the holder of a signed URL, a policy applies if it denies all callers.
        principal = Principal(ACCOUNT_PREFIX + document.project_id, operator=True)
        caller = Caller(
            document.project_id,
            principal._replace(number=arn.account),
            lambda: {"aws:securetransport": ("true",)},
        )
        resource = Resource(str(arn), document.project_id, queue.attributes, queue.tags)
        if not is_allowed(caller, "sqs:SendMessage", resource):
            raise Forbidden("AccessDenied", f"the policy of queue {queue.name} denies the post")
    if document.subscribers:
        _subscribe(transaction, document, issuer)
    return post_document(transaction, document.queue, document.body, document.ttl_s)


def _subscribe(transaction: Transaction, document: Document, issuer: str) -> None:
    """Create a document's queue, and those of its subscriptions that do not exist."""
    metadata.ensure_queue(transaction, document.queue)
    source = subscriptions.queue_source(document.queue)
    existing = {entry.endpoint for entry in subscriptions.listing(transaction, source)}
    expires_ms = transaction.start_ms + document.subscription_ttl_s * 1000
    attributes = {"options": "{}", "ttl": str(document.subscription_ttl_s)}
    for url in document.subscribers:
        if url not in existing:
            scheme = url.partition(":")[0].lower()
            subscription = Subscription(
                source, "", scheme, url, 0, expires_ms, confirmed=True, attributes=attributes
            )
            subscriptions.create(transaction, msgspec.structs.replace(subscription, issuer=issuer))


def _json(status: int, document: object) -> Response:
    return Response(status, [("Content-Type", "application/json")], msgspec.json.encode(document))


def _error(status: int, code: str, message: str) -> Response:
    return _json(status, {"code": code, "message": message})
