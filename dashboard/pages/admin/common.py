"""What the operators' API tells, in a page's words: used by all pages for administrators."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The operators' API"
TOP = "/operate/v1"


class State(NamedTuple):
    """How a device is, in a word, the sign before it, and what to do."""

    word: str
    sign: str = ""
    advice: str = ""


AWAY = ("silent", "failed")
STATES = {
    "good": State("Good"),
    "silent": State("Does not answer", "bad", "Others stand in until it is back, or replaced."),
    "failed": State(
        "Takes no writes", "bad", "Its disk has failed or is gone: mount it, or replace it."
    ),
    "learning": State(
        "Learns again", "move", "It may have forgotten something, and asks the others."
    ),
    "full": State("Has hardly any room", "warn", "Delete something, or add a disk."),
}


async def ask(visit: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """One request below /operate/v1. Raises RingstackError in the service's words."""
    return raise_for_status(SERVICE, await visit.ask(method, TOP + path, body)).body


class Absent(NamedTuple):
    """A node of which no disk answers, or one disk of a node that has others."""

    name: str
    is_node: bool
    disks: int
    missing: int  # copies


def absent(devices: Sequence[dict[str, Any]]) -> list[Absent]:
    """Who is away, whole nodes as one. Pure."""
    by_node: dict[str, list[dict[str, Any]]] = {}
    for one in devices:
        by_node.setdefault(one["node"], []).append(one)
    found = []
    for node, own in by_node.items():
        away = [one for one in own if one["state"] in AWAY]
        if len(by_node) > 1 and len(away) == len(own):
            found.append(Absent(node, True, len(own), sum(one["missing"] for one in own)))
        else:
            found += [Absent(one["name"], False, 1, one["missing"]) for one in away]
    return found


def headline(ring: dict[str, Any]) -> str:
    """How the data is, in one sentence. Pure."""
    change, missing, total = ring["change"], ring["missing"], f"{ring['partitions']:,}"
    away = absent(ring["devices"])
    if ring["out_of_reach"]:
        return f"{ring['out_of_reach']:,} of {total} partitions cannot be reached"
    if missing:
        whose = f": {away[0].name} is away" if len(away) == 1 else ""
        return f"{missing:,} of {total} partitions lack a copy{whose}"
    if change is not None:
        count = change["copies_left"]
        verb = "are held" if change["paused"] else "move back" if change["back"] else "are moving"
        return f"{count:,} copies {verb}" if count else "The last copies arrive"
    return f"All {total} partitions have their {ring['copies'] or 'full set of'} copies"


def fill(device: dict[str, Any]) -> float:
    """Percent of a device's disk that is taken, by what is known of it. Pure."""
    size = device["disk_bytes"]
    return 100 * (1 - device["free_bytes"] / size) if size else 0.0
