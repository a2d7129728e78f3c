"""An authenticated SQS request, and the authorized access to the queue that it addresses."""

from __future__ import annotations

import re
from typing import NamedTuple

from core.api.query_protocol import QueryFault
from core.aws.accounts import Accounts
from core.http.message import Request
from ringstack.services.queues.aws import audit
from ringstack.services.queues.aws.accounts import AccountDirectory, Arn
from ringstack.services.queues.aws.authorization import Caller, Resource, access_denied, authorize
from ringstack.services.queues.aws.protocol import invalid_value
from ringstack.services.queues.engine import queues
from ringstack.services.queues.engine.records import Queue
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sqs.wire import Parameters, missing
from ringstack.services.queues.storage.project import Project

# The only actions that a queue policy can grant to another project.
SHARED_ACTIONS = frozenset(
    {
        "ChangeMessageVisibility", "DeleteMessage", "GetQueueAttributes", "GetQueueUrl",
        "ListDeadLetterSourceQueues", "PurgeQueue", "ReceiveMessage", "SendMessage",
    }
)  # fmt: skip
NAME_CHARS_MAX = 512  # As in an ARN. No queue has a name above 80 characters.
_QUEUE_URL = re.compile(r"(?:.*/)?([0-9]{12})/([^/]{1,80})/?")
_BARE_NAME = re.compile(r"[\w.-]{1,80}", re.ASCII)


def no_such_queue() -> QueryFault:
    """Return the fault for a missing queue."""
    return QueryFault("QueueDoesNotExist", "The specified queue does not exist.")


class Target(NamedTuple):
    """The queue that a caller addresses, which may not exist."""

    caller: Caller
    project: Project
    arn: Arn

    def sibling(self, name: str) -> Target:
        """Return another queue of the same project."""
        return self._replace(arn=self.arn._replace(name=name))

    def check(self, action: str, queue: Queue | None = None) -> None:
        """Raise AccessDenied unless the caller may perform an action such as "SendMessage"."""
        arn, project_id = str(self.arn), self.project.id
        if self.caller.project_id != project_id and action not in SHARED_ACTIONS:
            raise access_denied(self.caller, f"sqs:{action}", arn)
        record = () if queue is None else (queue.attributes, queue.tags)
        authorize(self.caller, f"sqs:{action}", Resource(arn, project_id, *record))

    def open(self, transaction: Transaction, action: str) -> Queue:
        """Return the queue for an action. Only an authorized caller learns that it is missing."""
        queue = queues.find(transaction, self.arn.name)
        self.check(action, queue)
        if queue is None:
            raise no_such_queue()
        return queue


class Call(NamedTuple):
    """One request with the services that its operation needs."""

    request: Request
    caller: Caller
    parameters: Parameters
    service: QueueService
    accounts: Accounts
    directory: AccountDirectory
    region: str

    def local_queue(self, name: str) -> Target:
        """Return a queue of the caller's project."""
        return self._target(self.caller.project_id, self.caller.account, name)

    async def locate(self, account: str, name: str) -> Target:
        """Return a queue of the project with an account number, or raise QueueDoesNotExist."""
        if account == self.caller.account:
            return self.local_queue(name)
        if not (project_id := await self.directory.project_of(account)):
            raise no_such_queue()
        return self._target(project_id, account, name)

    async def target(self) -> Target:
        """Return the queue that `QueueUrl` or the request's path names. The host is not checked."""
        path = self.request.path.removeprefix(self.request.context["prefix"])
        url = self.parameters.text("QueueUrl")
        if not url and not path.strip("/"):
            raise missing("QueueUrl")
        if match := _QUEUE_URL.fullmatch(url or path):
            return await self.locate(match[1], match[2])
        if url and _BARE_NAME.fullmatch(url):
            return self.local_queue(url)
        raise no_such_queue()

    def url_of(self, arn: Arn) -> str:
        """Return a queue's URL at the endpoint that the client used."""
        return f"{self.request.site}{self.request.context['prefix']}/{arn.account}/{arn.name}"

    def _target(self, project_id: str, account: str, name: str) -> Target:
        if len(name) > NAME_CHARS_MAX:  # Matching policy patterns takes time for each character.
            raise invalid_value(f"The name of a queue must be 1 to 80 in length, not {len(name)}.")
        arn = Arn("sqs", self.region, account, name)
        audit.name_resource(self.request, arn)
        return Target(self.caller, self.service.project_for(self.request, project_id), arn)
