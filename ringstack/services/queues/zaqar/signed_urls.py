"""Signed URLs, which grant access to parts of one queue without a token. Pure.

The key is the project's secret. A signature also covers the queue's creation time, so deleting the
queue revokes its URLs. The signature ends with its encoded `core.auth.issuer.Issuer`, which the
caller of `Grant.verify` passes to `queues.zaqar.issuers`.
"""

from __future__ import annotations

import hmac
from typing import Any, NamedTuple

import msgspec

from core.timestamps import TimeFormat, parse_time
from ringstack.services.queues.engine import identifiers, queues
from ringstack.services.queues.engine.records import Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.zaqar import metadata
from ringstack.services.queues.zaqar.call import (
    Call,
    Reply,
    ZaqarError,
    as_object,
    forbidden,
    invalid,
    not_found,
)

LIFETIME_US_DEFAULT = 86_400 * 1_000_000
LIFETIME_DAYS_MAX = 366
SIGNATURE_BYTES = 32
RESOURCES = ("messages", "subscriptions", "claims")
METHODS = ("GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE")
# The SQS actions that a URL delegates, if they are not only ReceiveMessage.
_ACTIONS = {
    ("messages", "POST"): ("SendMessage",),
    ("messages", "DELETE"): ("ReceiveMessage", "DeleteMessage"),
    ("claims", "PATCH"): ("ChangeMessageVisibility",),
    ("claims", "DELETE"): ("ChangeMessageVisibility",),
    **{
        ("subscriptions", method): ("ReceiveMessage", "SetQueueAttributes")
        for method in ("POST", "PUT", "PATCH", "DELETE")
    },
}
_format_expiry = TimeFormat("seconds")


def rejected() -> ZaqarError:
    """Return the error for every invalid signed request, which is 404 as in Zaqar."""
    return not_found("The signed URL is invalid, has expired or does not cover this request.")


class Grant(NamedTuple):
    """The signed fields of a URL. Each path also covers the paths below it."""

    paths: tuple[str, ...]
    methods: tuple[str, ...]
    project: str
    expires: str

    def signature(self, transaction: Transaction, queue: Queue, issuer: str) -> str:
        """Return the authentication code in hexadecimal, followed by the issuer."""
        scope = [sorted(self.paths), sorted(self.methods), self.project, parse_time(self.expires)]
        signed = msgspec.json.encode([*scope, queue.name, queue.created_ms]) + issuer.encode()
        secret = transaction.state.secret
        return identifiers.signature(secret, b"zaqar url", signed, SIGNATURE_BYTES).hex() + issuer

    def verify(self, transaction: Transaction, signature: str, method: str, path: str) -> None:
        """Raise a 404 fault unless the grant is authentic, is unexpired and covers a request."""
        queue = queues.find(transaction, path.removeprefix("/v2/queues/").partition("/")[0])
        if (
            queue is None
            or method not in self.methods
            or not any(f"{path}/".startswith(f"{granted}/") for granted in self.paths)
            or (parse_time(self.expires) or 0) <= transaction.now_ms * 1000
            or not hmac.compare_digest(
                self.signature(transaction, queue, issuer_in(signature)).encode(),
                signature.encode(),
            )
        ):
            raise rejected()


def issuer_in(signature: str) -> str:
    """Return the encoded issuer of a signature, or "" if the signature predates shared format 6."""
    return signature[2 * SIGNATURE_BYTES :]


def share(transaction: Transaction, call: Call) -> Reply:
    """Create a signed URL. The caller must be allowed to do everything that the URL grants."""
    document = as_object(call.json)
    if unknown := sorted(document.keys() - {"paths", "methods", "expires"}):
        raise invalid(f"Unknown keys: {', '.join(unknown)}")
    resources = _choices("paths", document.get("paths"), RESOURCES)
    methods = _choices("methods", document.get("methods"), METHODS)
    for resource in resources:
        for method in methods:
            if not call.may_request(method, f"{call.queue_path}/{resource}"):
                raise forbidden(f"The token's access rules do not allow {method} on {resource}.")
            for action in _ACTIONS.get((resource, method), ("ReceiveMessage",)):
                call.authorize(transaction, action, call.name)
    paths = tuple(f"{call.queue_path}/{resource}" for resource in resources)
    expires_us = min(_expiry_us(transaction, document.get("expires")), call.grants_end_us)
    grant = Grant(paths, methods, call.project_id, _format_expiry(expires_us))
    queue = metadata.ensure_queue(transaction, call.name)
    return Reply(
        200, {**grant._asdict(), "signature": grant.signature(transaction, queue, call.issuer)}
    )


def _choices(name: str, value: Any, allowed: tuple[str, ...]) -> tuple[str, ...]:
    """Return the sorted items of a list, whose default is the first allowed item."""
    if value is not None and not isinstance(value, list):
        raise invalid(f"`{name}` should be a list")
    if unknown := [item for item in value or () if item not in allowed]:
        raise invalid(f"Invalid {name}: {unknown}")
    return tuple(sorted(set(value or allowed[:1])))


def _expiry_us(transaction: Transaction, text: Any) -> int:
    now_us = transaction.now_ms * 1000
    expires_us = now_us + LIFETIME_US_DEFAULT if text is None else parse_time(text)
    if expires_us is None:
        raise invalid("`expires` should be date format, for example 2016-01-01T00:00:00")
    if expires_us <= now_us:
        raise invalid("`expires` is lower than the current time")
    if expires_us > now_us + LIFETIME_DAYS_MAX * 86_400 * 1_000_000:
        raise invalid(f"`expires` must be at most {LIFETIME_DAYS_MAX} days in the future")
    return expires_us
