"""An in-memory model of the kernel state that the agent's steps change."""

from __future__ import annotations

from ipaddress import ip_interface

import msgspec

from networkd.plan import step as steps_of
from networkd.plan.diff import EMPTY_NAMESPACE, ObservedNamespace, steps
from networkd.plan.plan import MACHINE, VETH, Link, Path, Plan


class ModelNamespace:
    """A model of one network namespace."""

    def __init__(self) -> None:
        self.links: dict[str, Link] = dict(EMPTY_NAMESPACE.links)
        self.addresses: dict[str, set[str]] = {}
        self.paths: set[Path] = set()
        self.floods: dict[str, set[str]] = {}
        self.settings: dict[str, str] = {}
        self.tables: dict[tuple[str, str], str] = {}


class ModelKernel:
    """A model of all namespaces.

    Removing an interface also removes its veth peer, addresses and routes.
    """

    def __init__(self) -> None:
        self.spaces = {MACHINE: ModelNamespace()}
        self.pairs: list[tuple[tuple[str, str], tuple[str, str]]] = []
        self.done: list[steps_of.Step] = []

    def observe(self, name: str) -> ObservedNamespace | None:
        space = self.spaces.get(name)
        if space is None:
            return None
        connected_routes = {
            Path(str(ip_interface(address).network), "", link)
            for link, link_addresses in space.addresses.items()
            for address in link_addresses
            if space.links[link].up and "/32" not in address and "/128" not in address
        }
        return ObservedNamespace(
            dict(space.links),
            {link: frozenset(link_addresses) for link, link_addresses in space.addresses.items()},
            frozenset(space.paths | connected_routes),
            {link: frozenset(peers) for link, peers in space.floods.items()},
            dict(space.settings),
            dict(space.tables),
        )

    def settle(self, plan: Plan) -> int:
        """Run one reconcile pass of the agent, and return the number of steps."""
        all_creation_steps: list[steps_of.Step] = []
        all_wiring_steps: list[steps_of.Step] = []
        for space in plan.spaces.values():
            creation_steps, wiring_steps = steps(space, self.observe(space.name), plan.host_space)
            all_creation_steps += creation_steps
            all_wiring_steps += wiring_steps
        for step in (*all_creation_steps, *all_wiring_steps):
            self.perform(step)
        return len(all_creation_steps) + len(all_wiring_steps)

    def drop_spaces(self, plan: Plan) -> None:
        for name in self.spaces.keys() - plan.spaces.keys():
            for link in list(self.spaces[name].links):
                self.remove(name, link)
            del self.spaces[name]

    def remove(self, space: str, name: str) -> None:
        self.spaces[space].links.pop(name, None)
        for by_link in (self.spaces[space].addresses, self.spaces[space].floods):
            by_link.pop(name, None)
        gone = {path for path in self.spaces[space].paths if path.link == name}
        self.spaces[space].paths -= gone
        for pair in list(self.pairs):
            if (space, name) in pair:
                self.pairs.remove(pair)
                for far in pair:
                    self.remove(*far)

    def perform(self, step: steps_of.Step) -> None:
        self.done.append(step)
        if isinstance(step, steps_of.AddNamespace):
            assert step.space not in self.spaces
            self.spaces[step.space] = ModelNamespace()
            return
        space = self.spaces[step.space]
        if isinstance(step, steps_of.RemoveLink):
            self.remove(step.space, step.name)
        elif isinstance(step, steps_of.AddLink):
            self.add(step.space, step.link)
        elif isinstance(step, steps_of.Setting):
            space.settings[step.key] = step.value
        elif isinstance(step, steps_of.Rules):
            for key in step.stale:
                del space.tables[key]
            space.tables |= {(table.family, table.name): table.digest for table in step.tables}
        elif isinstance(step, steps_of.SetLink):
            self.change(space, step)
        elif isinstance(step, steps_of.AddAddress | steps_of.RemoveAddress):
            entries = space.addresses.setdefault(step.link, set())
            assert step.link in space.links
            (entries.add if isinstance(step, steps_of.AddAddress) else entries.remove)(step.address)
        elif isinstance(step, steps_of.SetRoute | steps_of.RemoveRoute):
            destination = step.paths[0].destination
            space.paths = {path for path in space.paths if path.destination != destination}
            if isinstance(step, steps_of.SetRoute):
                assert all(space.links[path.link].up for path in step.paths)
                space.paths.update(step.paths)
        else:
            entries = space.floods.setdefault(step.link, set())
            (entries.add if isinstance(step, steps_of.AddFlood) else entries.remove)(step.peer)

    def add(self, space: str, link: Link) -> None:
        if link.name in self.spaces[space].links:
            self.remove(space, link.name)
        new_link = msgspec.structs.replace(
            link, up=False, master="", owner="", peer="", peer_space=""
        )
        if link.kind == VETH:
            if link.peer in self.spaces[link.peer_space].links:
                self.remove(link.peer_space, link.peer)
            far = Link(link.peer, VETH, link.mtu, up=False)
            self.spaces[link.peer_space].links[link.peer] = far
            self.pairs.append(((space, link.name), (link.peer_space, link.peer)))
        self.spaces[space].links[link.name] = new_link

    @staticmethod
    def change(space: ModelNamespace, step: steps_of.SetLink) -> None:
        link = space.links[step.name]
        fields = {
            key: value
            for key in ("mtu", "mac", "master", "up")
            if (value := getattr(step, key)) is not None
        }
        if fields.get("master"):
            assert fields["master"] in space.links or step.space == MACHINE
        if fields.get("up") is False:
            space.paths = {path for path in space.paths if path.link != step.name}
        space.links[step.name] = msgspec.structs.replace(link, **fields)
