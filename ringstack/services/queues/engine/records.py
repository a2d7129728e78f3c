"""The records of a project's state, and the log entry that changes them. Pure.

Records are immutable, and their dictionaries must not be modified either. Times are milliseconds
since the Unix epoch. A new field needs a default, and goes last in an array-like record.
"""

from __future__ import annotations

import msgspec

RETENTION_S_MAX = 14 * 86_400
MESSAGE_BYTES_MAX = 1024 * 1024
# Starts the name of a queue that holds a subscription's undelivered messages. No API accepts it.
HIDDEN_PREFIX = "~"


class Queue(msgspec.Struct, frozen=True, omit_defaults=True):
    """A queue's settings. The defaults are those of SQS.

    Attributes:
        deduplicates_by_group: Whether a FIFO queue's deduplication IDs are scoped to a group.
        dead_letter_queue: The name of the queue that gets a message instead of the receiver, once
            the message has been received `max_receive_count` times.
        attributes: SQS attributes that the engine does not interpret, such as `Policy`.
        metadata: Zaqar's metadata, as the text of a JSON object.
        dead_letter_ttl_s: The lifetime that a message gets when it moves to the dead-letter queue,
            or 0 if it keeps its own.
    """

    name: str
    created_ms: int = 0
    modified_ms: int = 0
    fifo: bool = False
    visibility_s: int = 30
    delay_s: int = 0
    wait_s: int = 0
    retention_s: int = 4 * 86_400
    message_bytes_max: int = MESSAGE_BYTES_MAX
    content_deduplication: bool = False
    deduplicates_by_group: bool = False
    dead_letter_queue: str = ""
    max_receive_count: int = 0
    attributes: dict[str, str] = {}
    tags: dict[str, str] = {}
    metadata: str = "{}"
    dead_letter_ttl_s: int = 0

    @property
    def hidden(self) -> bool:
        """True if the queue belongs to a subscription, and is not visible through any API."""
        return self.name.startswith(HIDDEN_PREFIX)


class Message(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """A message's position and deadlines. Its payload stays in the log.

    Attributes:
        sequence: A number that is unique in the project, and grows with the time of sending.
        visible_ms: The end of the message's delay or visibility timeout.
        entry: The number of the log entry that holds the payload, under the key `digest`.
        size: The size of the encoded payload in bytes.
        hold: The number of the receive or claim that returned the message last, or 0.
        expires_ms: The end of the message's own lifetime, or 0 if only the retention applies.
        client: The `Client-ID` of the Zaqar client that posted the message.
        source_queue: For a dead letter, the queue that it came from.
        origin: The sequence from which the message ID is derived, if that is not `sequence`.
    """

    queue: str
    sequence: int
    sent_ms: int
    visible_ms: int
    entry: int
    digest: bytes
    size: int
    hold: int = 0
    receive_count: int = 0
    first_received_ms: int = 0
    received_ms: int = 0
    group: str = ""
    deduplication_id: str = ""
    expires_ms: int = 0
    client: str = ""
    source_queue: str = ""
    origin: int = 0


class Deduplication(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The sequence of the message that first used a deduplication ID."""

    sequence: int
    expires_ms: int


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """The messages that one Zaqar claim or one SQS receive attempt returned."""

    hold: int
    sequences: tuple[int, ...]
    created_ms: int
    expires_ms: int


class Topic(msgspec.Struct, frozen=True, omit_defaults=True):
    """An SNS topic. `attributes` holds its SNS attributes, such as `Policy`."""

    name: str
    created_ms: int = 0
    fifo: bool = False
    attributes: dict[str, str] = {}
    tags: dict[str, str] = {}


class Subscription(msgspec.Struct, frozen=True, omit_defaults=True):
    """An SNS subscription to a topic, or a Zaqar subscription to a queue.

    Attributes:
        source: `topic:NAME` or `queue:NAME`. The record's key is `SOURCE/ID`.
        expires_ms: The end of the subscription's lifetime, or 0 if it has none.
        owner: For SNS, the account number of the subscriber.
        site: For SNS, the configured URL of the API. Only the nodes of shared format 5 read it.
        issuer: The encoded `core.auth.issuer.Issuer` without which nothing is delivered. It is
            empty if the subscription belongs to the project alone.
    """

    source: str
    id: str
    protocol: str
    endpoint: str
    created_ms: int = 0
    expires_ms: int = 0
    confirmed: bool = False
    attributes: dict[str, str] = {}
    owner: str = ""
    site: str = ""
    issuer: str = ""


class SigningKey(msgspec.Struct, frozen=True, array_like=True):
    """A private key in DER, and its certificate in PEM."""

    private_key: bytes
    certificate: bytes


class MoveTask(msgspec.Struct, frozen=True, omit_defaults=True):
    """An SQS message move task. Without a `destination`, messages return to their source queue.

    Attributes:
        targets: The queues to which the task's creator was authorized to send.
        due_ms: The earliest time of the next move.
    """

    queue: str
    number: int
    started_ms: int
    status: str
    total: int
    destination: str = ""
    messages_per_s: int = 0
    moved: int = 0
    failure_reason: str = ""
    targets: tuple[str, ...] = ()
    due_ms: int = 0


class Entry(msgspec.Struct, omit_defaults=True):
    """The changes of one transaction. A checkpoint is the entry that changes the empty state.

    Each table maps a key to its new record, or to None for a deleted record.

    Attributes:
        sequence: The last number that the project has allocated.
        secret: The key of message IDs and receipt handles, in the first entry and in checkpoints.
        purged: The queues that lose all messages, before `messages` and `removed` are applied.
        removed: The queue and the sequence of each deleted message.
        payloads: The encoded payloads that this entry stores, by digest.
        payload_bytes: In a checkpoint, the size of all payloads in each entry that is still needed.
    """

    time_ms: int
    sequence: int
    secret: bytes = b""
    queues: dict[str, Queue | None] = {}
    topics: dict[str, Topic | None] = {}
    subscriptions: dict[str, Subscription | None] = {}
    move_tasks: dict[str, MoveTask | None] = {}
    deduplications: dict[str, Deduplication | None] = {}
    claims: dict[str, Claim | None] = {}
    quotas: dict[str, int | None] = {}
    signing_keys: dict[str, SigningKey | None] = {}
    purged: list[str] = []
    messages: list[Message] = []
    removed: list[tuple[str, int]] = []
    payloads: dict[bytes, bytes] = {}
    payload_bytes: dict[int, int] = {}
