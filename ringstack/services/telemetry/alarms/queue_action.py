"""The alarm actions `zaqar://` and `trust+zaqar://`, in the three forms that Aodh documents.

- `zaqar://?topic=TOPIC&subscriber=URL&ttl=SECONDS` posts to the queue `ALARM_ID-TOPIC`.
- `zaqar://?queue_name=…&project_id=…&signature=…&expires=…&paths=…&methods=…` uses a signed URL.
- `trust+zaqar://?queue_name=NAME` posts to the queue NAME.

Only a signed URL can reach a queue outside the alarm's project.
"""

from __future__ import annotations

import re
from urllib.parse import parse_qs

from core.errors import Refused
from core.http.ssrf import parse_url
from core.json_types import JsonObject
from core.rpc.queue_events import Document, SignedUrl

SCHEMES = frozenset({"zaqar", "trust+zaqar"})
SUBSCRIBERS_MAX = 10
DEFAULT_SUBSCRIPTION_TTL_S = 3600
_SIGNED_OPTIONS = ("queue_name", "project_id", "signature", "expires", "paths", "methods")
_NAME = r"[A-Za-z0-9_.-]{1,%d}"
# A queue name has at most 64 characters. The alarm's ID and a hyphen take 37 of them.
_PATTERNS = {
    "queue_name": (_NAME % 64, "1 to 64 letters, digits, periods, hyphens and underscores"),
    "topic": (_NAME % 27, "1 to 27 letters, digits, periods, hyphens and underscores"),
    "project_id": (r"[0-9a-f]{32}", "a project ID"),
    "ttl": (r"[1-9][0-9]{2,8}|[6-9][0-9]", "a number of seconds, at least 60"),
}


def is_queue_action(url: str) -> bool:
    """Return True if an action URL has one of the SCHEMES."""
    return url.partition(":")[0].lower() in SCHEMES


def document_of(url: str, project_id: str, alarm_id: str, payload: JsonObject) -> Document:
    """Return the post that an action of an alarm in the project `project_id` requests.

    Raises:
        Refused: An option is missing, unknown or invalid.
    """
    address, _, query = url.partition("?")
    scheme, _, location = address.partition(":")
    if location.strip("/"):
        raise Refused("BadAction", "the URL must not have a host or a path")
    options = parse_qs(query, keep_blank_values=True)
    if scheme.lower() == "trust+zaqar":
        return Document(project_id, _values(options, ("queue_name",))["queue_name"], payload)
    if "queue_name" in options or "signature" in options:
        values = _values(options, _SIGNED_OPTIONS)
        paths, methods = (tuple(values[name].split(",")) for name in ("paths", "methods"))
        signed_url = SignedUrl(paths, methods, values["expires"], values["signature"])
        return Document(values["project_id"], values["queue_name"], payload, signed_url=signed_url)
    values = _values(options, ("topic",), ("subscriber", "ttl"))
    return Document(
        project_id,
        f"{alarm_id}-{values['topic']}",
        payload,
        subscribers=_subscribers(options.get("subscriber", [])),
        subscription_ttl_s=int(values.get("ttl", DEFAULT_SUBSCRIPTION_TTL_S)),
    )


def _values(
    options: dict[str, list[str]], required: tuple[str, ...], optional: tuple[str, ...] = ()
) -> dict[str, str]:
    """Return the last value of each option, as Aodh uses it."""
    if missing := [name for name in required if name not in options]:
        raise Refused("BadAction", f"these options are missing: {', '.join(missing)}")
    for name, values in options.items():
        if name not in required + optional:
            raise Refused("BadAction", f"the option {name[:40]!r} is unknown")
        if name in _PATTERNS and not re.fullmatch(_PATTERNS[name][0], values[-1]):
            raise Refused("BadAction", f"{name} must be {_PATTERNS[name][1]}")
    return {name: values[-1] for name, values in options.items()}


def _subscribers(urls: list[str]) -> tuple[str, ...]:
    if len(urls) > SUBSCRIBERS_MAX:
        raise Refused("BadAction", f"an action can have at most {SUBSCRIBERS_MAX} subscribers")
    for url in urls:
        if url.startswith("mailto:"):
            raise Refused("BadAction", "queues send no e-mail; add a separate mailto: action")
        parse_url(url)
    return tuple(dict.fromkeys(urls))
