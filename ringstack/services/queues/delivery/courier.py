"""One attempt to deliver a leased message, and the retry or dead letter after a failure."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from core.auth.issuer import Issuer
from core.aws.authenticator import Authenticator
from core.errors import OverQuota, Refused, RingstackError, Unavailable
from core.http.external_client import GuardedClient
from core.http.ssrf import parse_url
from ringstack.services.queues.aws.accounts import AccountDirectory, Arn, parse_arn
from ringstack.services.queues.delivery import outbox, webhooks
from ringstack.services.queues.delivery.outbox import Delivery
from ringstack.services.queues.delivery.webhooks import Webhook
from ringstack.services.queues.engine import subscriptions
from ringstack.services.queues.engine.payload import Payload
from ringstack.services.queues.engine.records import Queue, Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sns import queue_delivery
from ringstack.services.queues.sns.errors import parse_json
from ringstack.services.queues.sns.notification import (
    NOTIFICATION,
    Links,
    Notification,
    from_payload,
    lacks_signature,
)
from ringstack.services.queues.sns.signing import Signer, sign
from ringstack.services.queues.sns.subscribing import dead_letter_arn, delivery_policy_of
from ringstack.services.queues.storage.project import Project
from ringstack.services.queues.zaqar import metadata, posting

log = logging.getLogger("ringstack.queue")

TIMEOUT_S = 15.0
# For a queue that is unavailable or over quota. The retries end after about two days.
QUEUE_DELAYS_S = (1.0, 2.0, 4.0, 8.0, 16.0, *[60.0] * 2880)
DEAD_LETTER_DELAY_S = 60.0
ISSUER_ENDED = "IssuerEnded"

T = TypeVar("T")
# Posts to a URL and returns the status. It raises Refused for a forbidden address, or Unavailable.
Post = Callable[[str, Webhook], Awaitable[int]]
# The part of a delivery that shares a transaction with the removal from the outbox.
Effect = Callable[[Transaction], object] | None


class Courier:
    """The delivery to each kind of subscriber. Tests replace `post`."""

    def __init__(
        self, service: QueueService, authenticator: Authenticator, post: Post | None = None
    ) -> None:
        settings = service.settings
        self._service = service
        self._authenticator = authenticator
        self._accounts = AccountDirectory(authenticator)
        self._signer = Signer(service.env)
        self._client = GuardedClient(settings.delivery_networks(), settings.delivery_ports)
        self._post = post or self._post_guarded

    async def deliver(self, project: Project, delivery: Delivery) -> bool:
        """Attempt a delivery, record the result, and return True if it succeeded.

        Raises:
            Unavailable: The project's log or the identity service is unavailable. The lease then
                expires.
        """
        (payload,) = await project.payloads([delivery.message])
        if payload is None:
            return False  # Damage may be temporary, so the delivery is repeated after the lease.
        is_granted = await self._is_granted(project, delivery)
        try:
            if not is_granted:
                raise Refused(ISSUER_ENDED, "its creator has no access, or a project is disabled")
            if isinstance(delivery.source, Queue):
                effect = await self._notify_zaqar(delivery, delivery.source, payload)
            else:
                effect = await self._notify_sns(project, delivery, delivery.source, payload)
            await _complete(project, delivery, effect)
        except (Refused, Unavailable) as error:
            await self._handle_failure(project, delivery, payload, error)
            return False
        return True

    async def _is_granted(self, project: Project, delivery: Delivery) -> bool:
        """Return True if the source's project is enabled and the subscription's issuer is valid."""
        expiry_us, issuer = self._authenticator.issuer_expiry_us, delivery.subscription.issuer
        return bool(
            await expiry_us(Issuer(project.id))
            and (not issuer or await expiry_us(Issuer.decode(issuer)))
        )

    def _links(self, project: Project) -> Links:
        return Links(self._service.site, project.log.state.secret)

    async def _notify_zaqar(self, delivery: Delivery, queue: Queue, payload: Payload) -> Effect:
        subscription = delivery.subscription
        webhook = webhooks.zaqar_webhook(delivery.message, payload, queue, subscription)
        if (name := subscriptions.trust_target(subscription.endpoint)) is None:
            status = await self._call(delivery, webhook, payload.route)
            _check_status(status, is_transient=status >= 500)
            return None
        document = parse_json(webhook.body)
        if "post_data" not in webhooks.zaqar_options(subscription):
            document = {"messages": [{"body": document}]}
        documents = document.get("messages") if isinstance(document, dict) else None
        if not documents or not isinstance(documents, list):
            raise Refused("BadRequest", "post_data is not a JSON object with a list of messages")
        route = _route(delivery, payload.route, len(documents))
        client = webhook.headers.get("Client-Id", "")[:64].replace("-", "").lower()
        size_bytes = len(webhook.body)
        return lambda t: posting.post(
            t, metadata.ensure_queue(t, name), documents, size_bytes, client, route=route
        )

    async def _notify_sns(
        self, project: Project, delivery: Delivery, topic: Topic, payload: Payload
    ) -> Effect:
        subscription = delivery.subscription
        notification = await self._signed(project, delivery, payload)
        if (arn := parse_arn(subscription.endpoint)) is not None:
            routed = replace(notification, route=_route(delivery, notification.route))
            return await self._send_to_queue(project, delivery, routed, arn)
        request_policy = delivery_policy_of(topic, subscription).request_policy
        assert request_policy is not None
        content_type = request_policy.header_content_type
        webhook = webhooks.sns_webhook(
            notification, subscription, content_type, self._links(project)
        )
        status = await self._call(delivery, webhook, notification.route)
        _check_status(status, is_transient=status >= 500 or status == 429)
        return None

    async def _signed(self, project: Project, delivery: Delivery, payload: Payload) -> Notification:
        notification = from_payload(payload)
        if not lacks_signature(notification, delivery.subscription):
            return notification
        key = await self._signer.key_of(project)
        return await self._service.env.offload(lambda: sign(key, notification))

    async def _send_to_queue(
        self, project: Project, delivery: Delivery, notification: Notification, arn: Arn
    ) -> Effect:
        is_local = arn.account == notification.topic_arn.split(":")[4]
        target_id = project.id if is_local else await self._accounts.project_of(arn.account)
        if not target_id:
            raise Refused("NoSuchAccount", f"the account {arn.account} does not exist")
        message = queue_delivery.render(
            notification, delivery.subscription, project.id, arn, target_id, self._links(project)
        )
        if is_local:
            return lambda transaction: queue_delivery.accept(transaction, message)
        body = msgspec.json.encode(message)
        reply = await _within_timeout(self._service.call_internal(queue_delivery.PATH, body))
        _check_status(reply.status, is_transient=reply.status >= 500 or reply.status == 429)
        return None

    async def _call(self, delivery: Delivery, webhook: Webhook, route: tuple[str, ...]) -> int:
        headers = webhook.headers | {subscriptions.ROUTE_HEADER: ",".join(_route(delivery, route))}
        request = self._post(delivery.subscription.endpoint, Webhook(headers, webhook.body))
        return await _within_timeout(request)

    async def _post_guarded(self, url: str, webhook: Webhook) -> int:
        async with self._client.request("POST", parse_url(url), *webhook) as response:
            return response.status

    async def _handle_failure(
        self, project: Project, delivery: Delivery, payload: Payload, error: RingstackError
    ) -> None:
        attempts, subscription = delivery.message.receive_count, delivery.subscription
        delays_s = _delays_s(delivery) if _is_transient(error) else ()
        if attempts <= len(delays_s):
            await project.run(lambda t: outbox.postpone(t, delivery, delays_s[attempts - 1]))
            return
        arn = dead_letter_arn(subscription.attributes.get("RedrivePolicy", ""))
        if arn is None or not _may_redrive(from_payload(payload), arn, error):
            _log_failure(project, delivery, "the message is dropped", error)
            await _complete(project, delivery, None)
            return
        try:
            notification = await self._signed(project, delivery, payload)
            routed = replace(notification, route=_route(delivery, notification.route))
            effect = await self._send_to_queue(project, delivery, routed, arn)
            await _complete(project, delivery, effect)
            _log_failure(project, delivery, "the message is in the dead-letter queue", error)
        except (Refused, Unavailable) as redrive_error:
            if _is_transient(redrive_error):
                await project.run(lambda t: outbox.postpone(t, delivery, DEAD_LETTER_DELAY_S))
                return
            _log_failure(project, delivery, "the dead letter is dropped", redrive_error)
            await _complete(project, delivery, None)


async def _complete(project: Project, delivery: Delivery, effect: Effect) -> None:
    def operation(transaction: Transaction) -> None:
        if outbox.remove(transaction, delivery) and effect is not None:
            effect(transaction)

    await project.run(operation)


async def _within_timeout(request: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await request
    except TimeoutError:
        raise Unavailable("NoAnswer", "the subscriber did not respond in time") from None


def _route(delivery: Delivery, route: tuple[str, ...], copies: int = 1) -> tuple[str, ...]:
    extended = subscriptions.extend_route(
        route, delivery.subscription, copies * delivery.subscribers
    )
    if extended is None:
        raise Refused("ForwardingLoop", "the message is in a loop or was forwarded too often")
    return extended


def _check_status(status: int, *, is_transient: bool) -> None:
    if not 200 <= status < 300:
        error_type = Unavailable if is_transient else Refused
        raise error_type("BadStatus", f"the subscriber returned HTTP {status}")


def _may_redrive(notification: Notification, arn: Arn, error: RingstackError) -> bool:
    """Return False for a confirmation, and for an ended subscriber's queue in another project."""
    is_local = arn.account == notification.topic_arn.split(":")[4]
    return notification.type == NOTIFICATION and (is_local or error.code != ISSUER_ENDED)


def _is_transient(error: RingstackError) -> bool:
    return isinstance(error, Unavailable | OverQuota)


def _delays_s(delivery: Delivery) -> Sequence[float]:
    source, subscription = delivery.source, delivery.subscription
    if isinstance(source, Queue):
        return webhooks.zaqar_delays_s(source, subscription)
    if subscription.protocol == "sqs":
        return QUEUE_DELAYS_S
    retry_policy = delivery_policy_of(source, subscription).healthy_retry_policy
    assert retry_policy is not None
    return retry_policy.delays_s()


def _log_failure(project: Project, delivery: Delivery, outcome: str, error: RingstackError) -> None:
    # The endpoint is left out, because its URL may contain a secret.
    log.warning(
        "delivery to subscription %s of project %s failed at attempt %d, and %s: %s",
        subscriptions.key_of(delivery.subscription),
        project.id,
        delivery.message.receive_count,
        outcome,
        error.message,
    )
