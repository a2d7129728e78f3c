"""Structured logging as JSON lines on standard error, which is the daemon's log file.

Access log lines are batched and written four times per second. Headers, bodies and query strings
are never passed to this module. Apparent secrets in paths, messages and tracebacks are redacted
(`core.observability.redaction`). `core.observability.log_reader` reads the lines.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import lru_cache
from types import TracebackType
from typing import Any

import msgspec

from core.http.message import Request
from core.observability.redaction import redacted
from core.observability.request_scope import ACTOR, ANONYMOUS_ACTOR, Actor, current_request_id
from core.observability.trace import Trace

FLUSH_S = 0.25
PATH_CHARS_MAX = (
    # Fits the longest object name, fully percent-encoded, plus the start of its container's name.
    4096
)
_encode = msgspec.json.Encoder().encode


@lru_cache(maxsize=1)
def _format_second(time_s: int) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%S}"


def format_time(time_us: int) -> str:
    """Format microseconds since 1970 as a UTC time of fixed width, which sorts as text."""
    return f"{_format_second(time_us // 1_000_000)}.{str(time_us).zfill(6)[-6:]}Z"


class JsonFormatter(logging.Formatter):
    """A formatter that renders a log record as one JSON line."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the time, level, logger, message and any request ID and traceback as JSON."""
        line: dict[str, Any] = {
            "time": format_time(int(record.created * 1e6)),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": _clean(record.getMessage()),
        }
        if request_id := current_request_id():
            line["request_id"] = request_id
        if record.exc_info:
            line["error"] = _clean(self.formatException(record.exc_info))
        return _encode(line).decode()


def _clean(text: str) -> str:
    """Redact a text, and escape surrogates, which JSON cannot encode."""
    return redacted(text).encode(errors="backslashreplace").decode()


def setup() -> None:
    """Log to standard error: Ringstack's loggers from INFO, all others from WARNING.

    An uncaught exception is logged too, so that its traceback has a time and is redacted.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonFormatter())
    logging.getLogger().handlers[:] = [handler]
    set_level("info")
    sys.excepthook = _log_crash


def set_level(level: str) -> None:
    """Set the level of Ringstack's loggers, such as `debug`.

    Libraries never log below WARNING, because their debug messages contain headers and SQL values.
    """
    number = logging.getLevelNamesMapping()[level.upper()]
    logging.getLogger().setLevel(max(number, logging.WARNING))
    logging.getLogger("ringstack").setLevel(number)


def _log_crash(kind: type[BaseException], error: BaseException, at: TracebackType | None) -> None:
    logging.getLogger("ringstack").error("the process failed", exc_info=(kind, error, at))


class AccessLine(msgspec.Struct, tag="access", omit_defaults=True, gc=False):
    """One request in the access log. `time` is the time at which the response was ready."""

    time: str
    request_id: str
    api: str
    method: str
    path: str
    status: int
    took_us: int
    peer: str
    auth: str
    user: str = ""
    user_id: str = ""
    project: str = ""
    project_id: str = ""


class AccessLog:
    """An access log that writes its lines in batches."""

    def __init__(self) -> None:
        self._lines: list[bytes] = []
        self._scheduled = False

    def add(self, api: str, request: Request, status: int, end_us: int, took_us: int) -> None:
        """Queue the line of a request whose response was ready at the wall time `end_us`."""
        context = request.context
        actor: Actor = context.get(ACTOR, ANONYMOUS_ACTOR)
        line = AccessLine(
            format_time(end_us),
            context.get("id", ""),
            api,
            request.method,
            redacted(request.path[:PATH_CHARS_MAX]),
            status,
            took_us,
            request.peer,
            actor.auth,
            actor.user,
            actor.user_id,
            actor.project,
            actor.project_id,
        )
        self._queue(_encode(line))

    def add_trace(self, request_id: str, trace: Trace, start_s: float, end_us: int) -> None:
        """Queue the trace of a request.

        Each call is logged as (operation, target, device, start offset, duration), in microseconds.
        The duration is -1 if the call is still pending. `abandoned` lists the positions of the
        calls for which the request stopped waiting.
        """
        calls = [
            (
                redacted(str(call.operation)[:PATH_CHARS_MAX]),
                call.target.rpartition("/")[2].removesuffix(".sock"),
                call.device,
                int((call.began_s - start_s) * 1e6),
                int((call.ended_s - call.began_s) * 1e6) if call.ended_s else -1,
            )
            for call in trace.calls
        ]
        abandoned = [position for position, call in enumerate(trace.calls) if call.is_abandoned]
        omitted = trace.omitted_count
        self._queue_detail(
            "trace", request_id, end_us, calls=calls, abandoned=abandoned, omitted=omitted
        )

    def add_notes(self, request_id: str, notes: Sequence[str], end_us: int) -> None:
        """Queue the notes that explain a request's outcome."""
        redacted_notes = [redacted(note_text[:PATH_CHARS_MAX]) for note_text in notes]
        self._queue_detail("reasons", request_id, end_us, reasons=redacted_notes)

    def _queue_detail(self, kind: str, request_id: str, end_us: int, **detail: object) -> None:
        head = {"type": kind, "time": format_time(end_us), "request_id": request_id}
        self._queue(_encode(head | detail))

    def _queue(self, line: bytes) -> None:
        self._lines.append(line)
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_later(FLUSH_S, self.flush)

    def flush(self) -> None:
        """Write the queued lines."""
        self._scheduled = False
        if self._lines:
            lines, self._lines = self._lines, []
            with contextlib.suppress(OSError):  # A full disk must lose only log lines.
                sys.stderr.buffer.write(b"\n".join(lines) + b"\n")
                sys.stderr.buffer.flush()
