"""Which services of the catalog a page cannot do without. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from core.auth.access_rules import type_of

# by how a path below the console's begins; what is not here needs identity alone
NEEDS = {
    "object-store": re.compile(r"buckets?\b"),
    "compute": re.compile(r"servers?\b"),
    "block-storage": re.compile(r"(volume|backup)s?\b"),
    "image": re.compile(r"images?\b|servers/new|server/[^/]+/image"),
    "network": re.compile(r"(networks?|router|address(es)?|security-groups?)\b|servers/new"),
    "orchestration": re.compile(r"stacks?\b"),
    "alarming": re.compile(r"alarms?\b"),
    "metric": re.compile(r"usage\b"),
    "metric-storage": re.compile(r"\w+/[^/]+/measurements"),
    "operate": re.compile(r"(ring|nodes|request|why)\b"),
}


def absent_from(catalog: Sequence[dict[str, Any]]) -> frozenset[str]:
    """Types of the services that pages need and a token's catalog has no endpoint of."""
    return frozenset(NEEDS) - {type_of(one["type"]) for one in catalog if one["endpoints"]}


def lacking(path: str, absent: frozenset[str]) -> list[str]:
    """Types of those absent services that the page at a path needs."""
    return [kind for kind in sorted(absent) if NEEDS[kind].match(path.lstrip("/"))]
