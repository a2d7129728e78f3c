"""Removal of conntrack entries for deleted ports and obsolete router translations.

Removal runs concurrently with the agent's reconcile passes, which do not wait for it, because it
may cover the whole conntrack table. A failure is reported as a fault and retried in the next pass.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from socket import AF_INET

from core.env import Env
from networkd.agent import netfilter
from networkd.agent.netns import call_in_namespace, path_of
from networkd.contract import Router
from networkd.plan.conntrack_limits import INITIATOR_MASK, RESPONDER_MASK
from networkd.plan.flows import Translations

Cleanup = Callable[[], object]  # Runs in a thread inside the namespace.
OnSuccess = Callable[[], None]


def delete_stale(router: Router, released: frozenset[str]) -> int:
    """Delete the conntrack entries that no longer match a router's NAT configuration.

    Translated connections of the addresses in `released` are also deleted. These are internal
    addresses that have been removed from their ports.

    Returns:
        The number of connections deleted.

    Raises:
        OSError: A netlink request failed.
    """
    allow = Translations(router, released).allow
    return netfilter.delete_connections(
        connection
        for connection in netfilter.tracked_connections(AF_INET)
        if not allow(netfilter.decode_flow(connection))
    )


def delete_for_ports(numbers: set[int]) -> None:
    """Delete the conntrack entries of the given Neutron ports, or raise OSError.

    `numbers` holds the values that identify those ports in conntrack marks, not TCP or UDP ports.
    """
    for number in sorted(numbers):
        netfilter.delete_by_mark(number << 16, INITIATOR_MASK)
        netfilter.delete_by_mark(number, RESPONDER_MASK)


def delete_for_unknown_ports(owners: set[int]) -> None:
    """Delete all connections of ports that are not in `owners`, or raise OSError."""
    marks = netfilter.marks()
    delete_for_ports({half for mark in marks for half in port_numbers_in_mark(mark)} - owners)


def port_numbers_in_mark(mark: int) -> set[int]:
    """Return the numbers that identify a connection's Neutron ports in its conntrack mark.

    The mark has one number for the initiating port and one for the destination port. Zero means no
    port and is omitted.
    """
    return {(mark & INITIATOR_MASK) >> 16, mark & RESPONDER_MASK} - {0}


class ConntrackCleaner:
    """Background cleanup of the tracked connections of one host."""

    def __init__(self, env: Env) -> None:
        self._env = env
        # By namespace, the router state that its connections already match.
        self._translated: dict[str, Router] = {}
        # Possible owners of connections, by namespace: (address, port) pairs behind routers, and
        # ports with their mark numbers.
        self._known_addresses: dict[str, set[tuple[str, str]]] = {}
        self._known_ports: dict[str, set[tuple[str, int]]] = {}
        self._pending: dict[str, tuple[str, Cleanup, OnSuccess]] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        # Run one cleanup at a time, because reconcile passes also need threads.
        self._lock = asyncio.Lock()
        self._failed: dict[str, tuple[str, str]] = {}

    @property
    def faults(self) -> dict[str, str]:
        """The cleanup errors, by the ID of the affected router or namespace."""
        return dict(self._failed.values())

    def set_ports(self, space: str, owners: dict[str, int]) -> None:
        """Record a namespace's current ports, and start deleting removed ports' connections.

        `owners` maps each port to the number that marks its connections in conntrack. The first
        call for a namespace deletes the connections of all other port numbers, which may remain
        from before this agent started.
        """
        current, tracked = set(owners.items()), self._known_ports.get(space)
        if tracked is None:
            cleanup, done = (
                partial(delete_for_unknown_ports, set(owners.values())),
                self._known_ports.__setitem__,
            )
            self._start(space, space, cleanup, partial(done, space, current))
            return
        tracked |= current
        if removed := tracked - current:
            numbers = {number for _, number in removed}
            self._start(
                space,
                space,
                partial(delete_for_ports, numbers),
                partial(tracked.difference_update, removed),
            )

    def set_translations(
        self, space: str, router: Router, port_addresses: Iterable[tuple[str, str]]
    ) -> None:
        """Record a router's NAT configuration and the addresses of the ports behind the router.

        `port_addresses` holds (IP address, port ID) pairs. If the configuration has changed or a
        pair has been removed, start deleting the stale connections.
        """
        current, tracked = set(port_addresses), self._known_addresses.setdefault(space, set())
        tracked |= current
        removed = tracked - current
        if removed or self._translated.get(space) != router:

            def done() -> None:
                self._translated[space] = router
                tracked.difference_update(removed)

            released = frozenset(address for address, _ in removed)
            self._start(space, router.id, partial(delete_stale, router, released), done)

    def discard_namespace(self, space: str) -> None:
        """Drop the state of a deleted namespace, whose connections were deleted with it."""
        for by_namespace in (
            self._translated,
            self._known_addresses,
            self._known_ports,
            self._pending,
            self._failed,
        ):
            by_namespace.pop(space, None)

    def _start(self, space: str, resource_id: str, cleanup: Cleanup, done: OnSuccess) -> None:
        """Schedule a cleanup.

        Cleanups run sequentially in each namespace, and a new one replaces a waiting one because it
        covers the same work.
        """
        self._pending[space] = resource_id, cleanup, done
        if space not in self._running:
            task = asyncio.create_task(self._run(space))
            self._running[space] = task
            task.add_done_callback(lambda _: self._running.pop(space))

    async def _run(self, space: str) -> None:
        while pending := self._pending.pop(space, None):
            resource_id, cleanup, done = pending
            try:
                async with self._lock:
                    await self._env.offload(partial(call_in_namespace, space, cleanup))
            except OSError as error:
                if path_of(space).exists():
                    self._failed[space] = resource_id, f"failed to terminate connections: {error}"
            else:
                self._failed.pop(space, None)
                done()
