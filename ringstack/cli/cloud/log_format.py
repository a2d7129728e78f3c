"""Readable lines for the records of the logs and the audit log. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

LEVELS = ("debug", "info", "warning", "error", "critical")
CONTINUATION = "\n    | "  # No record starts like this, so a traceback cannot imitate a record.


def escape(text: str) -> str:
    """Replace control and other unprintable characters, which clients can send, with escapes."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def level_of(record: Mapping[str, Any]) -> str:
    """Return a record's level.

    Plain output counts as an error, because it usually comes from a crash.
    """
    match record["type"]:
        case "message":
            return str(record["level"]) if record["level"] in LEVELS else "error"
        case "output":
            return "error"
        case "access":
            return "warning" if record["status"] >= 500 else "info"
        case "audit":
            return "info" if record["result"] == "success" else "warning"
    return "info"


def format_record(record: Mapping[str, Any], source_width: int = 0) -> str:
    """Return a record as one line, followed by the lines of its traceback if it has one."""
    kind = record["type"]
    if kind == "audit":
        line = f"{record['time']} {record['result']:7} {_describe_event(record)}"
    else:
        label = record["level"] if kind == "message" else kind
        line = f"{record['time']} {record['source']:{source_width}} {label:7} {describe(record)}"
    if request_id := record.get("request_id"):
        line += f" [{request_id}]"
    if parent := record.get("parent_request_id"):
        line += f" for [{parent}]"
    traceback = str(record.get("error", "")).splitlines()
    return CONTINUATION.join(map(escape, (line, *traceback)))


def describe(record: Mapping[str, Any]) -> str:
    """Return the unescaped text of a daemon's record."""
    match record["type"]:
        case "access":
            request = f"{record['method']} {record['path']} {record['status']}"
            return f"{request} {record['took_us'] / 1000:.1f} ms {_describe_caller(record)}"
        case "trace":
            return f"slow request with {len(record['calls'])} calls; see `ringstack why request`"
        case "reasons":
            return "; ".join(record["reasons"])
    return str(record["message"])


def _describe_event(event: Mapping[str, Any]) -> str:
    words = [event.get("api"), event["action"], event.get("resource")]
    if "resource_id" in event:
        words.append(f"-> {event['resource_id']}")
    words += [event.get("status"), _describe_caller(event)]
    return " ".join(str(word) for word in words if word)


def _describe_caller(record: Mapping[str, Any]) -> str:
    fields = {
        "user": record.get("user") or record.get("user_id"),
        "project": record.get("project") or record.get("project_id"),
        "auth": record.get("auth"),
        "from": record.get("peer"),
    }
    return " ".join(f"{name}={value}" for name, value in fields.items() if value)
