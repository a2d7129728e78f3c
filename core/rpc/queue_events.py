"""Calls with which other daemons put messages into a project's queues and topics.

`ringstack.services.queues.internal` serves them.
"""

from __future__ import annotations

from typing import Any, Protocol

import msgspec

from core.errors import Forbidden, NotFound, Refused, Unavailable
from core.http.client import Reply

EVENTS_PATH, POST_PATH = "/events", "/post"
TIMEOUT_S = 20.0
_REFUSALS = {400: Refused, 403: Forbidden, 404: NotFound}


class InternalClient(Protocol):
    """The part of `core.rpc.queue_client.QueueClient` that these calls use."""

    async def call(self, path: str, body: Any = None, *, timeout_s: float = ...) -> Reply:
        """Call the internal API."""
        ...


class BucketEvents(msgspec.Struct, frozen=True):
    """Messages from the bucket `source_arn` for the SQS queue or SNS topic `arn`.

    With `needs_grant`, the destination's policy must allow them even within one project.

    Another service publishes to a topic of `project_id` by setting `sender` to its service
    principal and the subject. `source_arn` is then that service's resource.
    """

    project_id: str
    arn: str
    source_project_id: str
    source_arn: str
    bodies: list[str]
    needs_grant: bool = False
    sender: tuple[str, str] | None = None


class SignedUrl(msgspec.Struct, frozen=True):
    """The fields of a signed URL, as Zaqar's `share` operation returns them."""

    paths: tuple[str, ...]
    methods: tuple[str, ...]
    expires: str
    signature: str


class Document(msgspec.Struct, frozen=True):
    """A JSON document for a Zaqar queue.

    Attributes:
        ttl_s: The message's lifetime, or 0 for the queue's default.
        signed_url: If set, it must allow the post. Otherwise the caller has authorized the post.
        subscribers: HTTP URLs that are first subscribed to the queue, for `subscription_ttl_s`.
        user_id: The user whose deletion ends those subscriptions.
    """

    project_id: str
    queue: str
    body: Any
    ttl_s: int = 0
    signed_url: SignedUrl | None = None
    subscribers: tuple[str, ...] = ()
    subscription_ttl_s: int = 0
    user_id: str = ""


async def send_events(client: InternalClient, events: BucketEvents) -> None:
    """Store bucket events durably in their destination.

    Raises:
        NotFound: The destination does not exist.
        Forbidden: The destination's policy does not allow the bucket.
        Unavailable: The project is over quota or throttled, or the outcome is unknown.
    """
    await _call(client, EVENTS_PATH, events)


async def post_document(
    client: InternalClient, project_id: str, queue: str, body: Any, ttl_s: int = 0
) -> None:
    """Post a document to a Zaqar queue, creating the queue if needed. The caller authorizes.

    Raises:
        Refused: The name, the size or the lifetime is invalid, or the queue is a FIFO queue.
        Unavailable: The project is over quota or throttled, or the outcome is unknown.
    """
    await send_document(client, Document(project_id, queue, body, ttl_s))


async def send_document(client: InternalClient, document: Document) -> None:
    """Post a document as `post_document` does. An invalid signed URL raises Forbidden."""
    await _call(client, POST_PATH, document)


async def _call(client: InternalClient, path: str, body: msgspec.Struct) -> None:
    reply = await client.call(path, body, timeout_s=TIMEOUT_S)
    if reply.status == 200:
        return
    error = reply.json()
    if isinstance(error, dict) and error.keys() >= {"code", "message"}:
        raise _REFUSALS.get(reply.status, Unavailable)(error["code"], error["message"])
    raise Unavailable("QueueServiceFailed", f"The queue service returned HTTP {reply.status}.")
