"""The SNS API in the query protocol: authentication, routing and errors."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from core.api.query_protocol import QueryFault
from core.auth.issuer import Issuer
from core.aws.authenticator import Authenticator
from core.errors import OverQuota, RingstackError
from core.http.message import Request, Response
from ringstack.services.queues.aws import audit
from ringstack.services.queues.aws.accounts import AccountDirectory, Arn, parse_arn
from ringstack.services.queues.aws.authentication import SignatureVerifier
from ringstack.services.queues.aws.authorization import POLICY, Caller, policy_attributes
from ringstack.services.queues.aws.protocol import fault_of, parse_form, xml_error, xml_response
from ringstack.services.queues.engine import subscriptions
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sns import drafts, signing, subscribing, topics
from ringstack.services.queues.sns.call import Call, Result, required, text
from ringstack.services.queues.sns.errors import invalid
from ringstack.services.queues.sns.notification import CERTIFICATE_PREFIX, sequence_number
from ringstack.services.queues.sns.publisher import Publisher
from ringstack.services.queues.storage.project import Project

NAMESPACE = "http://sns.amazonaws.com/doc/2010-03-31/"
NAME_CHARS_MAX = 256
UNSIGNED_BYTES_MAX = 16 * 1024  # A longer body is not parsed before authentication.
TRACE_HEADER_CHARS_MAX = 256

_TRANSACTIONS: dict[str, Callable[[Transaction, Call], Result]] = {
    "DeleteTopic": topics.delete,
    "ListTopics": topics.list_topics,
    "GetTopicAttributes": topics.get_attributes,
    "TagResource": topics.tag,
    "UntagResource": topics.untag,
    "ListTagsForResource": topics.list_tags,
    "Subscribe": subscribing.subscribe,
    "ConfirmSubscription": subscribing.confirm,
    "Unsubscribe": subscribing.unsubscribe,
    "ListSubscriptions": subscribing.list_subscriptions,
    "ListSubscriptionsByTopic": subscribing.list_subscriptions,
    "GetSubscriptionAttributes": subscribing.get_attributes,
    "SetSubscriptionAttributes": subscribing.set_attributes,
}
# The operations that store a policy, whose principals are resolved before the transaction.
_POLICY_WRITES: dict[str, Callable[[Transaction, Call, dict[str, str]], Result]] = {
    "CreateTopic": topics.create,
    "SetTopicAttributes": topics.set_attributes,
    "AddPermission": topics.store_edited_policy,
    "RemovePermission": topics.store_edited_policy,
}
OPERATIONS = frozenset({*_TRANSACTIONS, *_POLICY_WRITES, "Publish", "PublishBatch"})
_UNSUPPORTED = {
    "SMS": re.compile(r"\w*(SMS|PhoneNumber|OriginationNumbers)\w*"),
    "mobile push": re.compile(r"\w*(Platform|Endpoint)\w*"),
    "data protection policies": re.compile(r"(Get|Put)DataProtectionPolicy"),
}
_UNSIGNED = ("ConfirmSubscription", "Unsubscribe")
_CERTIFICATE = re.compile(CERTIFICATE_PREFIX + r"([0-9]{12})\.pem")
_SNS_CODES = {"AccessDenied": "AuthorizationError", "InvalidParameterValue": "InvalidParameter"}
_QUOTA_CODES = {"topics": "TopicLimitExceeded", "subscriptions": "SubscriptionLimitExceeded"}


class SnsApi:
    """The handler of SNS requests, and of downloads of signing certificates."""

    def __init__(self, service: QueueService, authenticator: Authenticator, region: str) -> None:
        self._service = service
        self._authenticator = authenticator
        self._region = region
        self._verifier = SignatureVerifier(service.env, authenticator, "sns")
        self._accounts = AccountDirectory(authenticator)
        self._publisher = Publisher(service, authenticator, region)

    async def handle(self, request: Request, body: bytes) -> Response:
        """Return the response to a request, or raise OwnedElsewhere."""
        try:
            return await self._respond(request, body)
        except RingstackError as error:
            return xml_error(NAMESPACE, _sns_fault(error), request.context["id"])

    async def _respond(self, request: Request, body: bytes) -> Response:
        prefix, admit = request.context["prefix"], self._service.throttle.admit
        anonymous = f"anonymous {request.peer}"
        if certificate := _CERTIFICATE.fullmatch(request.path.removeprefix(prefix)):
            with admit(anonymous):
                return await self._certificate(request, certificate[1])
        caller = None
        has_credentials = {b"authorization", b"x-auth-token"} & request.headers.keys()
        if has_credentials or "X-Amz-Signature" in request.query or len(body) > UNSIGNED_BYTES_MAX:
            caller = await self._verifier.authenticate(request, body)
        with admit(caller.project_id if caller else anonymous):
            form = parse_form(request, body)
            action = text(form, "Action")
            if caller is None and action not in _UNSIGNED:
                caller = await self._verifier.authenticate(request, body)
            _check_action(action)
            audit.mark_action(request, "sns", action)
            call = await self._resolve(action, form, caller)
            if caller is None:  # A link of a notification or of a confirmation request.
                await self._require_enabled(call)
            audit.name_resource(request, call.arn)
            project = self._service.project_for(request, call.project_id)
            result = await self._run(request, project, call)
        return xml_response(NAMESPACE, action, result, request.context["id"])

    async def _require_enabled(self, call: Call) -> None:
        if not await self._authenticator.issuer_expiry_us(Issuer(call.project_id)):
            raise QueryFault("AccessDenied", f"Access to the resource {call.arn} is denied", 403)

    async def _resolve(self, action: str, form: dict[str, Any], caller: Caller | None) -> Call:
        """Return the call with the topic and the project that its parameters name."""
        site = self._service.site
        if caller is not None and action in {"CreateTopic", "ListTopics", "ListSubscriptions"}:
            name = required(form, "Name") if action == "CreateTopic" else ""
            if len(name) > NAME_CHARS_MAX:  # Matching policy patterns takes time per character.
                raise invalid("Topic Name")
            arn = Arn("sns", self._region, caller.account, name)
            return Call(action, form, caller, caller.project_id, arn, "", site)
        arn, subscription_id = self._addressed_arn(action, form)
        if caller is not None and caller.account == arn.account:
            project_id = caller.project_id
        elif not (project_id := await self._accounts.project_of(arn.account)):
            raise QueryFault("AccessDenied", f"Access to the resource {arn} is denied", 403)
        return Call(action, form, caller, project_id, arn, subscription_id, site)

    def _addressed_arn(self, action: str, form: dict[str, Any]) -> tuple[Arn, str]:
        is_subscription = action == "Unsubscribe" or action.endswith("SubscriptionAttributes")
        parameter = "SubscriptionArn" if is_subscription else "TopicArn"
        if "Resource" in action:
            parameter = "ResourceArn"
        elif action == "Publish" and "PhoneNumber" in form:
            raise invalid("PhoneNumber Reason: SMS is not supported")
        elif action == "Publish" and parameter in form and "TargetArn" in form:
            raise invalid("TopicArn or TargetArn Reason: Only one of them may be given")
        elif action == "Publish" and parameter not in form:
            if "TargetArn" not in form:
                raise invalid("TopicArn or TargetArn Reason: no value for required parameter")
            parameter = "TargetArn"
        arn_text = required(form, parameter)
        if (count := arn_text.count(":") + 1) < 6:
            raise invalid(f"{parameter} Reason: An ARN must have at least 6 elements, not {count}")
        arn = parse_arn(arn_text)
        if arn is None or (arn.service, arn.region) != ("sns", self._region):
            raise invalid(parameter)
        name, _, subscription_id = arn.name.partition(":")
        if not name or "/" in name or is_subscription != bool(subscription_id):
            raise invalid(parameter)
        return arn._replace(name=name), subscription_id

    async def _run(self, request: Request, project: Project, call: Call) -> Result:
        if operation := _TRANSACTIONS.get(call.action):
            return await project.run(lambda transaction: operation(transaction, call))
        if write := _POLICY_WRITES.get(call.action):
            policy = await self._validated_policy(project, call)
            return await project.run(lambda transaction: write(transaction, call, policy))
        is_batch = call.action == "PublishBatch"
        by_id = drafts.parse_batch(call.form) if is_batch else {"": drafts.parse(call.form)}
        trace_header = request.header("x-amzn-trace-id") or ""
        if len(trace_header) > TRACE_HEADER_CHARS_MAX:
            raise invalid("The X-Amzn-Trace-Id header is too long")
        route = subscriptions.parse_route(request.header(subscriptions.ROUTE_HEADER))
        published = await self._publisher.publish_drafts(
            project, call.arn, [*by_id.values()], call.topic, route=route, trace_header=trace_header
        )
        results = [
            {
                "Id": entry_id or None,
                "MessageId": message_id,
                "SequenceNumber": sequence_number(sequence) if sequence else None,
            }
            for entry_id, (message_id, sequence) in zip(by_id, published, strict=True)
        ]
        return {"Successful": results, "Failed": []} if is_batch else results[0]

    async def _validated_policy(self, project: Project, call: Call) -> dict[str, str]:
        if call.action.endswith("Permission"):
            policy = await project.run(lambda transaction: topics.edited_policy(transaction, call))
        elif POLICY in call.attributes():
            policy = call.attributes()[POLICY]
            # Validation reveals which principals exist, so it requires permission.
            await project.run(lambda t: call.authorize(t.state.topics.get(call.arn.name)))
        else:
            return {}
        return await policy_attributes(self._authenticator, policy, "sns")

    async def _certificate(self, request: Request, account: str) -> Response:
        key = None
        if project_id := await self._accounts.project_of(account):
            key = await self._service.project_for(request, project_id).run(signing.stored_key)
        if key is None:
            raise QueryFault("NotFound", "The signing certificate does not exist", 404)
        return Response(200, [("Content-Type", "application/x-pem-file")], key.certificate)


def _check_action(action: str) -> None:
    if action in OPERATIONS:
        return
    if not action:
        raise QueryFault("MissingAction", "The request must contain the parameter Action")
    action = action[:100]
    for feature, pattern in _UNSUPPORTED.items():
        if pattern.fullmatch(action):
            message = f"{action} is not supported, because Ringstack has no {feature}."
            raise QueryFault("UnsupportedOperation", message)
    raise QueryFault("InvalidAction", f"The action {action} is not valid for this endpoint.")


def _sns_fault(error: RingstackError) -> QueryFault:
    if isinstance(error, OverQuota):
        return QueryFault(_QUOTA_CODES.get(error.resource, "OverQuota"), error.message, 403)
    fault = fault_of(error)
    if fault.code == "MalformedPolicy":
        return invalid(f"Policy Error: {fault.message}")
    return QueryFault(_SNS_CODES.get(fault.code, fault.code), fault.message, fault.status)
