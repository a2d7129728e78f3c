"""The entry point of the SQS API, and its table of operations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from core.api.query_protocol import QueryFault
from core.aws.authenticator import Authenticator
from core.errors import RingstackError
from core.http.message import Request, Response
from ringstack.services.queues.aws import audit
from ringstack.services.queues.aws.accounts import AccountDirectory
from ringstack.services.queues.aws.authentication import SignatureVerifier
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sqs import message_operations as messages
from ringstack.services.queues.sqs import move_tasks, wire
from ringstack.services.queues.sqs import queue_operations as queues
from ringstack.services.queues.sqs.call import Call

Handler = Callable[[Call], Awaitable[wire.Result]]

_TABLE: dict[Handler, str] = {
    queues.create_queue: "QueueName Attributes tags",
    queues.get_queue_url: "QueueName QueueOwnerAWSAccountId",
    queues.list_queues: "QueueNamePrefix NextToken MaxResults",
    queues.list_dead_letter_source_queues: "QueueUrl NextToken MaxResults",
    queues.delete_queue: "QueueUrl",
    queues.purge_queue: "QueueUrl",
    queues.get_queue_attributes: "QueueUrl AttributeNames",
    queues.set_queue_attributes: "QueueUrl Attributes",
    queues.list_queue_tags: "QueueUrl",
    queues.tag_queue: "QueueUrl Tags",
    queues.untag_queue: "QueueUrl TagKeys",
    queues.add_permission: "QueueUrl Label AWSAccountIds Actions",
    queues.remove_permission: "QueueUrl Label",
    messages.send_message: f"QueueUrl {messages.SEND_PARAMETERS}",
    messages.send_message_batch: "QueueUrl Entries",
    messages.receive_message: (
        "QueueUrl AttributeNames MessageSystemAttributeNames MessageAttributeNames "
        "MaxNumberOfMessages VisibilityTimeout WaitTimeSeconds ReceiveRequestAttemptId"
    ),
    messages.delete_message: "QueueUrl ReceiptHandle",
    messages.delete_message_batch: "QueueUrl Entries",
    messages.change_message_visibility: "QueueUrl ReceiptHandle VisibilityTimeout",
    messages.change_message_visibility_batch: "QueueUrl Entries",
    move_tasks.start_message_move_task: "SourceArn DestinationArn MaxNumberOfMessagesPerSecond",
    move_tasks.cancel_message_move_task: "TaskHandle",
    move_tasks.list_message_move_tasks: "SourceArn MaxResults",
}
# The handler and the parameter names of each action, such as "CreateQueue".
OPERATIONS = {
    handler.__name__.title().replace("_", ""): (handler, frozenset(names.split()))
    for handler, names in _TABLE.items()
}


class SqsApi:
    """The SQS API of one queue daemon."""

    def __init__(self, service: QueueService, authenticator: Authenticator, region: str) -> None:
        self._service = service
        self._verifier = SignatureVerifier(service.env, authenticator, "sqs")
        self._dependencies = service, authenticator, AccountDirectory(authenticator), region

    async def handle(self, request: Request, body: bytes) -> Response:
        """Serve a request in the JSON or the query protocol."""
        try:
            caller = await self._verifier.authenticate(request, body)
            self._service.throttle.check(caller.project_id)
            action, parameters = wire.parse_request(request, body)
            if action not in OPERATIONS:
                text = f"The action {action[:100]} is not valid for this endpoint."
                raise QueryFault("InvalidAction", text)
            handler, names = OPERATIONS[action]
            # A receive without WaitTimeSeconds waits as long as its queue specifies.
            may_wait = action == "ReceiveMessage" and parameters.values.get("WaitTimeSeconds") != 0
            with self._service.throttle.admit(caller.project_id, is_long_poll=may_wait):
                audit.mark_action(request, "sqs", action)
                parameters.check_names(names)
                result = await handler(Call(request, caller, parameters, *self._dependencies))
        except RingstackError as error:
            return wire.error_response(request, error)
        return wire.success_response(request, action, result)
