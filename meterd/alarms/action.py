"""What an alarm does when its state changes: an address, checked when it is given, and where it leads. Pure.

`log://` writes a line; `http(s)://` is told from outside of the cloud; the address of a signal to a stack's resource, with its secret or with
`trust+` before it, is delivered within this cloud, whatever host it names.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import NamedTuple

from core.api.fault import Fault, bad_request
from core.errors import Refused
from core.http.ssrf import PORTS, Network, check_literal, literal, place
from meterd.alarms.fault import not_built

LOGS = frozenset({"log", "test"})
WEB = frozenset({"http", "https"})
TRUST = "trust+"
NOT_BUILT = {
    "zaqar": "this cloud has no message queues",
    "trust+zaqar": "this cloud has no message queues",
    "trust+heat": "it belongs to alarms on members of load balancers, which this cloud does not have",
}
UNVERIFIED = "aodh-alarm-ssl-verify=0"
# with the secret that is part of it, and as the API has it for who has rights
_SIGNAL = re.compile(r"/signal/[\w-]{1,64}/[\w.=-]{1,255}")
_RIGHTFUL = re.compile(
    r"/orchestration/v1/[\w-]{1,64}/stacks/[^/?#]+/[\w-]{1,64}/resources/[^/?#]+/signal"
)
METADATA_HOST = "169.254.169.254"  # where stacks say that they hear


class InternalAction(NamedTuple):
    """A path of this process's APIs. `by_right`: the owner of the alarm must be allowed to ask it."""

    path: str
    by_right: bool


def inside(url: str) -> InternalAction | None:
    """Where an address of this cloud leads; None for one outside. Raises Refused for what `trust+` cannot reach."""
    with_trust = url.startswith(TRUST)
    where = place(url.removeprefix(TRUST))
    if _SIGNAL.fullmatch(where.target) and (with_trust or where.host == METADATA_HOST):
        return InternalAction(f"/orchestration{where.target}", by_right=False)
    if not with_trust:
        return None
    if _RIGHTFUL.fullmatch(where.target):
        return InternalAction(where.target, by_right=True)
    raise Refused("BadUrl", "with trust+ only signals to resources of this cloud's stacks are sent")


def check(url: str, allow: Iterable[Network], ports: Container[int], *, is_admin: bool) -> None:
    """Refuse an address that could never be told anything. Raises Fault 400, 401 and 501."""
    scheme = url.partition(":")[0].lower()
    if scheme in NOT_BUILT:
        raise not_built(f"{scheme}:// actions are not built: {NOT_BUILT[scheme]}.")
    if scheme in LOGS:
        if not is_admin:
            raise Fault(401, f"You are not authorized to create action: {url[:80]}")
        return
    if scheme.removeprefix(TRUST) not in WEB:
        raise bad_request(f"Unsupported action {url[:80]}")
    if UNVERIFIED in url:
        raise not_built(f"{UNVERIFIED} is not built: certificates are always verified.")
    try:
        if inside(url) is None:
            where = place(url)
            check_literal(where, allow, ports)
            is_open = where.port in PORTS.values() or where.port in ports
            if literal(where.host) is None and not is_open:
                raise Refused("BadUrl", f"the port {where.port} is not one that may be asked")
    except Refused as error:
        raise bad_request(f"Unsupported action {url[:80]}: {error.message}") from None


def shown(url: str) -> str:
    """As Aodh shows it: an address without a host ends at its colon."""
    scheme, _, rest = url.partition("://")
    return f"{scheme}:" if not rest and scheme in LOGS else url
