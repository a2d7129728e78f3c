"""Caller identity and redaction for the Alarming API.

Secrets in signal URLs and queue signatures are shown only to callers that may change alarms.
"""

from __future__ import annotations

import msgspec

from core.api.call import ApiRequest
from core.api.fault import forbidden
from core.api.validation import T
from core.auth.url_secrets import mask_url_secrets
from core.json_types import JsonObject
from ringstack.services.telemetry.alarms.alarms import Actor, render_alarm
from ringstack.services.telemetry.tables.alarm import AlarmRow

ALL_PROJECTS_RULE = "segregation"


def caller_actor(call: ApiRequest) -> Actor:
    """Return the caller's project and user."""
    return Actor(call.identity.project_id, call.identity.user_id)


def reject_restricted_token(call: ApiRequest) -> None:
    """Raise Fault 403 if the token comes from a trust or a credential with access rules.

    Alarm actions run with the rights of a project member. The holder of a restricted token could
    otherwise gain those rights by creating an alarm.
    """
    if call.identity.access_limited or call.identity.trust_id:
        raise forbidden(
            "Alarms cannot be created with a trust or with a credential that has access rules."
        )


def restricted_project(call: ApiRequest) -> str | None:
    """Return the project that the caller is limited to, or None for an administrator."""
    return None if call.is_allowed(ALL_PROJECTS_RULE) else call.identity.project_id


def redact_secrets(call: ApiRequest, project_id: str, value: T) -> T:
    """Return `value` with the secrets in stack signal URLs and signed queue URLs masked.

    A caller that may change the project's alarms receives `value` unchanged.
    """
    if call.is_allowed("telemetry:change_alarm", {"project_id": project_id}):
        return value
    redacted: T = msgspec.json.decode(mask_url_secrets(msgspec.json.encode(value).decode()))
    return redacted


def alarm_view(call: ApiRequest, row: AlarmRow) -> JsonObject:
    """Return the API representation of an alarm, redacted for the caller."""
    return redact_secrets(call, row["project_id"], render_alarm(row))
