"""Synchronization of a node's copy of the shared items with their rows."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from typing import Protocol

from core.errors import Conflict, Refused, RingstackError, Unavailable, describe
from core.installation import Installation
from core.rpc.mtls import Trust
from ringstack.noded.cluster_state.settings import items, local_copy
from ringstack.noded.cluster_state.settings.local_copy import Files, Scope, Step
from ringstack.noded.cluster_state.settings.merge import Action, Entry
from ringstack.noded.cluster_state.settings.state import (
    State,
    Status,
    locked,
    read_state,
    write_status,
)
from ringstack.noded.cluster_state.settings.validation import check_file

log = logging.getLogger("ringstack.noded")


class RowStore(Protocol):
    """The place of the rows. Every method raises Unavailable if it cannot be reached."""

    has_database: bool

    async def read(self) -> dict[str, Entry]:
        """Return the rows, which are empty before `seed`."""
        ...

    async def write(self, values: items.Values, base: dict[str, Entry]) -> dict[str, Entry]:
        """Write values and return their entries, or raise Conflict if a row differs from `base`."""
        ...

    async def seed(self) -> None:
        """Create the rows from this node's values."""
        ...


class Synchronizer:
    """The synchronization of one node. Only one process of a node may run it."""

    def __init__(self, installation: Installation, rows: RowStore) -> None:
        self._installation = installation
        self._rows = rows
        self._previous_files: Files | None = None
        self._verdicts: dict[str, tuple[bytes, str]] = {}  # The last checked content of each file.
        self._status = Status()

    async def run_once(self) -> None:
        """Synchronize once, and record the result for `ringstack doctor`."""
        try:
            status = Status(problems=tuple(await self._synchronize()))
        except Conflict:  # A command holds the lock, or another node has just changed a row.
            return
        except (RingstackError, OSError) as error:
            status = Status(describe(error), self._pending(), self._status.problems)
        for message in {status.error, *status.problems} - {"", self._status.error}:
            if message not in self._status.problems:
                log.warning("shared settings: %s", message)
        self._status = status
        try:
            write_status(self._installation, status)
        except OSError as error:
            log.warning("cannot record the status of the shared settings: %s", error)

    def _pending(self) -> tuple[str, ...]:
        with contextlib.suppress(RingstackError, OSError):  # The caller reports the same error.
            if (state := read_state(self._installation)) is not None:
                files = local_copy.scan(self._installation)
                steps = local_copy.compare(
                    self._installation, state, files, state.base, self._scope()
                )
                return tuple(step.name for step in steps if step.action is Action.PUBLISH)
        return ()

    def _scope(self) -> Scope:
        return local_copy.scope_of(self._installation, has_database=self._rows.has_database)

    async def _synchronize(self) -> list[str]:
        installation = self._installation
        rows, scope = await self._rows.read(), self._scope()
        if not rows:  # Seeding writes at least one row. No rows are not a deletion.
            if Trust(installation.identity).membership().keeper != installation.config().node:
                raise Unavailable("NotSeeded", "the primary node has not stored them yet")
            await self._rows.seed()
            return []
        with locked(installation, timeout_s=0):
            state, files = read_state(installation), local_copy.scan(installation)
            previous, self._previous_files = self._previous_files, files
            steps = local_copy.compare(installation, state, files, rows, scope)
            problems = list(self._problems(files, rows, steps))
            # Two equal scans exclude a half-written file, and a directory that is being emptied.
            if state is not None and files != previous:
                return problems
            edits = [s for s in steps if s.action is Action.PUBLISH and not self._fault(s)]
            if state is not None and edits:
                rows |= await self._publish(state, edits, files, rows)
                current = local_copy.scan(installation)
                if current.contents != files.contents or not _is_intact(current, state):
                    return problems
                files = current
                steps = local_copy.compare(installation, state, files, rows, scope)
            state = state or local_copy.new_state(installation)
            return problems + local_copy.apply(installation, state, files, steps)

    def _fault(self, step: Step) -> str:
        """Return the reason why an edited file is invalid, or ""."""
        if step.local is None or not items.is_file(step.name):
            return ""
        content, fault = self._verdicts.get(step.name, (None, ""))
        if content != step.local:
            try:
                check_file(step.name, step.local)
                fault = ""
            except Refused as error:
                fault = " ".join(error.message.split())
            self._verdicts[step.name] = step.local, fault
        return fault

    def _problems(self, files: Files, rows: dict[str, Entry], steps: list[Step]) -> Iterator[str]:
        for name, reason in files.unusable.items():
            yield f"{name} is not synchronized with the other nodes: {reason}"
        for name in sorted(rows):
            if not items.is_known(name):
                yield f"this release does not know the shared item {name!r}: upgrade this node"
        for step in steps:
            if step.action is Action.PUBLISH and (fault := self._fault(step)):
                yield f"{step.name} is invalid, so the other nodes keep their version: {fault}"

    async def _publish(
        self, state: State, edits: list[Step], files: Files, rows: dict[str, Entry]
    ) -> dict[str, Entry]:
        is_policy_intact = _is_intact(files, state)
        entries = await self._rows.write({step.name: step.local for step in edits}, rows)
        state.base |= entries
        for step in edits:
            local_copy.mark_shared(state, step)
            state.proposals.pop(step.name, None)
        local_copy.store(self._installation, state, files if is_policy_intact else None)
        log.info("published %s to all nodes", ", ".join(map(items.label, entries)))
        self._previous_files = files._replace(marker=local_copy.marker_for(state.base))
        return entries


def _is_intact(files: Files, state: State) -> bool:
    return files.marker == local_copy.marker_for(state.base)
