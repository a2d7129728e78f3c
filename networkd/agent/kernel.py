"""The agent's interface to the kernel: read namespaces, execute steps, load rules.

To detect changed rules, the agent compares the nftables generation, which the kernel increments on
every change in a namespace. This costs 1 ms of CPU time, whereas only listing the chains of 200
ports costs 46 ms.

Rules are reloaded completely if their generation differs from that of the agent's last change, or
if an earlier agent left them. Tracked connections are separate and survive the reload.

In the machine's namespace, other software (Docker, another cloud) changes rules constantly, so the
agent reads back its one table instead. For interfaces, addresses and routes, kernel notifications
trigger a new comparison.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterable
from functools import partial
from itertools import groupby

import msgspec
from pyroute2.netlink.exceptions import NetlinkError

from core.env import Env
from core.errors import RingstackError, Unavailable
from core.runtime import command, netns
from networkd.agent import apply, gratuitous_arp, netfilter, observe
from networkd.agent import netns as agent_netns
from networkd.agent.watch import ChangeDetector
from networkd.plan.diff import TABLE_PREFIX, ObservedNamespace
from networkd.plan.plan import MACHINE, Namespace, Table
from networkd.plan.step import AddLink, AddNamespace, Rules, Step, transaction

# The last announcement is for hosts that accept this host as a tunnel peer only after a delay.
REANNOUNCE_DELAYS_S = (0.5, 2.0, 5.0)


class LoadedTables(msgspec.Struct, frozen=True):
    """The tables loaded in the kernel at a given nftables generation.

    For the machine's namespace, `text` is their `nft` listing.
    """

    generation: int
    tables: dict[tuple[str, str], Table]
    text: bytes = b""


class Kernel:
    """Reader and writer of one host's kernel network state."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._announcing: set[asyncio.Task[None]] = set()
        self._loaded: dict[str, LoadedTables] = {}  # By namespace.
        self._changes = ChangeDetector()

    async def observe(self, desired: Namespace) -> ObservedNamespace | None:
        """Return the observed state of a namespace, or None if it does not exist.

        Raises:
            Unavailable: The namespace or its rules cannot be read.
        """

        def observe_namespace() -> ObservedNamespace:
            # The machine's devices, which tunnels use for egress.
            devices = dict(socket.if_nameindex())

            def work() -> ObservedNamespace:
                self._changes.begin(desired.name)
                return observe.read_namespace(tuple(desired.settings), devices)

            return agent_netns.call_in_namespace(desired.name, work)

        try:
            if desired.name != MACHINE and not agent_netns.path_of(desired.name).exists():
                self.discard_namespace(desired.name)
                return None
            observed = await self._env.offload(observe_namespace)
        except (OSError, NetlinkError) as error:
            raise Unavailable("Kernel", f"{desired.name}: {error}") from None
        if not desired.tables:
            return observed
        loaded = await self._unchanged_tables(desired.name)
        if loaded is None:
            tables = dict.fromkeys(await self._list_tables(desired), "")
            return msgspec.structs.replace(observed, tables=tables)
        digests = {key: table.digest for key, table in loaded.tables.items()}
        return msgspec.structs.replace(
            observed, tables=digests, loaded=tuple(loaded.tables.values())
        )

    async def _unchanged_tables(self, space: str) -> LoadedTables | None:
        """Return the nftables tables that the agent last loaded into a namespace.

        Return None if this agent has loaded none, or if the rules have changed since.

        Raises:
            Unavailable: The namespace or its rules cannot be read.
        """
        loaded = self._loaded.get(space)
        if loaded is None:
            return None
        generation = await self._generation(space)
        if loaded.generation != generation:
            if space != MACHINE or loaded.text != await self._list_machine_tables(loaded.tables):
                return None
            loaded = msgspec.structs.replace(loaded, generation=generation)
            self._loaded[space] = loaded
        return loaded

    async def _list_machine_tables(self, tables: Iterable[tuple[str, str]]) -> bytes:
        """Return the `nft` listing of these tables in the root namespace, skipping missing ones."""
        listings = [
            await command.run("nft", "-s", "list", "table", family, name) for family, name in tables
        ]
        return b"".join(result.output for result in listings)

    def discard_namespace(self, space: str) -> None:
        """Drop the cached state of a deleted namespace."""
        self._loaded.pop(space, None)
        self._changes.discard_namespace(space)

    async def changed_namespaces(self, spaces: Iterable[str]) -> list[str]:
        """Return the namespaces whose interfaces, addresses or routes have changed.

        Any change since the last observation counts, regardless of its cause.
        """
        candidates = list(spaces)
        return await self._env.offload(lambda: list(filter(self._changes.has_changed, candidates)))

    async def drifted_namespaces(self, spaces: Iterable[Namespace]) -> list[str]:
        """Return the namespaces that are gone or whose rules or settings were altered."""
        candidates = [space for space in spaces if space.name != MACHINE]
        modified = await self._env.offload(
            lambda: [space.name for space in candidates if not self._is_unchanged(space)]
        )
        if MACHINE in self._loaded and await self._unchanged_tables(MACHINE) is None:
            modified.append(MACHINE)
        return modified

    def _is_unchanged(self, space: Namespace) -> bool:
        loaded = self._loaded.get(space.name)
        try:
            settings, generation = agent_netns.call_in_namespace(
                space.name, lambda: (observe.settings(space.settings), netfilter.generation())
            )
        except OSError:
            return False
        return settings == space.settings and (loaded is None or loaded.generation == generation)

    async def _generation(self, space: str) -> int:
        """Return the nftables generation of a namespace, or raise Unavailable."""
        try:
            return await self._env.offload(
                partial(agent_netns.call_in_namespace, space, netfilter.generation)
            )
        except OSError as error:
            raise Unavailable("Rules", f"{space}: {error}") from None

    async def _list_tables(self, space: Namespace) -> list[tuple[str, str]]:
        """List the agent's tables in a namespace, or raise Unavailable.

        In the machine's namespace, which other clouds may share, only planned tables are listed.
        """
        result = await command.run(
            *agent_netns.command_in_namespace(space.name, "nft", "-j", "list", "tables")
        )
        if result.status:
            raise Unavailable("Rules", f"{space.name}: {result.errors}")
        rows = [item.get("table") for item in msgspec.json.decode(result.output)["nftables"]]
        existing = [(row["family"], row["name"]) for row in rows if row]
        planned = {(table.family, table.name) for table in space.tables}
        return [
            table_key
            for table_key in existing
            if (
                table_key in planned
                if space.name == MACHINE
                else table_key[1].startswith(TABLE_PREFIX)
            )
        ]

    async def execute(self, steps: Iterable[Step]) -> list[tuple[Step, str]]:
        """Execute steps in order and return each failed step with its error message."""
        failed: list[tuple[Step, str]] = []
        for (kind, space), group in groupby(steps, _batch_key):
            if kind == "rules":
                for step in group:
                    failed += await self._load_rules(step)
            elif kind == "space":
                for step in group:
                    failed += await self._add_namespace(step)
            else:
                failed += await self._execute_in_thread(kind, space, list(group))
        return failed

    async def _execute_in_thread(
        self, kind: str, space: str, steps: list[Step]
    ) -> list[tuple[Step, str]]:
        try:
            if kind == "links":
                link_steps = [step for step in steps if isinstance(step, AddLink)]
                return await self._env.offload(lambda: apply.create_links(link_steps))
            work = partial(apply.perform_all, steps)
            if space == MACHINE:
                return await self._env.offload(work)
            failed = await self._env.offload(lambda: agent_netns.call_in_namespace(space, work))
        except (OSError, NetlinkError) as error:
            return [(step, str(error)) for step in steps]
        if announced := apply.addresses_to_announce(steps):
            task = asyncio.create_task(self._announce_again(space, announced))
            self._announcing.add(task)
            task.add_done_callback(self._announcing.discard)
        return failed

    async def _announce_again(self, space: str, announced: list[tuple[str, str]]) -> None:
        """Resend gratuitous ARP after short delays, as a new interface may drop the first one."""
        for wait_s in REANNOUNCE_DELAYS_S:
            await asyncio.sleep(wait_s)
            with contextlib.suppress(OSError):  # The namespace may have been deleted.
                await self._env.offload(
                    lambda: agent_netns.call_in_namespace(
                        space, partial(gratuitous_arp.send_all, announced)
                    )
                )

    async def _add_namespace(self, step: Step) -> list[tuple[Step, str]]:
        try:
            await netns.ensure(step.space)
        except RingstackError as error:
            return [(step, error.message)]
        return []

    async def _load_rules(self, step: Step) -> list[tuple[Step, str]]:
        assert isinstance(step, Rules)
        try:
            before = await self._generation(step.space)
            loaded = self._loaded.pop(step.space, None)
            # The rules changed since they were observed.
            if loaded is None or loaded.generation != before:
                loaded = LoadedTables(before, {})
                step = msgspec.structs.replace(step, known=())
            data = transaction(step).encode()
            result = await command.run(
                *agent_netns.command_in_namespace(step.space, "nft", "-f", "-"), data=data
            )
            after = await self._generation(step.space)
        except RingstackError as error:
            return [(step, error.message)]
        if result.status:  # The next attempt replaces the tables completely.
            return [(step, result.errors[:500])]
        if after <= before + 1:  # No other process changed the rules meanwhile.
            replaced = {(table.family, table.name): table for table in step.tables}
            unchanged = {
                key: table for key, table in loaded.tables.items() if key not in step.stale
            }
            text = await self._list_machine_tables(replaced) if step.space == MACHINE else b""
            self._loaded[step.space] = LoadedTables(after, unchanged | replaced, text)
        return []


def _batch_key(step: Step) -> tuple[str, str]:
    """Return the key by which consecutive steps are batched."""
    if isinstance(step, Rules):
        return "rules", step.space
    if isinstance(step, AddNamespace):
        return "space", step.space
    if isinstance(step, AddLink):
        return "links", ""
    return "inside", step.space


def describe_step(step: Step) -> str:
    """Return a short description of a step for error messages."""
    name = getattr(step, "name", "") or getattr(step, "link", "")
    name = getattr(name, "name", name)
    return " ".join(part for part in (type(step).__name__, step.space, str(name)) if part)
