"""Idempotent steps that change the kernel. Pure.

Each step's `owner` is the resource against which a failure is reported.
"""

from __future__ import annotations

import msgspec

from networkd.plan.change import diff_table
from networkd.plan.plan import Link, Path, Table


class AddNamespace(msgspec.Struct, frozen=True):
    """A step that creates a namespace."""

    space: str
    owner: str = ""


class RemoveLink(msgspec.Struct, frozen=True):
    """A step that deletes an interface."""

    space: str
    name: str
    owner: str = ""


class AddLink(msgspec.Struct, frozen=True):
    """A step that creates an interface in the down state, or both ends of a veth pair."""

    space: str
    link: Link
    owner: str = ""


class SetLink(msgspec.Struct, frozen=True):
    """A step that sets the attributes that are not None. An empty `master` detaches the link."""

    space: str
    name: str
    owner: str = ""
    mtu: int | None = None
    mac: str | None = None
    master: str | None = None
    up: bool | None = None


class AddAddress(msgspec.Struct, frozen=True):
    """A step that adds an address, and sends a gratuitous ARP if it is IPv4."""

    space: str
    link: str
    address: str
    owner: str = ""


class RemoveAddress(msgspec.Struct, frozen=True):
    """A step that removes an address from an interface."""

    space: str
    link: str
    address: str
    owner: str = ""


class SetRoute(msgspec.Struct, frozen=True):
    """A step that replaces all paths to a destination."""

    space: str
    paths: tuple[Path, ...]
    owner: str = ""


class RemoveRoute(msgspec.Struct, frozen=True):
    """A step that deletes the route to a destination."""

    space: str
    paths: tuple[Path, ...]
    owner: str = ""


class AddFlood(msgspec.Struct, frozen=True):
    """A step that adds a host to the flood list of a VXLAN device."""

    space: str
    link: str
    peer: str
    owner: str = ""


class RemoveFlood(msgspec.Struct, frozen=True):
    """A step that removes a host from the flood list of a VXLAN device."""

    space: str
    link: str
    peer: str
    owner: str = ""


class Setting(msgspec.Struct, frozen=True):
    """A step that writes a setting under /proc/sys/net."""

    space: str
    key: str
    value: str
    owner: str = ""


class Rules(msgspec.Struct, frozen=True):
    """A step that loads tables and deletes the `stale` ones in one transaction.

    Tables in `known` are already in the kernel and are patched instead of replaced.
    """

    space: str
    tables: tuple[Table, ...]
    stale: tuple[tuple[str, str], ...] = ()
    owner: str = ""
    known: tuple[Table, ...] = ()


Step = (
    AddNamespace
    | RemoveLink
    | AddLink
    | SetLink
    | AddAddress
    | RemoveAddress
    | SetRoute
    | RemoveRoute
    | AddFlood
    | RemoveFlood
    | Setting
    | Rules
)


def transaction(step: Rules) -> str:
    """Return the input for `nft -f -`.

    Each replaced table is added before it is deleted, so that it need not already exist.
    """
    lines: list[str] = []
    loaded = {(table.family, table.name): table for table in step.known}
    for family, name in step.stale:
        lines.append(f"delete table {family} {name}")
    for table in step.tables:
        before = loaded.get((table.family, table.name))
        text = None if before is None else diff_table(before, table)
        if before is not None and text is not None:
            lines.append(text)
            continue
        lines += [f"table {table.family} {table.name}", f"delete table {table.family} {table.name}"]
        lines.append(f"table {table.family} {table.name} {{\n{table.text}\n}}")
    return "\n".join(lines) + "\n"
