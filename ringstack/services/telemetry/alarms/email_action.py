"""The `mailto:` alarm action, which sends a notification as a plain-text e-mail."""

from __future__ import annotations

import hashlib

from authd.read_model import project
from core.json_types import JsonObject
from core.sql import rows
from core.telemetry import alarm_text
from core.telemetry.alarm_query import name_search, names_of_resources, referenced_ids
from ringstack.services.telemetry.alarms import alarms
from ringstack.services.telemetry.mailer import Mail
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.tables.alarm import AlarmRow, JobRow

# Tenants choose parts of the condition and the reason, so their length is limited.
LINE_CHARS_MAX = 400
FOOTER = (
    "A member of this project has entered your address in the alarm, and has chosen its name.\n"
    "To stop these messages, edit the alarm or contact the operator of the cloud."
)


async def deliver(service: Service, job: JobRow, recipient: str, payload: JsonObject) -> None:
    """Send one notification, unless it repeats a state that was sent within the last hour.

    An event alarm is exempt, because each of its notifications reports another event.

    Raises:
        Refused: A retry would fail in the same way.
        Unavailable: The mail server is temporarily unavailable.
    """
    project_id, now_us = job["project_id"], service.now_us()
    topic = f"{payload['alarm_id']} {payload['current']} {recipient}"
    is_repeat = (
        payload["previous"] == payload["current"] and payload["reason_data"]["type"] != "event"
    )
    if is_repeat and service.mailer.has_sent(project_id, topic, now_us):
        return
    async with service.database.read() as db:
        alarm = await rows.by_id(db, alarms.TABLE, job["subject_id"])
        project_row = await rows.by_id(db, project, project_id)
    if alarm is None:
        return
    rule, state = alarm["rule"], alarm_text.STATE_LABELS[payload["current"]]
    facts = {
        "Alarm": payload["alarm_name"],
        "State": f"{state} (previously {alarm_text.STATE_LABELS[payload['previous']]})",
        "Condition": alarm_text.sentence(alarm["type"], rule, await _names(service, alarm)),
        "Reason": alarm_text.reason_text(payload["reason"], rule),
        "Severity": payload["severity"],
        "Project": project_row["name"] if project_row else project_id,
        "Details": f"{service.console_url}/alarm/{alarm['id']}",
    }
    lines = [f"{label}: {_one_line(value)}" for label, value in facts.items()]
    mail = Mail(
        recipient,
        f"[Ringstack] {state}: {payload['alarm_name'][:100]}",
        "\n".join([*lines, "", FOOTER]),
        hashlib.sha256(f"{job['id']} {recipient}".encode()).hexdigest()[:32],
        job["created_us"],
    )
    await service.mailer.send(project_id, topic, mail, now_us)


def _one_line(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in text[:LINE_CHARS_MAX])


async def _names(service: Service, alarm: AlarmRow) -> dict[str, str]:
    """Return the names of the alarm's resources by ID, as far as its project can read them."""
    if not (ids := referenced_ids(alarm["rule"])):
        return {}
    context = service.context(alarm["project_id"], alarm["user_id"])
    status, body = await service.apps.request(context, *name_search(ids))
    return names_of_resources(body) if status == 200 else {}
