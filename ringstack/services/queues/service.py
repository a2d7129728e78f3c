"""The projects that one queue daemon serves, and their background maintenance.

Each project has an owner among the running nodes, to which the other nodes forward its requests.
Ownership only avoids contention for the log. Any node may serve any project without harm.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Protocol

from core.env import Env
from core.errors import RingstackError, Unavailable
from core.http.client import Reply
from core.http.message import Request
from core.jump_safe_clock import JUMP_CONFIRM_S, JumpSafeClock
from core.settings.queue import QueueSettings
from ringstack.services.queues.engine import messages, subscriptions
from ringstack.services.queues.engine.records import Entry
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.storage.compaction import Compactor
from ringstack.services.queues.storage.payload_cache import PayloadCache
from ringstack.services.queues.storage.project import Project
from ringstack.services.queues.storage.project_log import Backend
from ringstack.services.queues.throttle import Throttle
from store import shared_log
from store.concurrent import map_concurrently
from store.log_objects import Objects
from store.master_keys import MasterKeys

log = logging.getLogger("ringstack.queue")

MAINTENANCE_INTERVAL_S = 5.0
UNLOAD_AFTER_S = 60.0  # For an unused project that has no log, or that another node owns.
CONCURRENT_PROJECTS = 4
LIST_PAGE_SIZE = 1000
SERVE_LOCALLY = "serve_locally"  # A key of `Request.context`: the request must not be forwarded.


class OwnedElsewhere(Exception):
    """Another node owns the project. An API lets this propagate, and the daemon forwards."""

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self.node = node


class _ClockUnconfirmed(Exception):
    """Records would expire only because of a long gap in the log, which may be a wrong clock."""


class Worker(Protocol):
    """Background work on projects, such as the delivery to subscribers."""

    def on_commit(self, project: Project, entry: Entry) -> None:
        """React to an entry that this process has committed, without blocking or raising."""
        ...

    async def maintain(self, project: Project) -> None:
        """Resume or start the work of a project that this node owns. It runs periodically."""
        ...

    def close(self) -> None:
        """Cancel all work."""
        ...


async def _without_server(path: str, _body: object) -> Reply:
    raise Unavailable("NoServer", f"Cannot call {path}, because the daemon has no server.")


class QueueService:
    """The state of one queue daemon, all of which can be rebuilt from the ring.

    `objects` must store in `project_log.ACCOUNT`. `owner_of` returns the name of the node that owns
    a project, or an empty string for this node. `site` is the configured URL of the object port,
    which starts the links in SNS notifications.
    """

    def __init__(
        self,
        env: Env,
        objects: Objects,
        masters: MasterKeys,
        settings: QueueSettings,
        owner_of: Callable[[str], str] = lambda _: "",
        site: str = "",
    ) -> None:
        started_s = asyncio.get_running_loop().time()
        clock = JumpSafeClock(env.wall_us(), started_s)
        self.backend = Backend(env, objects, masters, settings, clock, PayloadCache(), started_s)
        self.env = env
        self.settings = settings
        self.owner_of = owner_of
        self.site = site
        # Posts a document to a path of the internal API, on the addressed project's owner.
        self.call_internal: Callable[[str, object], Awaitable[Reply]] = _without_server
        self.throttle = Throttle(settings)
        self.workers: list[Worker] = []
        self.projects: dict[str, Project] = {}  # The loaded projects, by ID.
        self._compactors: dict[str, Compactor] = {}

    def project(self, project_id: str) -> Project:
        """Return a project, whichever node owns it. Its log is created by its first change."""
        project = self.projects.get(project_id)
        if project is None:
            project = self.projects[project_id] = Project(self.backend, project_id, self._notify)
            self._compactors[project_id] = Compactor(project)
        return project

    def project_for(self, request: Request, project_id: str) -> Project:
        """Return the project that a request addresses. Call this before any side effect.

        Raises:
            OwnedElsewhere: The request should be forwarded to the project's owner.
        """
        if not request.context.get(SERVE_LOCALLY) and (node := self.owner_of(project_id)):
            raise OwnedElsewhere(node)
        return self.project(project_id)

    async def maintain_forever(self) -> None:
        """Run `maintain` periodically."""
        while True:
            try:
                await self.maintain()
            except RingstackError as error:
                log.warning("could not list the projects that have queues: %s", error.message)
            await asyncio.sleep(MAINTENANCE_INTERVAL_S)

    async def maintain(self) -> None:
        """Expire messages, compact logs and resume the workers in the projects that this node owns.

        Raises:
            Unavailable: The projects cannot be listed.
        """
        self.throttle.forget_idle()
        owned = [name for name in await self.stored_projects() if not self.owner_of(name)]
        unload_before_s = asyncio.get_running_loop().time() - UNLOAD_AFTER_S
        for project_id in sorted(self.projects.keys() - set(owned)):
            project = self.projects[project_id]
            if project.is_idle and project.used_s < unload_before_s:
                del self.projects[project_id], self._compactors[project_id]
        await map_concurrently(owned, self._maintain_project, concurrency=CONCURRENT_PROJECTS)

    async def stored_projects(self) -> list[str]:
        """Return the IDs of the projects that have a log, or raise Unavailable."""
        project_ids: list[str] = []
        while True:
            after = project_ids[-1] if project_ids else ""
            page = await self.backend.objects.volumes(after, LIST_PAGE_SIZE)
            project_ids += page
            if len(page) < LIST_PAGE_SIZE:
                return project_ids

    async def delete_log(self, project_id: str) -> None:
        """Delete the log and the container of a deleted project. Repeat the call after an error.

        Other nodes that have loaded the project unload it after `UNLOAD_AFTER_S`.
        """
        try:
            await shared_log.delete_manifest(self.backend.objects, project_id)
        finally:
            if (project := self.projects.pop(project_id, None)) is not None:
                del self._compactors[project_id]
                project.close()
        await shared_log.delete_container(self.backend.objects, project_id)

    def close(self) -> None:
        """Stop the workers and fail the operations in progress."""
        for worker in self.workers:
            worker.close()
        for project in self.projects.values():
            project.close()

    def _notify(self, project: Project, entry: Entry) -> None:
        for worker in self.workers:
            worker.on_commit(project, entry)

    async def _maintain_project(self, project_id: str) -> None:
        project, compactor = self.project(project_id), self._compactors[project_id]
        try:
            while await project.run(self._expire):
                pass
            async with project.log.lock:
                project.log.state.forget_expired(project.log.now_ms())
            for worker in self.workers:
                await worker.maintain(project)
            await compactor.run_pass()
        except _ClockUnconfirmed:
            # Any entry, such as a delivery's lease, would make the time permanent.
            log.debug("maintenance of project %s waits until the clock is confirmed", project_id)
        except RingstackError as error:
            log.warning("maintenance of project %s failed: %s", project_id, error.message)

    def _expire(self, transaction: Transaction) -> bool:
        """Delete expired subscriptions and messages, and return True if more may remain."""
        state = transaction.state
        count_before, records_before = state.message_count, state.record_count
        subscriptions.expire(transaction)
        for queue in state.queues.values():
            if transaction.is_full:
                break
            messages.expire(transaction, queue)
        has_gap = (transaction.now_ms - state.time_ms) / 1000 > JUMP_CONFIRM_S
        if has_gap and state.record_count < records_before and not self.backend.is_clock_confirmed:
            raise _ClockUnconfirmed
        return count_before - state.message_count >= messages.REMOVALS_MAX
