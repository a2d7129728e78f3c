"""Zaqar's operations on messages and claims. Pure.

A claim is a receive, so claims and SQS receives exclude each other and keep the order of FIFO
groups. The claim's ID is derived from the number of that receive.
"""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from ringstack.services.queues.engine import identifiers, messages, queues
from ringstack.services.queues.engine.records import Claim, Message, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.zaqar import metadata, posting
from ringstack.services.queues.zaqar.call import (
    PAGE_SIZE_DEFAULT,
    PAGE_SIZE_MAX,
    Call,
    JsonObject,
    Reply,
    ZaqarError,
    as_object,
    check_limit,
    check_seconds,
    forbidden,
    integer_field,
    invalid,
    invalid_body,
    not_found,
)

CLAIM_S_MIN = 60
CLAIM_TTL_S_DEFAULT = 300
CLAIM_GRACE_S_DEFAULT = 60
CLAIMS_MAX = 500_000  # Per project. A claim outlives messages that expire or that SQS deletes.
SCANNED_MAX = 10_000  # Messages that one listing examines, which bounds its duration.


def post(transaction: Transaction, call: Call) -> Reply:
    """Post messages, all or none."""
    documents = as_object(call.json).get("messages")
    if documents is None:
        raise invalid("No messages were found in the request body.")
    if not isinstance(documents, list):
        raise invalid_body("Document type not supported.")
    if not documents:
        raise invalid("No messages to enqueu.")
    queue = metadata.ensure_queue(transaction, call.name)
    message_ids = posting.post(
        transaction, queue, documents, len(call.body), call.client, call.user_id, call.route
    )
    resources = [f"{call.path}/{message_id}" for message_id in message_ids]
    # A header must stay small, and a request may name only one page of IDs anyway.
    location = f"{call.path}?ids={','.join(message_ids[: PAGE_SIZE_MAX * 5])}"
    return Reply(201, {"resources": resources}, location)


def list_messages(transaction: Transaction, call: Call) -> Reply:
    """List messages without claiming them, or return the messages that `ids` names."""
    if (message_ids := call.items("ids")) is not None:
        check_limit(len(message_ids))
        if selected := _find(transaction, call, message_ids):
            return _reply(transaction, call, selected)
        raise not_found(
            f"No messages with IDs: {message_ids} found in the queue {call.name} for project "
            f"{call.project_id}."
        )
    limit, echo = call.limit(), call.flag("echo")
    include_claimed, include_delayed = call.flag("include_claimed"), call.flag("include_delayed")
    secret, marker = transaction.state.secret, call.text("marker")
    queue = queues.find(transaction, call.name)
    after = identifiers.number_of(secret, marker) if marker else 0
    if queue is None or after is None:
        return Reply(200, {"messages": [], "links": []})
    page, marker = [], ""
    for count, message in enumerate(messages.peek(transaction, queue, after), 1):
        is_included = include_claimed if message.hold else include_delayed
        is_visible = message.visible_ms <= transaction.now_ms
        if (is_visible or is_included) and (echo or message.client != call.client):
            page.append(message)
        if len(page) == limit or count == SCANNED_MAX:
            marker = identifiers.public_id(secret, message.sequence)
            break
    if page and not marker:
        marker = identifiers.public_id(secret, page[-1].sequence)
    return _reply(transaction, call, page, links=call.next_links(marker))


def show(transaction: Transaction, call: Call) -> Reply:
    """Return one message in any state."""
    if selected := _find(transaction, call, [call.item_id]):
        return Reply(200, _render(transaction, call, selected[0]), messages=selected)
    raise not_found(
        f"Message {call.item_id} does not exist in queue {call.name} for project {call.project_id}"
    )


def delete(transaction: Transaction, call: Call) -> Reply:
    """Delete a message. If it is claimed, the request must name its claim."""
    for message in _find(transaction, call, [call.item_id]):
        named_id, current = call.text("claim_id") or None, _claim_id(transaction, message)
        if named_id == current:
            _remove(transaction, message)
        elif named_id is None:
            description = "This message is claimed; it cannot be deleted without a valid claim ID."
            raise ZaqarError(403, "Unable to delete", description)
        elif current is None:
            description = "A claim was specified, but the message is not currently claimed."
            raise ZaqarError(400, "Unable to delete", description)
        else:
            description = "The specified claim does not exist or has expired."
            raise ZaqarError(400, "Unable to delete", description)
    return Reply(204)


def delete_many(transaction: Transaction, call: Call) -> Reply:
    """Delete the messages that `ids` names, even if they are claimed, or pop messages."""
    message_ids, count = call.items("ids"), call.integer("pop")
    if count is not None:
        if message_ids is not None:
            raise invalid("pop and id params cannot be present together in the delete request.")
        return _pop(transaction, call, count)
    if message_ids is None:
        raise invalid(
            'The request should have either "ids" or "pop" parameter in the request, to be able '
            "to delete."
        )
    if len(message_ids) > PAGE_SIZE_MAX:
        raise invalid(
            f"ids parameter should have at least 1 and not greater than {PAGE_SIZE_MAX} values."
        )
    claim_ids = call.items("claim_ids")
    for message in _find(transaction, call, message_ids):
        if claim_ids is not None and _claim_id(transaction, message) not in claim_ids:
            raise invalid("A message is not claimed by any claim in the claim_ids parameter.")
        _remove(transaction, message)
    return Reply(204)


def _pop(transaction: Transaction, call: Call, count: int) -> Reply:
    """Receive messages, and delete them only after their bodies have been read."""
    if not 1 <= count <= PAGE_SIZE_MAX:
        raise invalid(f"Pop value must be at least 1 and may not be greater than {PAGE_SIZE_MAX}.")
    call.authorize(transaction, "ReceiveMessage", call.name)
    claimed = _receive(transaction, call, count, CLAIM_S_MIN)

    def finish(later: Transaction, returned: list[Message]) -> None:
        if queue := queues.find(later, call.name):
            for message in returned:
                if current := messages.find(later, queue, message.sequence):
                    _remove(later, current)

    unclaimed = [replace(message, hold=0) for message in claimed]
    return _reply(transaction, call, unclaimed)._replace(finish=finish if claimed else None)


def create_claim(transaction: Transaction, call: Call) -> Reply:
    """Claim messages. The status is 204 if none is available."""
    ttl_s, grace_s = _claim_durations(call.document())
    # openstacksdk sends the limit in the body.
    limit = call.limit(integer_field(call.document(), "limit", PAGE_SIZE_DEFAULT))
    claimed = _receive(transaction, call, limit, ttl_s)
    if not claimed:
        return Reply(204)
    if len(transaction.state.claims) >= CLAIMS_MAX:
        raise forbidden(f"The project has {CLAIMS_MAX} claims. Release some, or let them expire.")
    claimed = _hold(transaction, claimed, ttl_s, grace_s)
    location = f"{call.path}/{_claim_id(transaction, claimed[0])}"
    return _reply(transaction, call, claimed)._replace(status=201, location=location)


def show_claim(transaction: Transaction, call: Call) -> Reply:
    """Return a claim with the messages that it still holds."""
    claim, claimed = _get_claim(transaction, call)
    age_s = (transaction.now_ms - claim.created_ms) // 1000
    ttl_s = (claim.expires_ms - claim.created_ms) // 1000
    return _reply(transaction, call, claimed, age=age_s, ttl=ttl_s, href=call.path)


def renew_claim(transaction: Transaction, call: Call) -> Reply:
    """Restart a claim's TTL."""
    ttl_s, grace_s = _claim_durations(as_object(call.json))
    _hold(transaction, _get_claim(transaction, call)[1], ttl_s, grace_s)
    return Reply(204)


def release_claim(transaction: Transaction, call: Call) -> Reply:
    """Delete a claim, if it exists, and make its messages available."""
    key = f"{call.name}/{call.item_id}"
    # The table also holds SQS receive attempts, whose keys are not IDs.
    if identifiers.number_of(transaction.state.secret, call.item_id) is not None:
        for message in _claimed_messages(transaction, call.name, call.item_id):
            transaction.put_message(replace(message, visible_ms=transaction.now_ms))
        transaction.put(transaction.state.claims, key, None)
    return Reply(204)


def _claim_durations(document: JsonObject) -> tuple[int, int]:
    ttl_s = integer_field(document, "ttl", CLAIM_TTL_S_DEFAULT)
    grace_s = integer_field(document, "grace", CLAIM_GRACE_S_DEFAULT)
    return (
        check_seconds("The TTL for a claim", ttl_s, CLAIM_S_MIN, messages.VISIBILITY_S_MAX),
        check_seconds("The grace for a claim", grace_s, CLAIM_S_MIN, messages.VISIBILITY_S_MAX),
    )


def _receive(transaction: Transaction, call: Call, limit: int, ttl_s: int) -> list[Message]:
    queue = queues.find(transaction, call.name)
    if queue is None:
        return []
    if _lacks_dead_letter_queue(transaction, queue, limit):
        metadata.ensure_queue(transaction, queue.dead_letter_queue)
    return [received.message for received in messages.receive(transaction, queue, limit, ttl_s)]


def _lacks_dead_letter_queue(transaction: Transaction, queue: Queue, limit: int) -> bool:
    """Return True if a claim would move a message to a missing queue that Zaqar can create."""
    name = queue.dead_letter_queue
    if not (queue.max_receive_count and 0 < len(name) <= metadata.NAME_CHARS_MAX) or queue.fifo:
        return False
    return queues.find(transaction, name) is None and any(
        message.receive_count >= queue.max_receive_count
        for message in islice(transaction.index(queue.name).receivable(), limit)
    )


def _hold(
    transaction: Transaction, claimed: list[Message], ttl_s: int, grace_s: int
) -> list[Message]:
    """Store the claim of received messages, and let them outlive it by the grace period."""
    end_ms = transaction.now_ms + ttl_s * 1000
    extended = []
    for message in claimed:
        expires_ms = message.expires_ms and max(message.expires_ms, end_ms + grace_s * 1000)
        extended.append(replace(message, visible_ms=end_ms, expires_ms=expires_ms))
        transaction.put_message(extended[-1])
    sequences = tuple(message.sequence for message in claimed)
    claim = Claim(claimed[0].hold, sequences, transaction.now_ms, end_ms)
    key = f"{claimed[0].queue}/{_claim_id(transaction, extended[0])}"
    transaction.put(transaction.state.claims, key, claim)
    return extended


def _claimed_messages(transaction: Transaction, queue_name: str, claim_id: str) -> list[Message]:
    claim = transaction.state.claims.get(f"{queue_name}/{claim_id}")
    if claim is None or identifiers.number_of(transaction.state.secret, claim_id) != claim.hold:
        return []
    queue = queues.get(transaction, queue_name)
    current = (messages.find(transaction, queue, sequence) for sequence in claim.sequences)
    return [item for item in current if item and messages.is_held(transaction, item, claim.hold)]


def _get_claim(transaction: Transaction, call: Call) -> tuple[Claim, list[Message]]:
    claim = transaction.state.claims.get(f"{call.name}/{call.item_id}")
    claimed = _claimed_messages(transaction, call.name, call.item_id)
    if claim is None or not claimed:
        raise not_found(
            f"Claim {call.item_id} does not exist in queue {call.name} for project "
            f"{call.project_id}"
        )
    return claim, claimed


def _claim_id(transaction: Transaction, message: Message) -> str | None:
    if not messages.is_held(transaction, message, message.hold):
        return None
    return identifiers.public_id(transaction.state.secret, message.hold)


def _remove(transaction: Transaction, message: Message) -> None:
    """Delete a message, and its claim if that holds no other message."""
    claim_id = _claim_id(transaction, message)
    transaction.remove_message(message)
    if claim_id and not _claimed_messages(transaction, message.queue, claim_id):
        transaction.put(transaction.state.claims, f"{message.queue}/{claim_id}", None)


def _find(transaction: Transaction, call: Call, message_ids: list[str]) -> list[Message]:
    """Return the existing messages with the given IDs, oldest first."""
    queue = queues.find(transaction, call.name)
    if queue is None:
        return []
    numbers = (identifiers.number_of(transaction.state.secret, text) for text in message_ids)
    sequences = {number for number in numbers if number is not None}
    stored = transaction.index(queue.name).by_sequence
    if queue.fifo and not all(sequence in stored for sequence in sequences):
        # A dead letter of a FIFO queue keeps its ID, but has a new sequence.
        sequences |= {item.sequence for item in stored.values() if item.origin in sequences}
    current = (messages.find(transaction, queue, sequence) for sequence in sorted(sequences))
    return [message for message in current if message is not None]


def _reply(transaction: Transaction, call: Call, page: list[Message], **members: object) -> Reply:
    rendered = [_render(transaction, call, message) for message in page]
    return Reply(200, {"messages": rendered, **members}, messages=page)


def _render(transaction: Transaction, call: Call, message: Message) -> JsonObject:
    """Return a message without its body."""
    message_id = messages.message_id(transaction, message)
    claim_id = _claim_id(transaction, message)
    ttl_s = queues.get(transaction, message.queue).retention_s
    if message.expires_ms:
        ttl_s = min(ttl_s, (message.expires_ms - message.sent_ms) // 1000)
    query = f"?claim_id={claim_id}" if claim_id else ""
    return {
        "id": message_id,
        "href": f"{call.queue_path}/messages/{message_id}{query}",
        "ttl": ttl_s,
        "age": messages.age_s(transaction, message),
        "claim_id": claim_id,
        "claim_count": message.receive_count,
    }
