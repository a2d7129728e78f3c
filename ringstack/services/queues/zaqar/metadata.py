"""Queue names and queue metadata, including the reserved keys that change behaviour. Pure.

The delay and the dead-letter settings are fields of the queue's record, which SQS shares. All other
keys are stored in `Queue.metadata`.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec
from msgspec.structs import replace

from ringstack.services.queues.engine import queues
from ringstack.services.queues.engine.records import RETENTION_S_MAX, Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.zaqar.call import (
    JsonObject,
    ZaqarError,
    conflict,
    invalid,
    invalid_body,
)

NAME_CHARS_MAX = 64
METADATA_BYTES_MAX = 64 * 1024
POST_BYTES_MAX = 256 * 1024
TTL_S_MIN = 60
DELAY_S_MAX = 900
DEFAULTS: JsonObject = {
    "_max_messages_post_size": POST_BYTES_MAX,
    "_default_message_ttl": 3600,
    "_default_message_delay": 0,
    "_dead_letter_queue": None,
    "_dead_letter_queue_messages_ttl": None,
    "_max_claim_count": None,
    "_enable_encrypt_messages": False,
}

_NAME = re.compile(r"[A-Za-z0-9_.-]+")
_RANGES = {
    "_max_messages_post_size": (1, POST_BYTES_MAX),
    "_default_message_ttl": (TTL_S_MIN, RETENTION_S_MAX),
    "_default_message_delay": (0, DELAY_S_MAX),
    "_dead_letter_queue_messages_ttl": (TTL_S_MIN, RETENTION_S_MAX),
    "_max_claim_count": (0, 1000),
}
_RECORD_FIELDS = {
    "_default_message_delay": "delay_s",
    "_dead_letter_queue": "dead_letter_queue",
    "_dead_letter_queue_messages_ttl": "dead_letter_ttl_s",
    "_max_claim_count": "max_receive_count",
}
_RETRY_MAXIMUMS = {
    "retries_with_no_delay": 100,
    "minimum_delay_retries": 100,
    "maximum_delay_retries": 100,
    "minimum_delay": 3600,
    "maximum_delay": 3600,
}
_BACKOFF_FUNCTIONS = ("linear", "arithmetic", "geometric", "exponential")
_POINTER = re.compile(r"/metadata/((?:[^/~]|~[01])+)")


def check_name(name: str) -> None:
    """Raise unless a name is valid in Zaqar. An existing SQS queue may have a longer name."""
    if len(name) > NAME_CHARS_MAX or not _NAME.fullmatch(name):
        raise ZaqarError(
            400,
            "Invalid queue identification",
            "The format of the submitted queue name or project id is not valid.",
        )


def new_queue(name: str) -> Queue:
    """Return the record of a new queue with Zaqar's defaults, or raise for an invalid name."""
    check_name(name)
    if name.endswith(".fifo"):
        raise invalid("The suffix .fifo is reserved for FIFO queues. Create them through SQS.")
    return Queue(name, retention_s=RETENTION_S_MAX)


def ensure_queue(transaction: Transaction, name: str) -> Queue:
    """Return a queue, after creating it if it is missing."""
    return queues.find(transaction, name) or queues.create(transaction, new_queue(name))


def explicit(queue: Queue) -> JsonObject:
    """Return a queue's metadata without the reserved keys that are not set."""
    shared = {key: getattr(queue, field) for key, field in _RECORD_FIELDS.items()}
    stored: JsonObject = msgspec.json.decode(queue.metadata)
    return stored | {key: value for key, value in shared.items() if value}


def render(queue: Queue) -> JsonObject:
    """Return a queue's metadata with all reserved keys."""
    default_ttl_s = min(DEFAULTS["_default_message_ttl"], queue.retention_s)
    return DEFAULTS | {"_default_message_ttl": default_ttl_s} | explicit(queue)


def apply(queue: Queue, document: JsonObject) -> Queue:
    """Return a queue's record with its metadata replaced, or raise for an invalid value."""
    stored = {
        key: item for key, item in document.items() if item is not None or key not in DEFAULTS
    }
    _check_reserved(queue, stored)
    blank = Queue(queue.name)
    fields = {name: stored.pop(key, getattr(blank, name)) for key, name in _RECORD_FIELDS.items()}
    text = msgspec.json.encode(stored)
    if len(text) > METADATA_BYTES_MAX:
        raise invalid(f"Queue metadata is too large. Max size: {METADATA_BYTES_MAX}")
    return replace(queue, metadata=text.decode(), **fields)


def _check_reserved(queue: Queue, document: JsonObject) -> None:
    for key, (minimum, maximum) in _RANGES.items():
        value = document.get(key, minimum)
        if type(value) is not int:
            raise invalid(f"{key} must be integer.")
        if not minimum <= value <= maximum:
            raise invalid(f"{key} can not exceed {maximum}, and must be at least {minimum}.")
    check_retention(queue, document.get("_default_message_ttl", 0))
    if not isinstance(document.get("_enable_encrypt_messages", False), bool):
        raise invalid("_enable_encrypt_messages must be boolean.")
    if not isinstance(document.get("_dead_letter_queue", ""), str):
        raise invalid("_dead_letter_queue must be the name of a queue.")
    if document.get("_flavor"):
        raise invalid("Flavors are not supported. Remove _flavor from the metadata.")
    check_retry_policy(document.get("_retry_policy"))


def check_retention(queue: Queue, ttl_s: int) -> None:
    """Raise if a queue's SQS retention period would delete a message before its TTL ends."""
    if ttl_s > queue.retention_s:
        raise invalid(
            f"The TTL of {ttl_s} seconds exceeds the queue's MessageRetentionPeriod of "
            f"{queue.retention_s} seconds. Lower the TTL, or raise the period through SQS."
        )


def check_retry_policy(policy: Any) -> None:
    """Raise unless a value is None or a valid `_retry_policy`."""
    if policy is None:
        return
    if not isinstance(policy, dict):
        raise invalid("retry_policy must be a dict.")
    for key, maximum in _RETRY_MAXIMUMS.items():
        if type(policy.get(key, 0)) is not int:
            raise invalid(f"Retry policy: {key} must be a integer.")
        if not 0 <= policy.get(key, 0) <= maximum:
            raise invalid(f"Retry policy: {key} must be between 0 and {maximum}.")
    if policy.get("retry_backoff_function", "linear") not in _BACKOFF_FUNCTIONS:
        raise invalid("invalid retry_backoff_function.")
    if not isinstance(policy.get("ignore_subscription_override", False), bool):
        raise invalid("ignore_subscription_override must be a boolean.")
    span_s = policy.get("maximum_delay", 30) - policy.get("minimum_delay", 5)
    if span_s < 0:
        raise invalid("minimum_delay must less than maximum_delay.")
    if span_s < 10:  # The backoff phase needs at least two steps of five seconds.
        raise invalid("invalid minimum_delay and maximum_delay.")


def patch(document: JsonObject, changes: Any) -> JsonObject:
    """Return metadata after a JSON Patch (RFC 6902) that adds, replaces or removes whole keys."""
    if not isinstance(changes, list):
        raise invalid_body("Document type not supported.")
    patched = dict(document)
    for change in changes:
        operation, key = _parse_change(change)
        if operation != "add" and key not in patched and key not in DEFAULTS:
            raise conflict(f"Can't {operation} non-existent object {key}.")
        if operation == "remove":
            patched.pop(key, None)
        else:
            patched[key] = change["value"]
    return patched


def _parse_change(change: Any) -> tuple[str, str]:
    if not isinstance(change, dict):
        raise invalid_body("Operations must be JSON objects.")
    operation, path = change.get("op"), change.get("path")
    if operation not in ("add", "remove", "replace"):
        raise invalid_body(
            f"Invalid operation: `{operation}`. It must be one of the following: add, remove, "
            "replace."
        )
    if operation != "remove" and "value" not in change:
        raise invalid_body(f'Operation "{operation}" requires a member named "value".')
    pointer = _POINTER.fullmatch(path) if isinstance(path, str) else None
    if pointer is None:
        raise invalid_body(f"Invalid JSON pointer for this resource: '{path}, e.g /metadata/key'")
    return operation, pointer[1].replace("~1", "/").replace("~0", "~")
