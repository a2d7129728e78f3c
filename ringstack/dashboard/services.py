"""Catalog services that each console page requires. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from core.auth.access_rules import type_of

# Patterns match the start of a path below the console prefix. Other pages need only the Identity
# service.
REQUIRED_SERVICES = {
    "object-store": re.compile(r"keys/new|buckets?\b"),
    "compute": re.compile(r"(servers?|key-pairs|flavors)\b"),
    "block-storage": re.compile(r"(volume|backup)s?\b"),
    "image": re.compile(r"images?\b|servers/new|server/[^/]+/(image|rebuild)"),
    "network": re.compile(
        r"(networks?|router|address(es)?|security-groups?|load-balancers?)\b"
        r"|servers/new|databases/new|server/[^/]+/(security-groups|floating-ip)"
    ),
    "load-balancer": re.compile(r"(load-balancers?|listener|pool)\b"),
    "key-manager": re.compile(r"certificates\b"),
    "database": re.compile(r"databases?\b"),
    "data-processing": re.compile(r"spark-jobs?\b"),
    "baremetal": re.compile(r"machines?\b"),
    "orchestration": re.compile(r"stacks?\b"),
    "messaging": re.compile(r"(queues?|topics)\b"),
    "alarming": re.compile(r"alarms?\b"),
    "metric": re.compile(r"usage\b"),
    "metric-storage": re.compile(r"\w+/[^/]+/measurements|overview/metrics"),
    "operate": re.compile(r"(ring|nodes|request|why|activity|cloud-backups)\b"),
}


def missing_services(catalog: Sequence[dict[str, Any]]) -> frozenset[str]:
    """Return the required service types that have no endpoint in a token's catalog."""
    return frozenset(REQUIRED_SERVICES) - {
        type_of(entry["type"]) for entry in catalog if entry["endpoints"]
    }


def missing_for_page(path: str, absent: frozenset[str]) -> list[str]:
    """Return the service types in `absent` that the page at `path` requires."""
    return [kind for kind in sorted(absent) if REQUIRED_SERVICES[kind].match(path.lstrip("/"))]
