"""The HTTP front of Zaqar: routing, authentication, authorization and errors.

A caller has a Keystone token or a signed URL. Each route names the equivalent SQS action, so that
a queue's policy denies the same operations in both APIs.
"""

from __future__ import annotations

import logging
import re
import uuid
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import compress
from urllib.parse import parse_qs

import msgspec

from core.api.fault import JSON, Fault, unauthorized
from core.api.route import OWN, PUBLIC, Route, RouteTable, decode_segment
from core.auth.access_rules import permits
from core.auth.key_scope import STACK_USER_ROLE
from core.aws.audit import OPERATION, name_account, name_caller
from core.aws.authenticator import Authenticator
from core.aws.caller import Identity
from core.aws.condition_values import common_context
from core.aws.principal import ACCOUNT_PREFIX, Principal
from core.cooperative_yield import yield_to_others
from core.errors import Corrupt, Forbidden, NotFound, OverQuota, Refused, Unavailable
from core.http.message import Request, Response, with_retry_after
from core.observability import audit, request_scope
from core.observability.audit import canonical_path
from core.timestamps import TIME_US_MAX
from ringstack.services.queues.aws import authorization
from ringstack.services.queues.aws.accounts import Arn
from ringstack.services.queues.engine import queues, subscriptions
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.storage.project import Project
from ringstack.services.queues.zaqar import discovery, metadata, posting, signed_urls
from ringstack.services.queues.zaqar import message_operations as message
from ringstack.services.queues.zaqar import queue_operations as queue
from ringstack.services.queues.zaqar import subscription_operations as subscription
from ringstack.services.queues.zaqar.call import (
    Call,
    Reply,
    ZaqarError,
    forbidden,
    invalid,
    not_found,
)
from ringstack.services.queues.zaqar.issuers import url_expiry_us

log = logging.getLogger("ringstack.queue")

SERVICE_TYPE = "messaging"
Operation = Callable[[Transaction, Call], Reply]

_QUEUE = "/v2/queues/{name}"
# The method, the path, the SQS action and the operation of each route that reads or changes queues.
OPERATIONS: tuple[tuple[str, str, str, Operation], ...] = (
    ("GET", "/v2/queues", "ListQueues", queue.list_queues),
    ("GET", _QUEUE, "GetQueueAttributes", queue.show),
    ("PUT", _QUEUE, "CreateQueue", queue.create),
    ("PATCH", _QUEUE, "SetQueueAttributes", queue.update),
    ("DELETE", _QUEUE, "DeleteQueue", queue.delete),
    ("GET", _QUEUE + "/stats", "GetQueueAttributes", queue.stats),
    ("POST", _QUEUE + "/purge", "PurgeQueue", queue.purge),
    ("POST", _QUEUE + "/share", "AddPermission", signed_urls.share),
    ("POST", _QUEUE + "/messages", "SendMessage", message.post),
    ("GET", _QUEUE + "/messages", "ReceiveMessage", message.list_messages),
    ("DELETE", _QUEUE + "/messages", "DeleteMessage", message.delete_many),
    ("GET", _QUEUE + "/messages/{id}", "ReceiveMessage", message.show),
    ("DELETE", _QUEUE + "/messages/{id}", "DeleteMessage", message.delete),
    ("POST", _QUEUE + "/claims", "ReceiveMessage", message.create_claim),
    ("GET", _QUEUE + "/claims/{id}", "ReceiveMessage", message.show_claim),
    ("PATCH", _QUEUE + "/claims/{id}", "ChangeMessageVisibility", message.renew_claim),
    ("DELETE", _QUEUE + "/claims/{id}", "ChangeMessageVisibility", message.release_claim),
    ("GET", _QUEUE + "/subscriptions", "GetQueueAttributes", subscription.list_subscriptions),
    ("POST", _QUEUE + "/subscriptions", "SetQueueAttributes", subscription.create),
    ("GET", _QUEUE + "/subscriptions/{id}", "GetQueueAttributes", subscription.show),
    ("PATCH", _QUEUE + "/subscriptions/{id}", "SetQueueAttributes", subscription.update),
    ("DELETE", _QUEUE + "/subscriptions/{id}", "SetQueueAttributes", subscription.delete),
    ("PUT", _QUEUE + "/subscriptions/{id}/confirm", "SetQueueAttributes", subscription.confirm),
)
# These are refused with 404, because python-zaqarclient treats 501 as a success.
_UNSUPPORTED = {
    r"/v1(\.\d)?": "Version 1 of the Messaging API is not supported. Use /v2.",
    "/v2/pools": "Pools are not supported. All queues are stored on the ring.",
    "/v2/flavors": "Flavors are not supported. All queues are stored on the ring.",
    "/v2/topics": "Zaqar topics are not supported. Use SNS topics, or subscribe to a queue.",
}
_PROJECT_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")
_ACCEPTS_JSON = re.compile(r"application/json|application/\*|\*/\*")
_STACK_USER_ACTIONS = frozenset({"SendMessage", "ReceiveMessage", "DeleteMessage"})
# The stack users of a project share one quota, so one guest must not be able to exhaust it.
STACK_USER_MESSAGES_MAX, STACK_USER_BYTES_MAX = 400, 2**20
_READ_METHODS = frozenset({"GET", "HEAD"})
_GRANTING = (signed_urls.share, subscription.create, subscription.update)


class ZaqarApi:
    """The Messaging API v2."""

    def __init__(self, service: QueueService, authenticator: Authenticator, region: str) -> None:
        self._service = service
        self._authenticator = authenticator
        self._region = region
        routes = [
            Route("GET", "/", PUBLIC, self._versions),
            Route("GET", "/v2", OWN, self._home),
            Route("GET", "/v2/ping", OWN, self._ping),
            Route("GET", "/v2/health", OWN, self._health),
        ]
        for method, path, action, operation in OPERATIONS:
            handler: Callable[..., Awaitable[Response]] = partial(self._serve, action, operation)
            routes.append(Route(method, path, action, handler))
        self.routes = RouteTable(routes)

    async def handle(self, request: Request, body: bytes) -> Response:
        """Return the response to a request, or raise OwnedElsewhere."""
        try:
            _check_request(request)
            route, variables = self.routes.find(request.method, _raw_path(request))
            handler: Callable[..., Awaitable[Response]] = route.handler
            if route.rule in {PUBLIC, OWN}:
                return await handler(request)
            if request.method not in _READ_METHODS and "Message" not in route.rule:
                event = audit.Operation(SERVICE_TYPE, request.method, canonical_path(request.path))
                request.context[OPERATION] = event
            return await handler(request, body, variables)
        except Corrupt as error:
            log.error("a Zaqar request failed: %s", error.message)
            return error_response(Fault(500, "The project's queues are damaged."))
        except (Refused, Unavailable) as error:
            return error_response(error)

    async def _versions(self, request: Request) -> Response:
        endpoint = request.site + request.context.get("prefix", "")
        return Response(300, [JSON], msgspec.json.encode(discovery.versions(endpoint)))

    async def _home(self, request: Request) -> Response:
        await self._identify(request)
        headers = [("Content-Type", "application/json-home"), ("Cache-Control", "max-age=86400")]
        return Response(200, headers, msgspec.json.encode(discovery.home()))

    async def _ping(self, request: Request) -> Response:
        await self._identify(request)
        return Response(204)

    async def _health(self, request: Request) -> Response:
        identity = await self._identify(request)
        if not identity.admin and "admin" not in _roles(identity):
            raise forbidden()
        with self._service.throttle.admit(identity.account.removeprefix(ACCOUNT_PREFIX)):
            health: dict[str, object] = {"storage_reachable": True}
            try:
                await self._service.backend.objects.volumes("", 1)
            except Unavailable as error:
                health = {"storage_reachable": False, "error": error.message}
        return Response(200, [JSON], msgspec.json.encode(health))

    async def _identify(self, request: Request) -> Identity:
        """Return the caller that the request's token identifies, or raise a 401 fault."""
        request.context[request_scope.ACTOR] = request_scope.FAILED_ACTOR
        if not (token := request.header("x-auth-token")):
            raise unauthorized()
        try:
            identity = await self._authenticator.identify(token)
        except Refused:
            raise unauthorized() from None
        name_caller(request, identity, request_scope.TOKEN)
        if not _may_request(identity, request.method, _raw_path(request)):
            raise unauthorized()
        return identity

    async def _authenticate(
        self, request: Request, action: str, name: str, *, is_signed: bool
    ) -> Identity:
        """Return a caller whose role permits the route's SQS action.

        For a signed URL, return a member without a user. The operation verifies the signature.
        """
        project_id = request.header("x-project-id")
        if is_signed:
            request.context[request_scope.ACTOR] = request_scope.FAILED_ACTOR
            if not _PROJECT_ID.fullmatch(project_id or ""):
                raise signed_urls.rejected()
            return Identity("", f"{ACCOUNT_PREFIX}{project_id}")
        identity = await self._identify(request)
        if not identity.account:
            raise forbidden("The token is not scoped to a project.")
        if project_id and ACCOUNT_PREFIX + project_id != identity.account:
            raise forbidden("The header X-Project-Id does not name the project of the token.")
        may_read = identity.reader and authorization.is_read_only(f"sqs:{action}")
        # The guest of a stack resource may use the one queue that is named after its user.
        is_member = identity.is_member or (
            STACK_USER_ROLE in _roles(identity)
            and action in _STACK_USER_ACTIONS
            and name == identity.principal.user_id
        )
        # IAM policies name no Zaqar actions, so an IAM user or role has no access.
        if identity.iam.policies is not None or not (is_member or may_read):
            raise forbidden()
        return identity

    async def _serve(
        self,
        action: str,
        operation: Operation,
        request: Request,
        body: bytes,
        variables: dict[str, str],
    ) -> Response:
        signature = request.header("url-signature")
        identity = await self._authenticate(
            request, action, variables.get("name", ""), is_signed=signature is not None
        )
        project_id = identity.account.removeprefix(ACCOUNT_PREFIX)
        # A forged signature must not use up the limits of the project's members or signed URLs.
        admit = self._service.throttle.admit
        with admit(project_id if signature is None else f"anonymous {request.peer}"):
            number = await self._authenticator.number_of(identity.account)
            if signature is not None and not number:
                raise signed_urls.rejected()
            principal = identity.principal._replace(number=number, operator=True)
            call = self._call(request, body, variables, identity, principal)
            project = self._service.project_for(request, project_id)

            def verify(transaction: Transaction) -> None:
                if signature is not None:
                    grant = _grant_of(request, project_id)
                    grant.verify(transaction, signature, request.method, call.path)

            if signature is not None:
                await project.run(verify)
                grant = _grant_of(request, project_id)
                call.issuer = signed_urls.issuer_in(signature)
                call.grants_end_us = await url_expiry_us(self._authenticator, grant, signature)
                self._service.throttle.take(f"{project_id}/url")
                name_account(request, identity.account, request_scope.PRESIGNED)
            elif operation in _GRANTING or not (identity.is_member or identity.reader):
                await self._set_issuer(call, identity)

            def authorized(transaction: Transaction) -> Reply:
                verify(transaction)  # Again, because the queue may have been replaced.
                if call.name and queues.find(transaction, call.name) is None:
                    metadata.check_name(call.name)
                call.authorize(transaction, action, call.name)
                reply = operation(transaction, call)
                if action == "SendMessage" and signature is None and not identity.is_member:
                    _check_stack_user_limits(transaction, call.name)
                return reply

            return await _respond(project, await project.run(authorized))

    async def _set_issuer(self, call: Call, identity: Identity) -> None:
        """Record the caller as the issuer of new grants, or raise a 401 fault if it has ended.

        This also ends a stack user's token, which no revocation of the stack's owner matches.
        """
        if self._authenticator.checks_issuers():
            call.issuer = identity.issuer.encode()
            call.grants_end_us = await self._authenticator.issuer_expiry_us(identity.issuer)
            if not call.grants_end_us:
                raise unauthorized()

    def _call(
        self,
        request: Request,
        body: bytes,
        variables: dict[str, str],
        identity: Identity,
        principal: Principal,
    ) -> Call:
        if len(body) > metadata.POST_BYTES_MAX:
            raise invalid(
                f"Message collection size is too large. Max size {metadata.POST_BYTES_MAX}"
            )
        context = partial(
            common_context,
            self._service.env.wall_us(),
            request.peer,
            is_secure=request.scheme == "https",
            tls_version=request.tls_version,
            referer=request.header("referer"),
            user_agent=request.header("user-agent"),
        )
        project_id = identity.account.removeprefix(ACCOUNT_PREFIX)
        caller = authorization.Caller(project_id, principal, context)
        return Call(
            project_id=project_id,
            path=decode_segment(_raw_path(request)).rstrip("/"),
            name=variables.get("name", ""),
            arn=str(Arn("sqs", self._region, principal.number, variables.get("name", ""))),
            item_id=variables.get("id", ""),
            query=parse_qs(request.query),
            content_type=_content_type(request),
            body=body,
            client=_client_id(request),
            user_id=principal.user_id,
            route=subscriptions.parse_route(request.header(subscriptions.ROUTE_HEADER)),
            authorize=partial(self._check_policy, caller),
            may_request=partial(_may_request, identity),
            is_member=identity.is_member and bool(principal.user_id),
            issuer="",
            grants_end_us=TIME_US_MAX,
        )

    def _check_policy(
        self, caller: authorization.Caller, transaction: Transaction, action: str, name: str
    ) -> None:
        record = queues.find(transaction, name)
        if record is None or not record.attributes.get(authorization.POLICY):
            return
        arn = str(Arn("sqs", self._region, caller.account, name))
        resource = authorization.Resource(arn, caller.project_id, record.attributes, record.tags)
        if not authorization.is_allowed(caller, f"sqs:{action}", resource):
            raise forbidden(f"The policy of queue {name} denies sqs:{action}.")


def error_response(error: Refused | Unavailable) -> Response:
    """Return the response with Zaqar's error document."""
    if isinstance(error, Unavailable):
        description = f"{error.message} Please try again in a few seconds."
        error = ZaqarError(503, "Service temporarily unavailable", description)
    elif isinstance(error, OverQuota):
        error = ZaqarError(403, "Quota exceeded", error.message)
    elif not isinstance(error, Fault):
        kinds = {NotFound: not_found, Forbidden: forbidden}
        error = kinds.get(type(error), invalid)(error.message)
    title = error.heading if isinstance(error, ZaqarError) else f"{error.status} {error.title}"
    body = msgspec.json.encode({"title": title, "description": error.message})
    return with_retry_after(Response(error.status, [JSON, *error.headers], body))


def _check_stack_user_limits(transaction: Transaction, name: str) -> None:
    index = transaction.index(name)
    if sum(index.counts) > STACK_USER_MESSAGES_MAX or index.size_bytes > STACK_USER_BYTES_MAX:
        raise ZaqarError(
            403,
            "Quota exceeded",
            f"The queue of a stack user may hold at most {STACK_USER_MESSAGES_MAX} messages and "
            f"{STACK_USER_BYTES_MAX} bytes.",
        )


def _raw_path(request: Request) -> str:
    return request.path.removeprefix(request.context.get("prefix", ""))


def _content_type(request: Request) -> str:
    return (request.header("content-type") or "").partition(";")[0].strip().lower()


def _check_request(request: Request) -> None:
    if (request.header("upgrade") or "").lower() == "websocket":
        raise invalid("The WebSocket transport is not supported. Use HTTP.")
    for pattern, description in _UNSUPPORTED.items():
        if re.match(f"{pattern}(/|$)", _raw_path(request)):
            raise not_found(description)
    if not _ACCEPTS_JSON.search(request.header("accept") or "*/*"):
        raise Fault(406, "Endpoint only serves `application/json`.")
    if _content_type(request) == "application/x-www-form-urlencoded":
        raise ZaqarError(
            400,
            "Invalid Content-Type",
            "Endpoint does not accept `application/x-www-form-urlencoded` content; currently "
            "supported media type is `application/json`.",
        )


def _client_id(request: Request) -> str:
    text = request.header("client-id")
    if text is None:
        raise ZaqarError(400, "Missing header value", 'The "Client-Id" header is required.')
    try:
        return uuid.UUID(text).hex
    except ValueError:
        raise ZaqarError(400, "Wrong UUID value", "Malformed hexadecimal UUID.") from None


def _roles(identity: Identity) -> Sequence[str]:
    return () if identity.verified is None else identity.verified.roles


def _may_request(identity: Identity, method: str, path: str) -> bool:
    rules = identity.access_rules
    return rules is None or permits(rules, SERVICE_TYPE, method, path)


def _grant_of(request: Request, project_id: str) -> signed_urls.Grant:
    paths, methods = (
        tuple(item.strip() for item in (request.header(name) or "").split(","))
        for name in ("url-paths", "url-methods")
    )
    return signed_urls.Grant(paths, methods, project_id, request.header("url-expires") or "")


async def _respond(project: Project, reply: Reply) -> Response:
    """Add the message bodies to a reply, and run its final operation."""
    document = reply.document
    for _ in reply.search:
        await yield_to_others()
    if document is not None and reply.messages:
        payloads = await project.payloads(reply.messages)
        rendered = [
            {**item, "body": posting.body_of(payload)}
            for item, payload in zip(document.get("messages", [document]), payloads, strict=True)
            if payload is not None  # Otherwise, it is damaged, or was deleted meanwhile.
        ]
        if "messages" in document:
            document = {**document, "messages": rendered}
        elif rendered:
            document = rendered[0]
        else:
            raise not_found(f"Message {document['id']} does not exist")
        if (finish := reply.finish) is not None:
            returned = list(compress(reply.messages, payloads))
            await project.run(lambda transaction: finish(transaction, returned))
    headers = [("Location", reply.location)] if reply.location else []
    if document is None:
        return Response(reply.status, headers)
    return Response(reply.status, [JSON, *headers], msgspec.json.encode(document))
