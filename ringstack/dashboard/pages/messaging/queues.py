"""The queue list, and the creation, settings and deletion of queues."""

from __future__ import annotations

import asyncio
import json

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.messaging import client
from ringstack.dashboard.pages.messaging.client import FIFO_SUFFIX, Queue, call_sqs
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

ROWS_MAX = 50  # Each row costs one API call.
NEW_QUEUE = "/new"  # The choice of a new dead-letter queue. No queue can have this name.
MAX_RECEIVES_DEFAULT, MAX_RECEIVES_MAX = 5, 1000
# The label, minimum and maximum of each numeric SQS attribute.
SETTINGS = {
    "VisibilityTimeout": ("Visibility timeout (seconds)", 0, 43_200),
    "MessageRetentionPeriod": ("Retention period (seconds)", 60, 1_209_600),
    "DelaySeconds": ("Delivery delay (seconds)", 0, 900),
    "ReceiveMessageWaitTimeSeconds": ("Long polling wait time (seconds)", 0, 20),
    "MaximumMessageSize": ("Maximum message size (bytes)", 1024, 1_048_576),
}


async def queues(context: PageRequest, message: str = "") -> Response:
    """Render one page of the project's queues with their depths."""
    listing, names = await asyncio.gather(
        call_sqs(
            context, "ListQueues", MaxResults=ROWS_MAX, NextToken=context.query.get("after", "")
        ),
        client.queue_names(context),
    )
    rows = await asyncio.gather(*(_find(context, url) for url in listing.get("QueueUrls", [])))
    return await show(
        context,
        "queues.html",
        400 if message else 200,
        rows=[queue for queue in rows if queue is not None],
        more=listing.get("NextToken", ""),
        names=names,
        new_queue=NEW_QUEUE,
        message=message,
    )


async def _find(context: PageRequest, url: str) -> Queue | None:
    try:
        return await client.queue_at(context, url)
    except NotFound:  # The queue was deleted after the listing.
        return None


async def create_queue(context: PageRequest) -> Response:
    """Create a queue, and its dead-letter queue if the form selects a new one."""
    name = client.with_type_suffix(context.field("name"), context.field("type"))
    try:
        await _create(context, name)
    except Refused as error:
        return await queues(context, page_message(error))
    return login.redirect(f"{PREFIX}/queue/{name}")


async def _create(context: PageRequest, name: str) -> None:
    # CreateQueue succeeds for an existing queue, which would hide a mistake.
    if name in await client.queue_names(context):
        raise Refused("QueueNameExists", f"A queue named {name} already exists.")
    is_fifo = context.field("type") == "fifo"
    attributes = {"FifoQueue": "true"} if is_fifo else {}
    target, max_receives = context.field("dead_letter_queue"), _max_receives(context)
    if target == NEW_QUEUE:
        target = f"{name.removesuffix(FIFO_SUFFIX)}-dead-letters{FIFO_SUFFIX * is_fifo}"
        retention = {"MessageRetentionPeriod": str(SETTINGS["MessageRetentionPeriod"][2])}
        await call_sqs(context, "CreateQueue", QueueName=target, Attributes=attributes | retention)
    if target:
        arn = (await client.get_queue(context, target)).arn
        attributes["RedrivePolicy"] = _redrive_policy(arn, max_receives)
    await call_sqs(context, "CreateQueue", QueueName=name, Attributes=attributes)


def _max_receives(context: PageRequest, previous: int = 0) -> int:
    """Return the form's maximum receive count. `previous` is the value that the form showed."""
    text = context.field("max_receives")
    if not text:
        return MAX_RECEIVES_DEFAULT
    if not is_number(text) or not 1 <= int(text) <= MAX_RECEIVES_MAX:
        raise Refused("BadRequest", f"Maximum receives must be from 1 to {MAX_RECEIVES_MAX}.")
    if not context.field("dead_letter_queue") and int(text) != previous:
        raise Refused("BadRequest", "Select a dead-letter queue, or clear “Maximum receives”.")
    return int(text)


def _redrive_policy(arn: str, max_receives: int) -> str:
    return json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": max_receives})


async def settings(context: PageRequest, message: str = "") -> Response:
    """Render a queue's settings."""
    queue = await client.get_queue(context)
    return await show(
        context,
        "queue-settings.html",
        400 if message else 200,
        queue=queue,
        settings=SETTINGS,
        names=await client.compatible_queues(context, queue),
        message=message,
    )


async def change_settings(context: PageRequest) -> Response:
    """Store the settings that differ from the queue's current ones."""
    queue = await client.get_queue(context)
    attributes = {name: context.field(name) for name in SETTINGS}
    if queue.is_fifo:
        attributes["ContentBasedDeduplication"] = context.field("deduplicate") or "false"
    changes = {name: text for name, text in attributes.items() if text != queue.attributes[name]}
    try:
        previous = queue.redrive_policy or ("", 0)
        target, count = context.field("dead_letter_queue"), _max_receives(context, previous[1])
        if (target, count if target else 0) != previous:
            changes["RedrivePolicy"] = target and _redrive_policy(queue.sibling_arn(target), count)
        if changes:
            await call_sqs(context, "SetQueueAttributes", QueueUrl=queue.url, Attributes=changes)
    except Refused as error:
        return await settings(context, page_message(error))
    return login.redirect(f"{queue.page}/settings?saved=yes")


async def delete(context: PageRequest) -> Response:
    """Delete the selected queues after a confirmation."""
    selected = context.form.get("queue", [])
    if selected and context.field("sure") != "yes":
        title = f"Delete {selected[0] if len(selected) == 1 else f'{len(selected)} queues'}?"
        warning = f"All messages in {', '.join(selected)} will be deleted permanently."
        return await confirm(context, title, warning, "Delete", f"{PREFIX}/queues")

    async def delete_queue(name: str) -> None:
        await call_sqs(context, "DeleteQueue", QueueUrl=await client.queue_url(context, name))

    await delete_each(selected, delete_queue)
    return login.redirect(f"{PREFIX}/queues")
