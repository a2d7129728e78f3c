"""A queue's messages: inspecting, sending, purging, redriving and the depth chart."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from urllib.parse import parse_qs, quote, urlencode, urlsplit

from core.api.app import uuid_text
from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.charts import units
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.messaging import client
from ringstack.dashboard.pages.messaging.client import Queue, call_sqs
from ringstack.dashboard.pages.telemetry import range_queries
from ringstack.dashboard.pages.telemetry.measurements import chart_context, gauge_expression
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PageRequest, page_message

ROWS_MAX = 10  # A message can have 1 MiB.
BODY_CHARS_MAX = 1500
TASKS_MAX = 10
DEPTH_CHART = range_queries.ChartSpec(
    "Queue depth",
    {
        "Available": "queue.messages.visible",
        "In flight": "queue.messages.in_flight",
        "Delayed": "queue.messages.delayed",
    },
    units.count,
)


async def messages(context: PageRequest, message: str = "") -> Response:
    """Render a queue's oldest messages, and its redrive tasks if it is a dead-letter queue."""
    queue = await client.get_queue(context)
    (rows, more), sources, tasks = await asyncio.gather(
        _inspect(context, queue),
        call_sqs(context, "ListDeadLetterSourceQueues", QueueUrl=queue.url),
        call_sqs(context, "ListMessageMoveTasks", SourceArn=queue.arn, MaxResults=TASKS_MAX),
    )
    source_names = [client.name_in(url) for url in sources.get("queueUrls", [])]
    return await show(
        context,
        "queue.html",
        400 if message else 200,
        queue=queue,
        rows=rows,
        more=more,
        body_chars_max=BODY_CHARS_MAX,
        sources=source_names,
        destinations=await client.compatible_queues(context, queue) if source_names else [],
        tasks=tasks.get("Results", []),
        message=message,
    )


async def _inspect(context: PageRequest, queue: Queue) -> tuple[list[dict[str, Any]] | None, str]:
    """Return a page of messages in any state, and the marker of the next page.

    SQS can only show a message by receiving it. Zaqar's listing changes nothing. The page is None
    if the user may not read messages.
    """
    query = dict.fromkeys(("echo", "include_claimed", "include_delayed"), "true")
    query["limit"] = str(ROWS_MAX)
    if marker := context.query.get("after"):
        query["marker"] = marker
    path = f"/queues/{quote(queue.name, safe='')}/messages?{urlencode(query)}"
    try:
        listing = await client.call_zaqar(context, path)
    except Refused as error:
        if error.code != "403":
            raise
        return None, ""
    rows = [row | {"body": _text_of(row["body"])} for row in listing["messages"]]
    links = [link["href"] for link in listing["links"] if link["rel"] == "next"]
    if len(rows) < ROWS_MAX or not links:
        return rows, ""
    return rows, parse_qs(urlsplit(links[0]).query)["marker"][0]


def _text_of(body: Any) -> str:
    return body if isinstance(body, str) else json.dumps(body, ensure_ascii=False)


async def act(context: PageRequest) -> Response:
    """Run the action in the path, and show the queue with the result."""
    action = ACTIONS.get(context.path_params["action"])
    if action is None:
        raise NotFound("NoPage", "Page not found.")
    queue = await client.get_queue(context)
    try:
        return await action(context, queue)
    except Refused as error:
        return await messages(context, page_message(error))


async def _send(context: PageRequest, queue: Queue) -> Response:
    deduplication_id = context.field("deduplication_id")
    if queue.is_fifo and queue.attributes.get("ContentBasedDeduplication") != "true":
        deduplication_id = deduplication_id or uuid_text(context.console.env)
    result = await call_sqs(
        context,
        "SendMessage",
        QueueUrl=queue.url,
        MessageBody=context.field("body").replace("\r\n", "\n"),  # Browsers add the returns.
        DelaySeconds=_number(context, "delay", "The delay"),
        MessageGroupId=context.field("group"),
        MessageDeduplicationId=deduplication_id,
    )
    return login.redirect(f"{queue.page}?{urlencode({'sent': result['MessageId']})}")


async def _purge(context: PageRequest, queue: Queue) -> Response:
    if context.field("sure") != "yes":
        warning = (
            f"All messages will be deleted permanently, including those in flight. The queue now "
            f"has {sum(queue.depth):,}."
        )
        return await confirm(context, f"Purge {queue.name}?", warning, "Purge", queue.page)
    await call_sqs(context, "PurgeQueue", QueueUrl=queue.url)
    return login.redirect(queue.page)


async def _redrive(context: PageRequest, queue: Queue) -> Response:
    destination = context.field("destination")
    await call_sqs(
        context,
        "StartMessageMoveTask",
        SourceArn=queue.arn,
        DestinationArn=destination and queue.sibling_arn(destination),
        MaxNumberOfMessagesPerSecond=_number(context, "rate", "The rate"),
    )
    return login.redirect(queue.page)


async def _cancel_redrive(context: PageRequest, queue: Queue) -> Response:
    await call_sqs(context, "CancelMessageMoveTask", TaskHandle=context.field("task"))
    return login.redirect(queue.page)


def _number(context: PageRequest, field: str, label: str) -> int | str:
    """Return an optional field as a number, or an empty string if it is empty."""
    text = context.field(field)
    if text and not is_number(text):
        raise Refused("BadRequest", f"{label} must be a whole number.")
    return text and int(text)


ACTIONS: Mapping[str, Callable[[PageRequest, Queue], Awaitable[Response]]] = {
    "send": _send,
    "purge": _purge,
    "redrive": _redrive,
    "cancel": _cancel_redrive,
}


async def depth_chart(context: PageRequest) -> Response:
    """Render the history of a queue's depth, which the telemetry service records."""
    queue, time_range = await client.get_queue(context), range_queries.selected_range(context)
    selector = f"resource={json.dumps(f'{context.session.project_id}:{queue.name}')}"
    query = gauge_expression("ceilometer_queue_messages_.*", selector, time_range.step_s)
    lines = await range_queries.query_meters(context, query, time_range)
    charts = chart_context([DEPTH_CHART], lines, time_range)
    return await show(context, "queue-measurements.html", queue=queue, selector=selector, **charts)
