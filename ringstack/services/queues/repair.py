"""The check and the repair of projects' logs, at the routes of `core.rpc.queue_logs`.

A repair replaces the checkpoint with the salvaged state. Another daemon may still have the intact
state in memory, and would ignore a checkpoint of entries that it has applied. The repair therefore
first appends a barrier, which is an entry that no daemon can decode. Only the new checkpoint, which
covers the barrier, lets a daemon continue.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection
from functools import partial
from itertools import islice

import msgspec

from core.errors import Corrupt, NotFound, PreconditionFailed, RingstackError, Unavailable
from core.http.message import Request, Response
from core.rpc.queue_damage import Loss, Problem
from core.rpc.queue_logs import CHECK, LOGS_PATH, PLAN, REPAIR, result_of
from ringstack.services.queues.engine.messages import REMOVALS_MAX
from ringstack.services.queues.engine.records import Entry
from ringstack.services.queues.engine.salvage import Salvage, messages_in
from ringstack.services.queues.engine.state import ProjectState
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import CONCURRENT_PROJECTS, QueueService
from ringstack.services.queues.storage import codec
from ringstack.services.queues.storage.project import Project
from ringstack.services.queues.storage.project_log import SECRET_BYTES, ProjectLog
from ringstack.services.queues.usage import JSON
from store.concurrent import map_concurrently
from store.log_objects import DATA_MARK
from store.shared_log import CONCURRENT_READS, LIST_PAGE_SIZE, MANIFEST, entry_name, entry_number

logger = logging.getLogger("ringstack.queue")

BARRIER = codec.EMPTY_CHECKPOINT  # Its header has the number 0, which no entry has.


class RepairApi:
    """The routes below `LOGS_PATH`. Only the daemons and commands of this cloud can call them."""

    def __init__(self, service: QueueService) -> None:
        self._service = service

    async def handle(self, request: Request, body: bytes) -> Response:
        """Serve a call. Only `OwnedElsewhere` propagates."""
        del body
        try:
            return Response(200, [JSON], msgspec.json.encode(await self._result(request)))
        except RingstackError as error:
            document = {"code": error.code, "message": error.message}
            return Response(503, [JSON], msgspec.json.encode(document))

    async def _result(self, request: Request) -> object:
        project_id, _, action = request.path.removeprefix(LOGS_PATH).partition("/")
        if not project_id:
            project_ids = await self._service.stored_projects()
            results = await map_concurrently(
                project_ids, self._check_at_owner, concurrency=CONCURRENT_PROJECTS
            )
            return [problem for problem in results if problem.error or problem.unreadable]
        if action not in {CHECK, PLAN, REPAIR}:
            raise NotFound("NoSuchRoute", f"there is no internal route {request.path}")
        project = self._service.project_for(request, project_id)
        if action == CHECK:
            return await check(project)
        return await repair(project, accept_loss=action == REPAIR)

    async def _check_at_owner(self, project_id: str) -> Problem:
        try:
            reply = await self._service.call_internal(f"{LOGS_PATH}{project_id}/{CHECK}", None)
            return result_of(reply, Problem)
        except Unavailable as error:
            # During an upgrade, the owner may lack the route.
            return Problem(project_id, "" if error.code == "NoSuchRoute" else error.message)


async def check(project: Project) -> Problem:
    """Run a transaction as a client's request would, and return the project's problems."""
    try:
        counts = await project.run(lambda t: _count(t.state, project.log.unreadable_in_use()))
    except RingstackError as error:
        return Problem(project.id, error.message, isinstance(error, Corrupt))
    return Problem(project.id, unreadable=counts)


async def repair(project: Project, *, accept_loss: bool) -> Loss:
    """Return the data that a repair loses, and with `accept_loss`, carry the repair out.

    Raises:
        NotFound: The project has no log.
        Unavailable: The store is unavailable, or the log changed. The repair can be repeated.
    """
    try:
        await project.run(lambda _: None)
    except Corrupt:
        async with project.log.lock:
            loss = await _rebuild(project.log, accept_loss=accept_loss)
    else:
        if not project.log.shared.tag:
            raise NotFound("NoLog", f"no project with the ID {project.id} has queues or topics")
        numbers = await _still_unreadable(project.log)
        loss = Loss(messages=await project.run(lambda t: _count(t.state, numbers)))
        while accept_loss and await project.run(partial(_delete_messages, numbers)):
            pass
    if accept_loss and loss != Loss():
        logger.warning("the log of project %s was repaired: %s", project.id, loss)
    return loss


def _count(state: ProjectState, numbers: Collection[int]) -> dict[str, int]:
    return dict(Counter(message.queue for message in messages_in(state, numbers)))


async def _still_unreadable(log: ProjectLog) -> set[int]:
    """Read the entries in `log.unreadable` again, because a replica may have returned."""
    for number in log.unreadable_in_use():
        log.backend.cache.discard(log.project_id, number)
        try:
            await log.payloads(number)
        except Corrupt as error:
            logger.info("entry %d of project %s: %s", number, log.project_id, error.message)
    return log.unreadable_in_use()


def _delete_messages(numbers: Collection[int], transaction: Transaction) -> bool:
    """Delete messages whose payloads are in the given entries, and return True if some were."""
    batch = list(islice(messages_in(transaction.state, numbers), REMOVALS_MAX))
    for message in batch:
        transaction.remove_message(message)
    return bool(batch)


async def _rebuild(log: ProjectLog, *, accept_loss: bool) -> Loss:
    loss = Loss(is_stopped=True)
    tag, state = await _read_checkpoint(log, loss)
    salvage, last = Salvage(state, loss), state.last
    while names := await log.shared.names_after(last, LIST_PAGE_SIZE):
        entries = await map_concurrently(
            names, partial(_read_entry, log), concurrency=CONCURRENT_READS
        )
        for number, entry in zip(map(entry_number, names), entries, strict=True):
            salvage.skip(number - last - 1 + (entry is None))
            if isinstance(entry, Entry):
                salvage.apply(number, entry)
            last = number
    salvage.finish()
    if accept_loss:
        await _replace_checkpoint(log, tag, last + 1, state)
    return loss


async def _read_checkpoint(log: ProjectLog, loss: Loss) -> tuple[str, ProjectState]:
    """Return the manifest's tag, which is empty if it is missing, and the state in it."""
    objects, tag = log.backend.objects, ""
    state = ProjectState(log.backend.env.random_bytes(SECRET_BYTES))
    try:
        piece = await objects.find(log.project_id, MANIFEST)
        tag = piece.tag
        body = bytes(await objects.read(piece, 0, piece.size))
        if covered := codec.number_of(body):
            state.load_checkpoint(covered, log.codec.decode_checkpoint(body))
    except (Corrupt, NotFound):
        loss.has_lost_checkpoint = True
    return tag, state


async def _read_entry(log: ProjectLog, name: str) -> Entry | bytes | None:
    """Return an entry, the barrier of an interrupted repair, or None if the entry is lost."""
    try:
        body = await log.shared.read(name)
        return body if body is None or body == BARRIER else log.decode_entry(name, body)
    except Corrupt:
        return None


async def _replace_checkpoint(log: ProjectLog, tag: str, barrier: int, state: ProjectState) -> None:
    objects = log.backend.objects
    body = await log.codec.encode_checkpoint(barrier, state.checkpoint())
    try:
        await objects.add(log.project_id, entry_name(barrier), BARRIER, DATA_MARK)
        if tag:
            await objects.swap(log.project_id, MANIFEST, body, tag)
        else:
            await objects.add(log.project_id, MANIFEST, body, "state")
    except PreconditionFailed:
        text = "another node changed the log during the repair; run the command again"
        raise Unavailable("Contention", text) from None
    await log.catch_up()
