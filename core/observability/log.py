"""Structured logging as JSON lines on standard error, which the supervisor saves.

Access log lines are batched and written four times per second. Headers, bodies and query strings
are never passed to this module. Apparent secrets in paths, messages and tracebacks are redacted
(`core.observability.redaction`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from collections.abc import Sequence
from typing import Any

import msgspec

from core.observability.redaction import redacted
from core.observability.trace import Trace

FLUSH_S = 0.25
PATH_CHARS_MAX = (
    # Fits the longest object name, fully percent-encoded, plus the start of its container's name.
    4096
)
_encode = msgspec.json.Encoder().encode


class JsonFormatter(logging.Formatter):
    """A formatter that renders a log record as one JSON line."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the time, level, logger, message and any traceback as JSON."""
        line: dict[str, Any] = {
            "time": self.formatTime(record, "%Y-%m-%dT%H:%M:%S"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": redacted(record.getMessage()),
        }
        if record.exc_info:
            line["error"] = redacted(self.formatException(record.exc_info))
        return _encode(line).decode()


def setup() -> None:
    """Log to standard error: Ringstack's loggers from INFO, all others from WARNING."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonFormatter())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    logging.getLogger("ringstack").setLevel(logging.INFO)


class AccessLog:
    """An access log that writes its lines in batches."""

    def __init__(self) -> None:
        self._lines: list[bytes] = []
        self._scheduled = False

    def add(self, fields: tuple[str, str, str, str, int, int, str]) -> None:
        """Queue a line of (time, request ID, method, path, status, microseconds, peer)."""
        path = redacted(fields[3][:PATH_CHARS_MAX])
        self._queue(_encode(fields if path is fields[3] else (*fields[:3], path, *fields[4:])))

    def add_trace(self, request_id: str, trace: Trace, start_s: float) -> None:
        """Queue the trace of a request.

        Each call is logged as (operation, target, device, start offset, duration), in microseconds.
        The duration is -1 if there was no reply.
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
        self._queue(_encode({"trace": request_id, "calls": calls}))

    def add_notes(self, request_id: str, notes: Sequence[str]) -> None:
        """Queue the notes that explain a request's outcome."""
        redacted_notes = [redacted(note_text[:PATH_CHARS_MAX]) for note_text in notes]
        self._queue(_encode({"why": request_id, "said": redacted_notes}))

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
