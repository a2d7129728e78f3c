"""Virtual-time asyncio event loop with a non-blocking selector and no sockets.

Time advances only when every task is blocked, by jumping to the next timer. Each seed therefore
gives one history, and hours of virtual time take seconds. Connections go through `sim.net`. Threads
are not allowed.
"""

from __future__ import annotations

import asyncio
import contextvars
import selectors
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from core.errors import Bug

CANCEL_TIMEOUT_S = 90.0  # Virtual seconds allowed for cancelled tasks to finish.
NODE: contextvars.ContextVar[str] = contextvars.ContextVar("node", default="harness")


class Network(Protocol):
    """The simulated network behind the loop's servers and connections."""

    delivered: int

    def listen(self, node: str, factory: Callable[[], Any], host: str, port: int) -> object:
        """Register a node's listening server and return its handle."""

    async def connect(
        self, node: str, factory: Callable[[], Any], host: str, port: int
    ) -> tuple[asyncio.BaseTransport, Any]:
        """Open a connection and return its transport and protocol."""


class _NoSelector(selectors._BaseSelectorImpl):
    """Selector that advances the virtual clock instead of waiting."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__()
        self._loop = loop

    def select(self, timeout: float | None = None) -> list[Any]:
        if timeout is None:
            raise Bug("Deadlock", "every task is blocked and no timer is armed")
        self._loop.now += max(0.0, timeout)
        return []


class SimLoop(asyncio.SelectorEventLoop):
    """Event loop whose time, network and randomness are determined by one seed."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.net: Network | None = None
        self.tasks_of: dict[str, dict[asyncio.Task[Any], None]] = {}
        self.failures: list[str] = []
        super().__init__(_NoSelector(self))
        self._clock_resolution = 1e-9
        self.set_exception_handler(self._record_failure)
        self.set_task_factory(self._create_tracked_task)  # type: ignore[arg-type]  # its protocol is private

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self.now

    def _make_self_pipe(self) -> None:
        self._ssock = self._csock = None
        self._internal_fds = 0

    def _close_self_pipe(self) -> None:
        pass

    def _write_to_self(self) -> None:
        raise Bug("ThreadInSimulation", "a thread woke the simulated loop")

    @staticmethod
    def _create_tracked_task(
        loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **options: Any
    ) -> asyncio.Task[Any]:
        assert isinstance(loop, SimLoop)
        task: asyncio.Task[Any] = asyncio.Task(coroutine, loop=loop, **options)
        node_tasks = loop.tasks_of.setdefault(NODE.get(), {})
        node_tasks[task] = None
        task.add_done_callback(lambda done: node_tasks.pop(done, None))
        return task

    @staticmethod
    def _record_failure(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        assert isinstance(loop, SimLoop)
        error = context.get("exception")
        loop.failures.append(f"{context.get('message')}: {error!r}")

    def cancel_node(self, node: str) -> None:
        """Cancel all tasks of a node."""
        for task in list(self.tasks_of.get(node, {})):
            task.cancel()

    def shut_down(self) -> None:
        """Cancel the remaining tasks and close the loop, so that no task affects the next run."""
        self.failures, saved_failures = [], self.failures
        remaining = [task for tasks in self.tasks_of.values() for task in tasks]
        for task in remaining:
            task.cancel()
        if remaining:
            self.run_until_complete(asyncio.wait(remaining, timeout=CANCEL_TIMEOUT_S))
        self.failures = saved_failures
        self.close()

    def run_as(self, node: str, function: Callable[[], Any]) -> Any:
        """Call a function in a node's context.

        The node owns the tasks and connections that the function creates.
        """
        context = contextvars.copy_context()
        context.run(NODE.set, node)
        return context.run(function)

    async def create_server(self, *args: Any, **options: Any) -> Any:
        """Listen on the simulated network."""
        del options
        assert self.net is not None
        factory, host, port = args
        return self.net.listen(NODE.get(), factory, host, port)

    async def create_connection(self, *args: Any, **options: Any) -> Any:
        """Connect through the simulated network."""
        del options
        assert self.net is not None
        factory, host, port = args
        return await self.net.connect(NODE.get(), factory, host, port)
