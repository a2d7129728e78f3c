"""Zaqar's operations on queues: listing, metadata, statistics and purging. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import msgspec

from core.timestamps import format_seconds
from ringstack.services.queues.engine import messages, queues, subscriptions
from ringstack.services.queues.engine.records import RETENTION_S_MAX, Message, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.zaqar import metadata
from ringstack.services.queues.zaqar.call import (
    Call,
    JsonObject,
    Reply,
    ZaqarError,
    forbidden,
    invalid,
    not_found,
)

PATCH_TYPE = "application/openstack-messaging-v2.0-json-patch"
_LISTING_OPTIONS = frozenset({"marker", "limit", "detailed", "name", "with_count"})
_PURGEABLE = ["messages", "subscriptions"]
_SLICE_CHARS = 64 * 1024  # Metadata that a listing decodes at a time, in about two milliseconds.


def list_queues(transaction: Transaction, call: Call) -> Reply:
    """List queues. `name` matches a substring, and any unknown parameter matches metadata."""
    limit, is_detailed = call.limit(), call.flag("detailed")
    filters = {key: call.text(key) for key in call.query.keys() - _LISTING_OPTIONS}
    listed = queues.listing(transaction, after=call.text("marker"))
    named = (queue for queue in listed if call.text("name") in queue.name)
    candidates = list(islice(named, None if filters else limit))
    page: list[JsonObject] = []
    count = {"count": queues.count(transaction)} if call.flag("with_count") else {}
    document: JsonObject = {"queues": page, "links": [], **count}

    def search() -> Iterator[None]:
        decoded_chars = 0
        for queue in candidates:
            if not filters or _has_metadata(queue, filters):
                details = {"metadata": metadata.render(queue)} if is_detailed else {}
                page.append({"name": queue.name, "href": f"/v2/queues/{queue.name}", **details})
            if len(page) == limit:
                break
            if (decoded_chars := decoded_chars + len(queue.metadata)) > _SLICE_CHARS:
                decoded_chars = 0
                yield
        document["links"] = call.next_links(page[-1]["name"] if page else "")

    return Reply(200, document, search=search())


def _has_metadata(queue: Queue, filters: dict[str, str]) -> bool:
    document = metadata.explicit(queue)
    return all(key in document and str(document[key]) == text for key, text in filters.items())


def show(transaction: Transaction, call: Call) -> Reply:
    """Return a queue's metadata. As in Zaqar, a missing queue has the default metadata."""
    queue = queues.find(transaction, call.name) or Queue(call.name, retention_s=RETENTION_S_MAX)
    return Reply(200, metadata.render(queue))


def create(transaction: Transaction, call: Call) -> Reply:
    """Create a queue. As in Zaqar, an existing queue keeps its metadata."""
    existing = queues.find(transaction, call.name)
    queue = metadata.apply(existing or metadata.new_queue(call.name), call.document())
    if existing is not None:
        return Reply(204, location=call.path)
    _check_dead_letter_queue(transaction, call, queue)
    queues.create(transaction, queue)
    return Reply(201, location=call.path)


def update(transaction: Transaction, call: Call) -> Reply:
    """Apply a JSON Patch to a queue's metadata."""
    if call.content_type != PATCH_TYPE:
        description = f"Accepted media type for PATCH: {PATCH_TYPE}."
        raise ZaqarError(415, "415 Unsupported Media Type", description)
    changes = call.json
    queue = queues.find(transaction, call.name)
    if queue is None:
        raise not_found(f"Queue {call.name} does not exist for project {call.project_id}")
    updated = metadata.apply(queue, metadata.patch(metadata.explicit(queue), changes))
    if updated.dead_letter_queue != queue.dead_letter_queue:
        _check_dead_letter_queue(transaction, call, updated)
    return Reply(200, metadata.render(queues.update(transaction, updated)))


def _check_dead_letter_queue(transaction: Transaction, call: Call, queue: Queue) -> None:
    name = queue.dead_letter_queue
    if not name:
        return
    target = queues.find(transaction, name) or metadata.new_queue(name)
    if name == queue.name or target.fifo != queue.fifo:
        raise invalid("_dead_letter_queue must name another queue of the same type.")
    if not call.may_request("POST", f"/v2/queues/{name}/messages"):
        raise forbidden(f"The token's access rules do not allow posting to queue {name}.")
    call.authorize(transaction, "SendMessage", name)
    if text := target.attributes.get("RedriveAllowPolicy"):
        policy = msgspec.json.decode(text)
        is_listed = call.arn in policy.get("sourceQueueArns", ())
        if policy["redrivePermission"] != "allowAll" and not is_listed:
            raise invalid(f"The RedriveAllowPolicy of queue {name} does not allow this queue.")


def delete(transaction: Transaction, call: Call) -> Reply:
    """Delete a queue, if it exists, with its messages, claims and subscriptions."""
    if queue := queues.find(transaction, call.name):
        queues.delete(transaction, queue)
    return Reply(204)


def stats(transaction: Transaction, call: Call) -> Reply:
    """Return the numbers of messages. Delayed messages count as free."""
    document: JsonObject = {"claimed": 0, "free": 0, "total": 0}
    if queue := queues.find(transaction, call.name):
        counts = messages.counts(transaction, queue)
        free = counts.visible + counts.delayed
        document = {"claimed": counts.in_flight, "free": free, "total": sum(counts)}
        for key, reverse in (("oldest", False), ("newest", True)):
            if message := next(transaction.index(queue.name).in_order(reverse=reverse), None):
                document[key] = _summary(transaction, call, message)
    return Reply(200, {"messages": document})


def _summary(transaction: Transaction, call: Call, message: Message) -> JsonObject:
    return {
        "href": f"{call.queue_path}/messages/{messages.message_id(transaction, message)}",
        "age": messages.age_s(transaction, message),
        "created": format_seconds(message.sent_ms * 1000),
    }


def purge(transaction: Transaction, call: Call) -> Reply:
    """Delete a queue's messages, its subscriptions, or by default both."""
    resource_types = call.document().get("resource_types") if call.body else _PURGEABLE
    if resource_types is None:
        raise invalid('Post body must contain key "resource_types".')
    if not isinstance(resource_types, list) or any(
        name not in _PURGEABLE for name in resource_types
    ):
        raise invalid("Resource types must be a sub set of {'messages', 'subscriptions'}.")
    queue = queues.find(transaction, call.name)
    if queue is not None and "messages" in resource_types:
        queues.purge(transaction, queue)
    if "subscriptions" in resource_types:
        call.authorize(transaction, "SetQueueAttributes", call.name)
        source = subscriptions.queue_source(call.name)
        for subscription in list(subscriptions.listing(transaction, source)):
            subscriptions.delete(transaction, subscription)
    return Reply(204)
