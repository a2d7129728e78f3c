"""The SQS operations on queues, their attributes, tags and permissions."""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from core.api.query_protocol import QueryFault
from core.aws.policy import POLICY_BYTES_MAX
from ringstack.services.queues.aws.authorization import POLICY, PRINCIPAL_IDS
from ringstack.services.queues.aws.protocol import invalid_value
from ringstack.services.queues.aws.tags import merge_tags
from ringstack.services.queues.engine import messages, queues
from ringstack.services.queues.engine.records import Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sqs import attributes
from ringstack.services.queues.sqs.call import SHARED_ACTIONS, Call, Target, no_such_queue
from ringstack.services.queues.sqs.wire import Result, invalid_parameter, missing

PAGE_SIZE_MAX = 1000
PERMISSION_ACTIONS_MAX = 7
_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}")
_FIFO_NAME = re.compile(r"[A-Za-z0-9_-]{1,75}\.fifo")


async def create_queue(call: Call) -> Result:
    """Create a queue. An existing queue is returned unchanged if the given attributes match."""
    name = call.parameters.required("QueueName")
    target = call.local_queue(name)
    changes = await _parse_changes(call, target, "CreateQueue")
    tags = merge_tags({}, call.parameters.mapping("tags"))
    fifo = changes.get("FifoQueue") == "true"
    if fifo and not _FIFO_NAME.fullmatch(name):
        raise invalid_value(
            "The name of a FIFO queue can only include alphanumeric characters, hyphens, or "
            "underscores, must end with .fifo suffix and be 1 to 80 in length."
        )
    if not fifo and not _NAME.fullmatch(name):
        raise invalid_value(
            "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length"
        )

    def create(transaction: Transaction) -> None:
        existing = queues.find(transaction, name)
        target.check("CreateQueue", existing)
        if tags:
            target.check("TagQueue", existing)
        queue = existing or Queue(name, fifo=fifo, tags=tags)
        changed = attributes.apply_changes(transaction, target.arn, queue, changes)
        if existing is None:
            queues.create(transaction, changed)
            return
        before, after = (attributes.settings_of(target.arn, each) for each in (existing, changed))
        for attribute in changes:
            if before.get(attribute) != after.get(attribute):
                raise QueryFault(
                    "QueueNameExists",
                    "A queue already exists with the same name and a different value for "
                    f"attribute {attribute}",
                )

    await target.project.run(create)
    return {"QueueUrl": call.url_of(target.arn)}


async def _parse_changes(call: Call, target: Target, action: str) -> dict[str, str]:
    raw = call.parameters.mapping("Attributes")
    if raw.get(POLICY):
        await _authorize_validation(target, action)
    return await attributes.parse_changes(call.accounts, raw)


async def _authorize_validation(target: Target, action: str) -> None:
    """Check the permission early, because validating a policy reveals which principals exist."""
    await target.project.run(lambda t: target.check(action, queues.find(t, target.arn.name)))


async def get_queue_url(call: Call) -> Result:
    """Return a queue's URL. Another project's queue does not exist for an unauthorized caller."""
    account = call.parameters.text("QueueOwnerAWSAccountId") or call.caller.account
    target = await call.locate(account, call.parameters.required("QueueName"))
    try:
        await target.project.run(lambda transaction: target.open(transaction, "GetQueueUrl"))
    except QueryFault:
        if account == call.caller.account:
            raise
        raise no_such_queue() from None
    return {"QueueUrl": call.url_of(target.arn)}


async def list_queues(call: Call) -> Result:
    """List the queues of the caller's project."""
    target, prefix = call.local_queue(""), call.parameters.text("QueueNamePrefix") or ""
    target.check("ListQueues")
    page = await _page(call, target, "QueueUrls", lambda t, after: queues.listing(t, prefix, after))
    return page if page["QueueUrls"] else {}


async def list_dead_letter_source_queues(call: Call) -> Result:
    """List the queues whose redrive policy names a queue."""
    target = await call.target()

    def sources(transaction: Transaction, after: str) -> Iterator[Queue]:
        name = target.open(transaction, "ListDeadLetterSourceQueues").name
        candidates = queues.listing(transaction, after=after)
        return (queue for queue in candidates if queue.dead_letter_queue == name)

    return await _page(call, target, "queueUrls", sources)


async def _page(
    call: Call, target: Target, member: str, listing: Callable[[Transaction, str], Iterator[Queue]]
) -> dict[str, Any]:
    """Return one page of URLs. As in SQS, only a request with `MaxResults` gets a `NextToken`."""
    requested = call.parameters.integer("MaxResults", 1, PAGE_SIZE_MAX)
    size = requested or PAGE_SIZE_MAX
    try:
        after = base64.b64decode(call.parameters.text("NextToken") or "", validate=True).decode()
    except ValueError:
        raise invalid_value("Invalid NextToken value.") from None
    rows = await target.project.run(lambda t: list(islice(listing(t, after), size + 1)))
    urls = [call.url_of(target.arn._replace(name=queue.name)) for queue in rows[:size]]
    if not requested or len(rows) <= size:
        return {member: urls}
    return {member: urls, "NextToken": base64.b64encode(rows[size - 1].name.encode()).decode()}


async def delete_queue(call: Call) -> None:
    """Delete a queue with its messages."""
    target = await call.target()
    await target.project.run(lambda t: queues.delete(t, target.open(t, "DeleteQueue")))


async def purge_queue(call: Call) -> None:
    """Delete all messages of a queue."""
    target = await call.target()
    await target.project.run(lambda t: queues.purge(t, target.open(t, "PurgeQueue")))


async def get_queue_attributes(call: Call) -> Result:
    """Return the attributes that the request names."""
    target, names = await call.target(), call.parameters.members("AttributeNames", str)
    values = await target.project.run(
        lambda t: attributes.select(t, target.arn, target.open(t, "GetQueueAttributes"), names)
    )
    return {"Attributes": values} if values else {}


async def set_queue_attributes(call: Call) -> None:
    """Change attributes. An empty value removes a policy."""
    target = await call.target()
    if not (changes := await _parse_changes(call, target, "SetQueueAttributes")):
        raise missing("Attribute.Name")

    def update(transaction: Transaction) -> Queue:
        queue = target.open(transaction, "SetQueueAttributes")
        return queues.update(
            transaction, attributes.apply_changes(transaction, target.arn, queue, changes)
        )

    updated = await target.project.run(update)
    after = 0 if updated.fifo and "DelaySeconds" in changes else None
    while after is not None:
        after = await target.project.run(
            partial(messages.apply_delay, name=updated.name, after=after)
        )


async def list_queue_tags(call: Call) -> Result:
    """Return a queue's tags."""
    target = await call.target()
    queue = await target.project.run(lambda t: target.open(t, "ListQueueTags"))
    return {"Tags": queue.tags} if queue.tags else {}


async def tag_queue(call: Call) -> None:
    """Add or replace tags."""
    if not (added := call.parameters.mapping("Tags")):
        raise missing("Tags")
    await _change_tags(call, "TagQueue", lambda tags: merge_tags(tags, added))


async def untag_queue(call: Call) -> None:
    """Remove tags."""
    if not (keys := set(call.parameters.members("TagKeys", str))):
        raise missing("TagKeys")
    await _change_tags(call, "UntagQueue", lambda tags: {k: tags[k] for k in tags if k not in keys})


async def _change_tags(
    call: Call, action: str, change: Callable[[dict[str, str]], dict[str, str]]
) -> None:
    target = await call.target()

    def update(transaction: Transaction) -> None:
        queue = target.open(transaction, action)
        changed = replace(queue, tags=change(queue.tags))
        transaction.put(transaction.state.queues, queue.name, changed)

    await target.project.run(update)


async def add_permission(call: Call) -> None:
    """Add a statement to a queue's policy that grants actions to accounts."""
    target, label = await call.target(), call.parameters.required("Label")
    accounts = list(dict.fromkeys(call.parameters.members("AWSAccountIds", str)))
    actions = call.parameters.members("Actions", str)
    if not _NAME.fullmatch(label):
        reason = "Can only include alphanumeric characters, hyphens, or underscores."
        raise invalid_parameter("Label", label, reason)
    if not accounts or not actions:
        raise missing("Actions" if accounts else "AWSAccountIds")
    if len(actions) > PERMISSION_ACTIONS_MAX:
        text = f"{len(actions)} Actions were found, maximum allowed is {PERMISSION_ACTIONS_MAX}."
        raise QueryFault("OverLimit", text, 403)
    for action in actions:
        if action not in SHARED_ACTIONS and action != "*":
            reason = "Only the queue owner is allowed to invoke this action."
            raise invalid_parameter("ActionName", f"SQS:{action}", reason)
    statement = {
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": _single_or_list([f"arn:aws:iam::{n}:root" for n in accounts])},
        "Action": _single_or_list([f"SQS:{action}" for action in actions]),
        "Resource": str(target.arn),
    }
    await _authorize_validation(target, "AddPermission")
    try:
        document = msgspec.json.encode({"Statement": statement}).decode()
        await attributes.parse_changes(call.accounts, {POLICY: document})
    except QueryFault:
        raise invalid_parameter("PrincipalId", accounts, "Unable to verify.") from None

    def add(statements: list[Any]) -> list[Any]:
        if any(existing.get("Sid") == label for existing in statements):
            raise invalid_parameter("Label", label, "Already exists.")
        return [*statements, statement]

    await _change_statements(target, "AddPermission", add)


async def remove_permission(call: Call) -> None:
    """Remove the statement with a label from a queue's policy."""
    label = call.parameters.required("Label")

    def remove(statements: list[Any]) -> list[Any]:
        remaining = [statement for statement in statements if statement.get("Sid") != label]
        if len(remaining) == len(statements):
            raise invalid_parameter("Label", label, "can't find label.")
        return remaining

    await _change_statements(await call.target(), "RemovePermission", remove)


def _single_or_list(values: list[str]) -> str | list[str]:
    return values[0] if len(values) == 1 else values


async def _change_statements(
    target: Target, action: str, change: Callable[[list[Any]], list[Any]]
) -> None:
    def update(transaction: Transaction) -> None:
        queue = target.open(transaction, action)
        document: dict[str, Any] = {"Version": "2008-10-17", "Id": f"{target.arn}/SQSDefaultPolicy"}
        if text := queue.attributes.get(POLICY):
            document = msgspec.json.decode(text)
        current = document.get("Statement", [])
        changes = {POLICY: "", PRINCIPAL_IDS: ""}
        if statements := change(current if isinstance(current, list) else [current]):
            changes = {POLICY: msgspec.json.encode(document | {"Statement": statements}).decode()}
            if len(changes[POLICY].encode()) > POLICY_BYTES_MAX:
                raise QueryFault("OverLimit", "The queue's policy would be too large.", 403)
        queues.update(
            transaction, attributes.apply_changes(transaction, target.arn, queue, changes)
        )

    await target.project.run(update)
