"""Zaqar's operations on subscriptions. `queues.delivery` sends the notifications. Pure.

An HTTP subscription is active without confirmation, as with Zaqar's default settings. A `mailto:`
subscription is stored, but can never be confirmed.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from core.auth.url_secrets import mask_url_secrets
from core.errors import Refused
from core.http.ssrf import URL_CHARS_MAX, parse_url
from core.timestamps import TIME_US_MAX
from ringstack.services.queues.engine import queues, subscriptions
from ringstack.services.queues.engine.records import Subscription
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.zaqar import metadata
from ringstack.services.queues.zaqar.call import (
    Call,
    JsonObject,
    Reply,
    conflict,
    forbidden,
    invalid,
    not_found,
)

TTL_S_DEFAULT = 3600
OPTIONS_BYTES_MAX = 16 * 1024
PROTOCOLS = ["http", "https", "mailto", "trust+http", "trust+https"]
_HEADER = re.compile(r"[\w!#$%&'*+.^`|~-]+\n[ -~]*", re.ASCII)  # A name, a newline and a value.
_CONFIRMED_BY_CLIENT = "confirmed_by_client"  # An attribute that `confirm` sets to "true" or "".
_DUPLICATE = (
    "Such subscription already exists. Subscriptions are unique by project + queue + subscriber "
    "URI."
)


def list_subscriptions(transaction: Transaction, call: Call) -> Reply:
    """List a queue's subscriptions in the order of their IDs."""
    source = subscriptions.queue_source(call.name)
    page = list(
        islice(subscriptions.listing(transaction, source, call.text("marker")), call.limit())
    )
    rendered = [_render(transaction, call, subscription) for subscription in page]
    links = call.next_links(page[-1].id if page else "")
    return Reply(200, {"subscriptions": rendered, "links": links})


def show(transaction: Transaction, call: Call) -> Reply:
    """Return a subscription."""
    return Reply(200, _render(transaction, call, _get(transaction, call)))


def create(transaction: Transaction, call: Call) -> Reply:
    """Create a subscription. As in Zaqar, repeating this returns the same one until `confirm`."""
    document = call.document()
    if document.get("subscriber") is None:
        raise invalid("Missing parameter subscriber in body.")
    queue = metadata.ensure_queue(transaction, call.name)
    blank = Subscription(subscriptions.queue_source(call.name), "", "", "", confirmed=True)
    members = {key: value for key, value in document.items() if value is not None}
    requested = _apply(transaction, call, blank, {"ttl": TTL_S_DEFAULT, "options": {}, **members})
    subscription = _duplicate_of(transaction, requested)
    if subscription is None:
        subscription = subscriptions.create(transaction, requested, fifo=queue.fifo)
    elif subscription.attributes.get(_CONFIRMED_BY_CLIENT):
        raise conflict(_DUPLICATE)
    elif call.user_id:  # The caller takes it over.
        subscriptions.update(transaction, replace(subscription, issuer=call.issuer))
    return Reply(201, {"subscription_id": subscription.id}, call.path)


def update(transaction: Transaction, call: Call) -> Reply:
    """Change a subscription's subscriber, options or TTL. A new TTL starts now.

    A caller that sets the subscriber or the TTL becomes the subscription's issuer.
    """
    document = call.document()
    if all(document.get(key) is None for key in ("subscriber", "options", "ttl")):
        raise invalid("No subscription to create.")
    updated = _apply(transaction, call, _get(transaction, call), document)
    if _duplicate_of(transaction, updated) is not None:
        raise conflict(_DUPLICATE)
    subscriptions.update(transaction, updated)
    return Reply(204, location=call.path)


def confirm(transaction: Transaction, call: Call) -> Reply:
    """Start or stop the notifications of a subscription."""
    confirmed = call.document().get("confirmed")
    if not isinstance(confirmed, bool):
        raise invalid("The 'confirmed' should be boolean.")
    subscription = _get(transaction, call)
    if confirmed and subscription.protocol == "mailto":
        raise invalid("Sending mail is not supported, so a mailto subscription stays unconfirmed.")
    attributes = subscription.attributes | {_CONFIRMED_BY_CLIENT: "true" if confirmed else ""}
    updated = replace(subscription, confirmed=confirmed, attributes=attributes)
    if confirmed:
        _authorize_delivery(transaction, call, updated)
    subscriptions.update(transaction, updated)
    return Reply(204, location=call.path)


def delete(transaction: Transaction, call: Call) -> Reply:
    """Delete a subscription, if it exists, with its undelivered notifications."""
    source = subscriptions.queue_source(call.name)
    if subscription := subscriptions.find(transaction, source, call.item_id):
        subscriptions.delete(transaction, subscription)
    return Reply(204)


def _get(transaction: Transaction, call: Call) -> Subscription:
    source = subscriptions.queue_source(call.name)
    subscription = subscriptions.find(transaction, source, call.item_id)
    if subscription is None:
        raise not_found(f"Subscription {call.item_id} does not exist")
    return subscription


def _duplicate_of(transaction: Transaction, subscription: Subscription) -> Subscription | None:
    for other in subscriptions.listing(transaction, subscription.source):
        if other.endpoint == subscription.endpoint and other.id != subscription.id:
            return other
    return None


def _render(transaction: Transaction, call: Call, subscription: Subscription) -> JsonObject:
    options = msgspec.json.decode(subscription.attributes["options"])
    if "post_headers" in options and not call.is_member:  # They may hold credentials.
        options["post_headers"] = dict.fromkeys(options["post_headers"], "***")
    return {
        "id": subscription.id,
        "source": call.name,
        "subscriber": subscription.endpoint
        if call.is_member
        else mask_url_secrets(subscription.endpoint),
        "ttl": int(subscription.attributes["ttl"]),
        "age": (transaction.now_ms - subscription.created_ms) // 1000,
        "options": options,
        "confirmed": subscription.confirmed,
    }


def _apply(
    transaction: Transaction, call: Call, subscription: Subscription, document: JsonObject
) -> Subscription:
    """Return a subscription with the members of a request that are not null."""
    attributes = dict(subscription.attributes)
    if (endpoint := document.get("subscriber")) is not None:
        protocol = _protocol_of(endpoint)
        is_active = subscription.confirmed or subscription.protocol == "mailto"
        confirmed = is_active and protocol != "mailto"
        subscription = replace(
            subscription, protocol=protocol, endpoint=endpoint, confirmed=confirmed
        )
    if (options := document.get("options")) is not None:
        attributes["options"] = _options_text(options)
    if (ttl_s := document.get("ttl")) is not None:
        subscription = replace(subscription, expires_ms=_expiry_ms(transaction, ttl_s))
        attributes["ttl"] = str(ttl_s)
    if endpoint or ttl_s:  # The access must end with the caller's credential or signed URL.
        subscription = replace(subscription, issuer=call.issuer)
        if (end_ms := call.grants_end_us // 1000) < subscription.expires_ms:
            subscription = replace(subscription, expires_ms=end_ms)
            attributes["ttl"] = str((end_ms - transaction.now_ms) // 1000)
    subscription = replace(subscription, attributes=attributes)
    _authorize_delivery(transaction, call, subscription)
    return subscription


def _protocol_of(endpoint: Any) -> str:
    protocol = endpoint.partition(":")[0] if isinstance(endpoint, str) else ""
    if protocol not in PROTOCOLS:
        raise invalid(
            f"The subscriber type of subscription must be supported in the list {PROTOCOLS}."
        )
    if len(endpoint) > URL_CHARS_MAX:
        raise invalid(f"The subscriber may not be longer than {URL_CHARS_MAX} characters.")
    if protocol != "mailto":
        try:
            parse_url(endpoint.removeprefix("trust+"))
        except Refused as error:
            raise invalid(f"The subscriber is invalid: {error.message}.") from None
    return protocol


def _expiry_ms(transaction: Transaction, ttl_s: Any) -> int:
    if type(ttl_s) is not int:
        raise invalid("TTL must be an integer.")
    if ttl_s < metadata.TTL_S_MIN:
        raise invalid(
            f"The TTL for a subscription must be at least {metadata.TTL_S_MIN} seconds long."
        )
    expires_ms = transaction.start_ms + ttl_s * 1000
    if expires_ms * 1000 > TIME_US_MAX:
        raise invalid(
            "The TTL seconds for a subscription plus current time must be less than "
            "9999-12-31 23:59:59.999999."
        )
    return expires_ms


def _options_text(options: Any) -> str:
    if not isinstance(options, dict):
        raise invalid("Options must be a dict.")
    metadata.check_retry_policy(options.get("_retry_policy"))
    if not isinstance(options.get("post_data", ""), str):
        raise invalid("The option post_data must be a string.")
    headers = options.get("post_headers", {})
    if not isinstance(headers, dict) or not all(
        isinstance(value, str) and _HEADER.fullmatch(f"{name}\n{value}")
        for name, value in headers.items()
    ):
        raise invalid("The option post_headers must map header names to printable ASCII strings.")
    if "trust_id" in options:
        raise invalid("The option trust_id is not supported. A trust+ subscriber needs no trust.")
    text = msgspec.json.encode(options)
    if len(text) > OPTIONS_BYTES_MAX:
        raise invalid(f"Options are too large. Max size: {OPTIONS_BYTES_MAX}")
    return text.decode()


def _authorize_delivery(transaction: Transaction, call: Call, subscription: Subscription) -> None:
    """Raise unless the caller could read the messages and, for `trust+`, post them itself."""
    call.authorize(transaction, "ReceiveMessage", call.name)
    if not subscription.protocol.startswith("trust+"):
        return
    name = subscriptions.trust_target(subscription.endpoint)
    headers = msgspec.json.decode(subscription.attributes["options"]).get("post_headers", {})
    projects = {value for header, value in headers.items() if header.lower() == "x-project-id"}
    if name is None or projects - {call.project_id}:
        raise invalid(
            "A trust+ subscriber must be the messages URL of a queue in the same project, such as "
            "trust+https://HOST/messaging/v2/queues/NAME/messages."
        )
    if not call.user_id or not call.may_request("POST", f"/v2/queues/{name}/messages"):
        raise forbidden(f"A trust+ subscription needs a token that may post to queue {name}.")
    if (queues.find(transaction, name) or metadata.new_queue(name)).fifo:
        raise invalid(f"A trust+ subscriber cannot post to the FIFO queue {name}.")
    call.authorize(transaction, "SendMessage", name)
