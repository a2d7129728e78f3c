"""Who asks, and what he sees: addresses at which anybody may signal are for those alone who may change alarms."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from core.api.call import ApiRequest
from core.api.fault import forbidden
from meterd.alarms.alarms import Actor

HIDDEN = "******"
SECRET = re.compile(r"rsw1\.[\w=-]+")
ALL = "segregation"


def asker(call: ApiRequest) -> Actor:
    """Who asks."""
    return Actor(call.identity.project_id, call.identity.user_id)


def check_rights(call: ApiRequest) -> None:
    """An alarm goes on with a member's rights, which a narrower credential must not lend it. Raises Fault 403."""
    if call.identity.access_limited or call.identity.trust_id:
        raise forbidden(
            "An alarm needs a log-in of its own: credentials with access rules and trusts make none."
        )


def limited(call: ApiRequest) -> str | None:
    """The project to which the caller is limited; None for administrators."""
    return None if call.may(ALL) else call.identity.project_id


def told(call: ApiRequest, project_id: str, value: Any) -> Any:
    """What is shown of a project's alarms."""
    if call.may("telemetry:change_alarm", {"project_id": project_id}):
        return value
    return msgspec.json.decode(SECRET.sub(HIDDEN, msgspec.json.encode(value).decode()))
