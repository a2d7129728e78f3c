"""Message move tasks, which redrive the messages of a dead-letter queue.

A task's progress is committed with the messages that it moves, so any daemon can resume it.
"""

from __future__ import annotations

import asyncio
import base64
import logging
from itertools import islice
from typing import Any

from msgspec.structs import replace

from core.api.query_protocol import QueryFault
from core.errors import RingstackError
from ringstack.services.queues.aws.accounts import Arn, parse_arn
from ringstack.services.queues.aws.authorization import POLICY
from ringstack.services.queues.aws.protocol import invalid_value
from ringstack.services.queues.engine import identifiers, messages, queues
from ringstack.services.queues.engine.records import Entry, MoveTask, Queue
from ringstack.services.queues.engine.state import ProjectState
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sqs.call import Call, Target
from ringstack.services.queues.sqs.wire import Result, invalid_parameter
from ringstack.services.queues.storage.project import Project

log = logging.getLogger("ringstack.queue")

RUNNING = "RUNNING"
RATE_MAX = 500  # Messages per second. It is also the rate of a task that names none.
STEP_MS = 1000
POLICY_CHARS_MAX = 1024 * 1024  # Of the queues that one request authorizes. It bounds the duration.
HISTORY_MAX = 10  # Tasks per queue.


async def start_message_move_task(call: Call) -> Result:
    """Start moving the messages that are now visible in a dead-letter queue."""
    source = _own_queue(call, "SourceArn")
    has_destination = bool(call.parameters.text("DestinationArn"))
    destination = _own_queue(call, "DestinationArn").arn.name if has_destination else ""
    rate = call.parameters.integer("MaxNumberOfMessagesPerSecond", 1, RATE_MAX) or 0

    def start(transaction: Transaction) -> str:
        queue = _open(transaction, source, "StartMessageMoveTask")
        for action in ("ReceiveMessage", "DeleteMessage", "GetQueueAttributes"):
            source.check(action, queue)
        if all(other.dead_letter_queue != queue.name for other in queues.listing(transaction)):
            raise invalid_value("Source queue must be configured as a Dead Letter Queue.")
        history = _history(transaction, queue)
        if history and history[0].status == RUNNING:
            raise invalid_value(
                "There is already a task running. Only one active task is allowed for a source "
                "queue arn at a given time."
            )
        total = messages.counts(transaction, queue).visible
        task = MoveTask(
            queue.name,
            transaction.next_number(),
            transaction.now_ms,
            RUNNING,
            total,
            destination,
            rate,
            targets=_authorized_targets(transaction, source, queue, destination),
        )
        for old in history[HISTORY_MAX - 1 :]:
            transaction.put(transaction.state.move_tasks, _key(old.queue, old.number), None)
        _save(transaction, task)
        return _handle_of(transaction, task)

    return {"TaskHandle": await source.project.run(start)}


def _authorized_targets(
    transaction: Transaction, source: Target, queue: Queue, destination: str
) -> tuple[str, ...]:
    """Return the queues that a task will send to, after checking that the caller may."""
    if destination:
        target = _open(transaction, source.sibling(destination), "SendMessage", "DestinationArn")
        if target.fifo != queue.fifo or target.name == queue.name:
            raise invalid_value("The destination must be another queue of the source's type.")
        return (destination,)
    names = {message.source_queue for message in transaction.index(queue.name).by_sequence.values()}
    targets = {name: queues.find(transaction, name) for name in sorted(filter(None, names))}
    policies = (target.attributes.get(POLICY, "") for target in targets.values() if target)
    if sum(map(len, policies)) > POLICY_CHARS_MAX:
        raise invalid_value("The policies of the source queues are too large. Set DestinationArn.")
    for name, record in targets.items():
        source.sibling(name).check("SendMessage", record)
    return tuple(sorted(names))


async def cancel_message_move_task(call: Call) -> Result:
    """Stop a running task. The messages that it has moved stay in their destination."""
    handle = call.parameters.required("TaskHandle")
    try:
        name, task_id = base64.b64decode(handle, validate=True).decode().split("/")
    except ValueError:
        raise invalid_value("Value for parameter TaskHandle is invalid.") from None
    source = call.local_queue(name)

    def cancel(transaction: Transaction) -> int:
        source.check("CancelMessageMoveTask", queues.find(transaction, name))
        number = identifiers.number_of(transaction.state.secret, task_id)
        task = transaction.state.move_tasks.get(_key(name, number or 0))
        if task is None:
            raise QueryFault("ResourceNotFoundException", "Task does not exist.", 404)
        if task.status != RUNNING:
            raise QueryFault("UnsupportedOperation", "Only active tasks can be cancelled.")
        _save(transaction, replace(task, status="CANCELLED"))
        return task.moved

    return {"ApproximateNumberOfMessagesMoved": await source.project.run(cancel)}


async def list_message_move_tasks(call: Call) -> Result:
    """List a queue's most recent tasks, the newest first."""
    source = _own_queue(call, "SourceArn")
    limit = call.parameters.integer("MaxResults", 1, HISTORY_MAX) or 1

    def describe(transaction: Transaction) -> list[dict[str, Any]]:
        tasks = _history(transaction, _open(transaction, source, "ListMessageMoveTasks"))
        return [_describe(transaction, source.arn, task) for task in tasks[:limit]]

    return {"Results": await source.project.run(describe)}


def _describe(transaction: Transaction, arn: Arn, task: MoveTask) -> dict[str, Any]:
    optional = {
        "TaskHandle": task.status == RUNNING and _handle_of(transaction, task),
        "DestinationArn": task.destination and str(arn._replace(name=task.destination)),
        "MaxNumberOfMessagesPerSecond": task.messages_per_s,
        "FailureReason": task.failure_reason,
    }
    return {
        "Status": task.status,
        "SourceArn": str(arn),
        "ApproximateNumberOfMessagesMoved": task.moved,
        "ApproximateNumberOfMessagesToMove": task.total,
        "StartedTimestamp": task.started_ms,
        **{name: value for name, value in optional.items() if value},
    }


def _own_queue(call: Call, parameter: str) -> Target:
    text = call.parameters.required(parameter)
    if (arn := parse_arn(text)) is None or arn.service != "sqs":
        raise invalid_parameter(parameter, text, "You must specify the ARN of a queue.")
    target = call.local_queue(arn.name)
    if target.arn != arn:
        raise _not_found(parameter)
    return target


def _open(
    transaction: Transaction, target: Target, action: str, parameter: str = "SourceArn"
) -> Queue:
    queue = queues.find(transaction, target.arn.name)
    target.check(action, queue)
    if queue is None:
        raise _not_found(parameter)
    return queue


def _not_found(parameter: str) -> QueryFault:
    text = f"The resource that you specified for the {parameter} parameter doesn't exist."
    return QueryFault("ResourceNotFoundException", text, 404)


def _key(queue_name: str, number: int) -> str:
    return f"{queue_name}/{number:020d}"


def _save(transaction: Transaction, task: MoveTask) -> None:
    transaction.put(transaction.state.move_tasks, _key(task.queue, task.number), task)


def _history(transaction: Transaction, queue: Queue) -> list[MoveTask]:
    return list(transaction.state.move_tasks.values(f"{queue.name}/"))[::-1]


def _handle_of(transaction: Transaction, task: MoveTask) -> str:
    task_id = identifiers.public_id(transaction.state.secret, task.number)
    return base64.b64encode(f"{task.queue}/{task_id}".encode()).decode()


def _running(state: ProjectState) -> list[MoveTask]:
    return [task for task in state.move_tasks.values() if task.status == RUNNING]


def _advance_all(transaction: Transaction) -> int:
    """Advance the tasks that are due, and return the milliseconds until the next one is."""
    for task in sorted(_running(transaction.state), key=lambda task: task.due_ms):
        if task.due_ms <= transaction.now_ms and not transaction.is_full:
            _save(transaction, _advance(transaction, task))
    due_ms = min((task.due_ms for task in _running(transaction.state)), default=0)
    return min(max(due_ms - transaction.now_ms, 0), STEP_MS)


def _advance(transaction: Transaction, task: MoveTask) -> MoveTask:
    """Move one second's share of a task's messages, and return the task's next state."""
    queue, targets = queues.get(transaction, task.queue), set(task.targets)
    messages.expire(transaction, queue)
    limit = min(task.messages_per_s or RATE_MAX, task.total - task.moved)
    movable = (
        message
        for message in transaction.index(queue.name).receivable()
        if (task.destination or message.source_queue) in targets
        and not messages.is_expired(transaction, queue, message)
    )
    batch = list(islice(movable, limit))
    for moved, message in enumerate(batch, task.moved):
        name = task.destination or message.source_queue
        target = queues.find(transaction, name)
        if target is None or target.fifo != queue.fifo:
            reason = (
                "AWS.SimpleQueueService.NonExistentQueue"
                if name
                else "CouldNotDetermineMessageSource"
            )
            return replace(task, status="FAILED", moved=moved, failure_reason=reason)
        messages.redrive(transaction, message, target)
    task = replace(task, moved=task.moved + len(batch), due_ms=transaction.now_ms + STEP_MS)
    is_complete = len(batch) < limit or task.moved == task.total
    return replace(task, status="COMPLETED") if is_complete else task


class MoveWorker:
    """The `queues.service.Worker` that runs the move tasks of each project."""

    def __init__(self) -> None:
        self._loops: dict[str, asyncio.Task[None]] = {}

    def on_commit(self, project: Project, entry: Entry) -> None:
        """Run a task that the entry has started."""
        if entry.move_tasks:
            self._resume(project)

    async def maintain(self, project: Project) -> None:
        """Resume the tasks that a restart or an outage has interrupted."""
        self._resume(project)

    def close(self) -> None:
        """Stop moving messages. The tasks remain in the log."""
        for loop in self._loops.values():
            loop.cancel()

    def _resume(self, project: Project) -> None:
        if project.id not in self._loops and _running(project.log.state):
            self._loops[project.id] = asyncio.create_task(self._run(project))

    async def _run(self, project: Project) -> None:
        try:
            while _running(project.log.state):
                pause_ms = await project.run(_advance_all)
                await asyncio.sleep(pause_ms / 1000)
        except RingstackError as error:
            log.warning("the move tasks of project %s are paused: %s", project.id, error.message)
        finally:
            del self._loops[project.id]
