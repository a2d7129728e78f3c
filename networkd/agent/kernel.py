"""The kernel as the agent's loop sees it: a namespace is read, steps are carried out, rules are replaced.

Whether rules are still what was loaded is told by the generation that the kernel gives to every change of a namespace's rules, whoever
makes it: 1 ms of processor time, where a list of 200 ports' chains alone takes 46. Rules of another generation than that of our own last
change, and all that an earlier agent left, are loaded anew, as a whole; tracked connections are no part of them and stay.
In the machine's own namespace others change rules all the time (Docker, another cloud): there our one table is read back.
Of interfaces, addresses and routes the kernel itself says that something has changed, and they are compared again.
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
from networkd.agent import netns as inside
from networkd.agent.watch import Changes
from networkd.plan.diff import TABLES, ObservedNamespace
from networkd.plan.plan import MACHINE, Space, Table
from networkd.plan.step import AddLink, AddSpace, Rules, Step, transaction

AGAIN_S = (0.5, 2.0)


class Loaded(msgspec.Struct, frozen=True):
    """Tables as they are in the kernel while its rules are of that generation; `text` is how it shows those of the machine."""

    generation: int
    tables: dict[tuple[str, str], Table]
    text: bytes = b""


class Kernel:
    """One host's kernel."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._announcing: set[asyncio.Task[None]] = set()
        self._loaded: dict[str, Loaded] = {}  # by namespace
        self._changes = Changes()

    async def see(self, wanted: Space) -> ObservedNamespace | None:
        """What a namespace has; None when there is none. Raises Unavailable."""

        def look() -> ObservedNamespace:
            devices = dict(socket.if_nameindex())  # of the machine, which tunnels leave by

            def work() -> ObservedNamespace:
                self._changes.begin(wanted.name)
                return observe.seen(tuple(wanted.settings), devices)

            return inside.within(wanted.name, work)

        try:
            if wanted.name != MACHINE and not inside.path_of(wanted.name).exists():
                self.forget(wanted.name)
                return None
            found = await self._env.offload(look)
        except (OSError, NetlinkError) as error:
            raise Unavailable("Kernel", f"{wanted.name}: {error}") from None
        if not wanted.tables:
            return found
        loaded = await self._standing(wanted.name)
        if loaded is None:
            tables = dict.fromkeys(await self._tables(wanted), "")
            return msgspec.structs.replace(found, tables=tables)
        digests = {key: table.digest for key, table in loaded.tables.items()}
        return msgspec.structs.replace(found, tables=digests, loaded=tuple(loaded.tables.values()))

    async def _standing(self, space: str) -> Loaded | None:
        """What was loaded, if it is still as it was. Raises Unavailable."""
        loaded = self._loaded.get(space)
        if loaded is None:
            return None
        generation = await self._generation(space)
        if loaded.generation != generation:
            if space != MACHINE or loaded.text != await self._text(loaded.tables):
                return None
            loaded = msgspec.structs.replace(loaded, generation=generation)
            self._loaded[space] = loaded
        return loaded

    async def _text(self, tables: Iterable[tuple[str, str]]) -> bytes:
        """Tables of the machine as the kernel has them; nothing of one that has gone."""
        shown = [
            await command.run("nft", "-s", "list", "table", family, name) for family, name in tables
        ]
        return b"".join(done.output for done in shown)

    def forget(self, space: str) -> None:
        """A namespace has gone."""
        self._loaded.pop(space, None)
        self._changes.forget(space)

    async def changed(self, spaces: Iterable[str]) -> list[str]:
        """Namespaces in which interfaces, addresses or routes have changed since they were looked at, by somebody or by themselves."""
        looked_at = list(spaces)
        return await self._env.offload(lambda: list(filter(self._changes.heard, looked_at)))

    async def disturbed(self, spaces: Iterable[Space]) -> list[str]:
        """Namespaces whose rules or settings somebody else has changed, or that have gone."""
        looked_at = [space for space in spaces if space.name != MACHINE]
        found = await self._env.offload(
            lambda: [space.name for space in looked_at if not self._undisturbed(space)]
        )
        if MACHINE in self._loaded and await self._standing(MACHINE) is None:
            found.append(MACHINE)
        return found

    def _undisturbed(self, space: Space) -> bool:
        loaded = self._loaded.get(space.name)
        try:
            settings, generation = inside.within(
                space.name, lambda: (observe.settings(space.settings), netfilter.generation())
            )
        except OSError:
            return False
        return settings == space.settings and (loaded is None or loaded.generation == generation)

    async def _generation(self, space: str) -> int:
        """Raises Unavailable."""
        try:
            return await self._env.offload(partial(inside.within, space, netfilter.generation))
        except OSError as error:
            raise Unavailable("Rules", f"{space}: {error}") from None

    async def _tables(self, space: Space) -> list[tuple[str, str]]:
        """Our tables in a namespace; in the machine's, which may have those of other clouds, the wanted ones. Raises Unavailable."""
        done = await command.run(*inside.tool(space.name, "nft", "-j", "list", "tables"))
        if done.status:
            raise Unavailable("Rules", f"{space.name}: {done.errors}")
        rows = [item.get("table") for item in msgspec.json.decode(done.output)["nftables"]]
        found = [(row["family"], row["name"]) for row in rows if row]
        own = {(table.family, table.name) for table in space.tables}
        return [
            one
            for one in found
            if (one in own if space.name == MACHINE else one[1].startswith(TABLES))
        ]

    async def do(self, steps: Iterable[Step]) -> list[tuple[Step, str]]:
        """Carry out steps in order; those that failed, and why."""
        failed: list[tuple[Step, str]] = []
        for (kind, space), some in groupby(steps, _place):
            if kind == "rules":
                for step in some:
                    failed += await self._replace(step)
            elif kind == "space":
                for step in some:
                    failed += await self._add_space(step)
            else:
                failed += await self._offloaded(kind, space, list(some))
        return failed

    async def _offloaded(self, kind: str, space: str, steps: list[Step]) -> list[tuple[Step, str]]:
        try:
            if kind == "links":
                made = [step for step in steps if isinstance(step, AddLink)]
                return await self._env.offload(lambda: apply.make_links(made))
            work = partial(apply.perform_all, steps)
            if space == MACHINE:
                return await self._env.offload(work)
            failed = await self._env.offload(lambda: inside.within(space, work))
        except (OSError, NetlinkError) as error:
            return [(step, str(error)) for step in steps]
        if announced := apply.announced(steps):
            task = asyncio.create_task(self._announce_again(space, announced))
            self._announcing.add(task)
            task.add_done_callback(self._announcing.discard)
        return failed

    async def _announce_again(self, space: str, announced: list[tuple[str, str]]) -> None:
        """A new interface may have carried nothing yet when its addresses were announced."""
        for wait_s in AGAIN_S:
            await asyncio.sleep(wait_s)
            with contextlib.suppress(OSError):  # the namespace may have gone
                await self._env.offload(
                    lambda: inside.within(space, partial(gratuitous_arp.send_all, announced))
                )

    async def _add_space(self, step: Step) -> list[tuple[Step, str]]:
        try:
            await netns.ensure(step.space)
        except RingstackError as error:
            return [(step, error.message)]
        return []

    async def _replace(self, step: Step) -> list[tuple[Step, str]]:
        assert isinstance(step, Rules)
        try:
            before = await self._generation(step.space)
            loaded = self._loaded.pop(step.space, None)
            if loaded is None or loaded.generation != before:  # changed since they were looked at
                loaded = Loaded(before, {})
                step = msgspec.structs.replace(step, known=())
            data = transaction(step).encode()
            done = await command.run(*inside.tool(step.space, "nft", "-f", "-"), data=data)
            after = await self._generation(step.space)
        except RingstackError as error:
            return [(step, error.message)]
        if done.status:  # the next attempt replaces them as a whole
            return [(step, done.errors[:500])]
        if after <= before + 1:  # nobody else has changed anything meanwhile
            made = {(table.family, table.name): table for table in step.tables}
            kept = {key: table for key, table in loaded.tables.items() if key not in step.stale}
            text = await self._text(made) if step.space == MACHINE else b""
            self._loaded[step.space] = Loaded(after, kept | made, text)
        return []


def _place(step: Step) -> tuple[str, str]:
    """Steps that go together."""
    if isinstance(step, Rules):
        return "rules", step.space
    if isinstance(step, AddSpace):
        return "space", step.space
    if isinstance(step, AddLink):
        return "links", ""
    return "inside", step.space


def what(step: Step) -> str:
    """A step in words."""
    name = getattr(step, "name", "") or getattr(step, "link", "")
    name = getattr(name, "name", name)
    return " ".join(part for part in (type(step).__name__, step.space, str(name)) if part)
