"""Subscriptions and messages for delivery tests."""

from __future__ import annotations

import json

from ringstack.services.queues.engine import queues, subscriptions
from ringstack.services.queues.engine.messages import Outgoing
from ringstack.services.queues.engine.payload import Payload, encode_payload
from ringstack.services.queues.engine.records import Subscription

URL = "http://example.com/hook"


def subscribe_to_queue(harness, name: str, endpoint: str, **options) -> None:
    source, scheme = subscriptions.queue_source(name), endpoint.partition(":")[0]
    attributes = {"options": json.dumps(options)}
    record = Subscription(source, "", scheme, endpoint, confirmed=True, attributes=attributes)
    harness.transact(lambda t: subscriptions.create(t, record, fifo=name.endswith(".fifo")))


def post(harness, name: str, body: object, **options) -> None:
    outgoing = Outgoing(encode_payload(Payload(json.dumps(body), is_json=True)), **options)
    harness.transact(lambda t: subscriptions.post(t, queues.get(t, name), outgoing))
