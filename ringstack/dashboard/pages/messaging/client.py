"""Calls to the SQS, SNS and Zaqar APIs with the user's token.

The first call starts the queue daemon, so only the pages of this package make such calls.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from core.errors import NotFound
from ringstack.dashboard.pages.storage.s3_client import Element, parse
from ringstack.dashboard.request_context import PREFIX, PageRequest, Reply, raise_for_status

SERVICE = "The queue service"
FIFO_SUFFIX = ".fifo"
CHOICES_MAX = 1000  # The largest page of ListQueues.


class Queue(NamedTuple):
    """A queue's URL on the API port, and its SQS attributes."""

    url: str
    attributes: Mapping[str, str]

    @property
    def name(self) -> str:
        """The queue's name."""
        return name_in(self.url)

    @property
    def arn(self) -> str:
        """The queue's ARN."""
        return self.attributes["QueueArn"]

    @property
    def is_fifo(self) -> bool:
        """True for a FIFO queue."""
        return self.attributes.get("FifoQueue") == "true"

    @property
    def page(self) -> str:
        """The path of the queue's console page."""
        return f"{PREFIX}/queue/{quote(self.name, safe='')}"

    @property
    def depth(self) -> tuple[int, ...]:
        """The numbers of available, in-flight and delayed messages."""
        suffixes = "", "NotVisible", "Delayed"
        return tuple(int(self.attributes[f"ApproximateNumberOfMessages{s}"]) for s in suffixes)

    @property
    def redrive_policy(self) -> tuple[str, int] | None:
        """The name of the dead-letter queue and the maximum receive count, if they are set."""
        if not self.attributes.get("RedrivePolicy"):
            return None
        policy = json.loads(self.attributes["RedrivePolicy"])
        return name_in(policy["deadLetterTargetArn"]), int(policy["maxReceiveCount"])

    def sibling_arn(self, name: str) -> str:
        """Return the ARN of another queue of the same project."""
        return f"{self.arn.rpartition(':')[0]}:{name}"

    def public_url(self, site: str) -> str:
        """Return the URL that AWS clients see, given the address of the object port."""
        return f"{site}/{self.arn.split(':')[4]}/{self.name}"


def name_in(url_or_arn: str) -> str:
    """Return the name in a queue's URL, or in the ARN of a queue or topic."""
    return url_or_arn.replace("/", ":").rpartition(":")[2]


def with_type_suffix(name: str, kind: str) -> str:
    """Return the name of a new queue or topic, with the suffix that the type `fifo` requires."""
    return name.removesuffix(FIFO_SUFFIX) + FIFO_SUFFIX if kind == "fifo" else name


async def call_sqs(context: PageRequest, operation: str, **parameters: Any) -> Any:
    """Call an SQS operation and return its result. Empty parameters are omitted.

    Raises NotFound for a missing queue, and otherwise the errors of `raise_for_status`.
    """
    headers = {
        "content-type": "application/x-amz-json-1.0",
        "x-amz-target": f"AmazonSQS.{operation}",
    }
    body = {name: value for name, value in parameters.items() if value != ""}
    reply = await context.call_api("POST", "/sqs/", body, headers=headers)
    if reply.status == 400 and (reply.body or {}).get("__type", "").endswith("#QueueDoesNotExist"):
        raise NotFound("QueueDoesNotExist", "The queue does not exist.")
    return raise_for_status(SERVICE, reply).body or {}


async def call_sns(context: PageRequest, action: str, parameters: Mapping[str, str]) -> Element:
    """Call an SNS action and return its result element. Empty parameters are omitted.

    Raises the errors of `raise_for_status`.
    """
    form = {name: value for name, value in parameters.items() if value}
    status, headers, text = await context.send_to_api(
        "POST",
        f"/sns/?Action={action}",
        urlencode(form).encode(),
        {"content-type": "application/x-www-form-urlencoded"},
    )
    document = parse(text) if text.startswith(b"<") else Element("")
    raise_for_status(SERVICE, Reply(status, headers, None), document.text_at("Error", "Message"))
    return next(iter(document.find_all(f"{action}Result")), document)


async def call_zaqar(context: PageRequest, path: str) -> Any:
    """Read a path below Zaqar's `/v2`. Raises the errors of `raise_for_status`."""
    headers = {"client-id": "c0501e00-0000-4000-8000-000000000000"}  # Zaqar requires a UUID.
    reply = await context.call_api("GET", f"/messaging/v2{path}", headers=headers)
    return raise_for_status(SERVICE, reply).body


async def queue_url(context: PageRequest, name: str) -> str:
    """Return the URL of a queue of the session's project, or raise NotFound."""
    return str((await call_sqs(context, "GetQueueUrl", QueueName=name))["QueueUrl"])


async def queue_at(context: PageRequest, url: str) -> Queue:
    """Return the queue with the given URL, or raise NotFound."""
    result = await call_sqs(context, "GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])
    return Queue(url, result["Attributes"])


async def get_queue(context: PageRequest, name: str = "") -> Queue:
    """Return the named queue, by default the one in the page's path, or raise NotFound."""
    return await queue_at(context, await queue_url(context, name or context.path_params["queue"]))


async def queue_names(context: PageRequest) -> list[str]:
    """Return the names of the project's first CHOICES_MAX queues."""
    result = await call_sqs(context, "ListQueues", MaxResults=CHOICES_MAX)
    return [name_in(url) for url in result.get("QueueUrls", [])]


async def compatible_queues(context: PageRequest, queue: Queue) -> list[str]:
    """Return the names of the other queues of the same type, to which messages can move."""
    names = await queue_names(context)
    return [n for n in names if n != queue.name and n.endswith(FIFO_SUFFIX) == queue.is_fifo]
