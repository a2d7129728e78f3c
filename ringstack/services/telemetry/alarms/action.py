"""Validation and routing of alarm action URLs. Pure.

`log://` writes a log line, `mailto:` sends an e-mail, and `http(s)://` calls a webhook outside the
cloud. A stack resource's signal URL that has a secret or a `trust+` prefix is delivered within this
cloud. With `trust+`, the host in the URL is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import NamedTuple

from core.api.fault import Fault, bad_request
from core.errors import Refused
from core.http.ssrf import PORTS, Network, ParsedUrl, check_literal, literal, parse_url
from ringstack.services.telemetry.alarms.fault import not_implemented

LOG_SCHEMES = frozenset({"log", "test"})
WEB_SCHEMES = frozenset({"http", "https"})
TRUST_PREFIX = "trust+"
UNSUPPORTED_SCHEMES = {
    "trust+heat": "they require load balancers, which this cloud does not have",
}
NO_VERIFY_OPTION = "aodh-alarm-ssl-verify=0"
# Signal paths: one with an embedded secret, and the API path that requires authorisation.
_SIGNAL = re.compile(r"/signal/[\w-]{1,64}/[\w.=-]{1,255}")
_AUTHORIZED_SIGNAL = re.compile(
    r"/orchestration/v1/[\w-]{1,64}/stacks/[^/?#]+/[\w-]{1,64}/resources/[^/?#]+/signal"
)
ALLOW_HINT = (
    "An operator can allow it with `webhooks.allow` or `webhooks.ports` in "
    "DATA/policy/metering.yaml"
)
METADATA_HOST = "169.254.169.254"  # Host that stacks advertise in their signal URLs.


class InternalAction(NamedTuple):
    """Alarm action that signals a stack resource through the in-process API at `path`.

    If `as_owner` is true, the signal relies on the permissions of the alarm's owner. Otherwise a
    secret in the path authorises it.
    """

    path: str
    as_owner: bool


def internal_action(url: str) -> InternalAction | None:
    """Return the internal target of an action URL, or None for an external one.

    Raises:
        Refused: A `trust+` URL is not a stack resource signal.
    """
    with_trust = url.startswith(TRUST_PREFIX)
    parsed_url = parse_url(url.removeprefix(TRUST_PREFIX))
    if _SIGNAL.fullmatch(parsed_url.target) and (with_trust or parsed_url.host == METADATA_HOST):
        return InternalAction(f"/orchestration{parsed_url.target}", as_owner=False)
    if not with_trust:
        return None
    if _AUTHORIZED_SIGNAL.fullmatch(parsed_url.target):
        return InternalAction(parsed_url.target, as_owner=True)
    raise Refused("BadUrl", "trust+ actions support only signals to stack resources in this cloud")


def recipient_of(url: str) -> str | None:
    """Return the unvalidated address of a `mailto:` action, or None for another action."""
    scheme, _, address = url.partition(":")
    return address if scheme.lower() == "mailto" else None


def check(url: str, allow: Iterable[Network], ports: Container[int], *, is_admin: bool) -> None:
    """Validate an action URL other than `mailto:` and those of `queue_action`.

    Raises:
        Fault: 400 if the URL is unusable, 401 if only administrators may use it, or 501 if it is
            not implemented.
    """
    scheme = url.partition(":")[0].lower()
    if scheme in UNSUPPORTED_SCHEMES:
        reason = UNSUPPORTED_SCHEMES[scheme]
        raise not_implemented(f"{scheme}:// actions are not supported: {reason}.")
    if scheme in LOG_SCHEMES:
        if not is_admin:
            raise Fault(401, f"You are not authorized to create action: {url[:80]}")
        return
    if scheme.removeprefix(TRUST_PREFIX) not in WEB_SCHEMES:
        raise bad_request(f"Unsupported action {url[:80]}")
    if NO_VERIFY_OPTION in url:
        reason = "certificates are always verified"
        raise not_implemented(f"{NO_VERIFY_OPTION} is not supported: {reason}.")
    try:
        if internal_action(url) is None:
            _check_destination(parse_url(url), allow, ports)
    except Refused as error:
        raise bad_request(f"Unsupported action {url[:80]}: {error.message}") from None


def _check_destination(url: ParsedUrl, allow: Iterable[Network], ports: Container[int]) -> None:
    try:
        check_literal(url, allow, ports)
        if literal(url.host) is None and url.port not in PORTS.values() and url.port not in ports:
            raise Refused("BadUrl", f"the port {url.port} is not allowed")
    except Refused as error:
        raise Refused("BadUrl", f"{error.message}. {ALLOW_HINT}.") from None


def render_action(url: str) -> str:
    """Format an action as Aodh does: `log://` and `test://` lose their slashes."""
    scheme, _, rest = url.partition("://")
    return f"{scheme}:" if not rest and scheme in LOG_SCHEMES else url
