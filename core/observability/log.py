"""Structured logs: one JSON object a line on standard error, which the supervisor appends to a file.

Access lines are gathered and written four times a second. Nothing here is given headers, bodies or
query strings; what looks like a secret in a path, a message or a traceback is taken out (`core.observability.redaction`).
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
    4096  # the longest name of an object, with every byte encoded, and its container's beginning
)
_encode = msgspec.json.Encoder().encode


class JsonFormatter(logging.Formatter):
    """A log record as a JSON line."""

    def format(self, record: logging.LogRecord) -> str:
        """Time, level, logger, message, and the traceback if there is one."""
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
    """Send everything from warnings up, and our own notices, to standard error."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonFormatter())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    logging.getLogger("ringstack").setLevel(logging.INFO)


class AccessLog:
    """Access lines, written in batches."""

    def __init__(self) -> None:
        self._lines: list[bytes] = []
        self._scheduled = False

    def add(self, fields: tuple[str, str, str, str, int, int, str]) -> None:
        """Queue (time, request id, method, path, status, microseconds of work, peer)."""
        time, request_id, method, path, *rest = fields
        if len(path) > PATH_CHARS_MAX:
            path = path[:PATH_CHARS_MAX]
        self._queue(_encode((time, request_id, method, redacted(path), *rest)))

    def add_trace(self, request_id: str, trace: Trace, start_s: float) -> None:
        """Queue what a request waited for: for each call (what, where, device, microseconds after the start, microseconds), -1 without an answer."""
        calls = [
            (
                redacted(str(one.what)[:PATH_CHARS_MAX]),
                one.where.rpartition("/")[2].removesuffix(".sock"),
                one.device,
                int((one.began_s - start_s) * 1e6),
                int((one.ended_s - one.began_s) * 1e6) if one.ended_s else -1,
            )
            for one in trace.calls
        ]
        self._queue(_encode({"trace": request_id, "calls": calls}))

    def add_notes(self, request_id: str, notes: Sequence[str]) -> None:
        """Queue why a request was answered as it was."""
        said = [redacted(one[:PATH_CHARS_MAX]) for one in notes]
        self._queue(_encode({"why": request_id, "said": said}))

    def _queue(self, line: bytes) -> None:
        self._lines.append(line)
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_later(FLUSH_S, self.flush)

    def flush(self) -> None:
        """Write what is queued."""
        self._scheduled = False
        if self._lines:
            lines, self._lines = self._lines, []
            with contextlib.suppress(OSError):  # a full disk loses log lines, and nothing else
                sys.stderr.buffer.write(b"\n".join(lines) + b"\n")
                sys.stderr.buffer.flush()
