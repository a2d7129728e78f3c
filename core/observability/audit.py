"""The audit log, which records changes, logins and refused attempts.

All processes of a node append to the same files in `DATA/audit`, with one write for each event.
Events are divided into streams, and each stream has its own space limit. A flood of logins or of
refused requests therefore cannot displace the record of a change.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
from pathlib import Path
from typing import NamedTuple

from core.http.message import Request
from core.limits import MIB
from core.observability import log_files
from core.observability.log import PATH_CHARS_MAX, format_time
from core.observability.log_files import DAY_S, Retention
from core.observability.redaction import redacted
from core.observability.request_scope import (
    ACTOR,
    ANONYMOUS,
    ANONYMOUS_ACTOR,
    FAILED,
    LOCAL,
    PARENT,
    SOURCE,
    Actor,
)
from core.settings.log import LogSettings

log = logging.getLogger("ringstack.audit")

STREAMS = ("changes", "commands", "logins", "refused", "unauthenticated")
RESULTS = SUCCESS, DENIED, ERROR, INTERRUPTED = "success", "denied", "error", "interrupted"
MINOR_STREAM_DIVISOR = 8  # Streams other than `changes` get this fraction of `audit_mib`.
FILES_PER_STREAM = 16  # Number of full files that fit in a stream's space.
NAMES_MAX = 4096


class Operation(NamedTuple):
    """The subject of an audit event.

    Attributes:
        api: The API's name, such as `compute`, or `cli`.
        action: The name of the action, or the HTTP method if the action has no name.
        resource: The path or name of the resource.
        resource_id: The ID that the response gives to a created resource.
        is_login: True if the operation issues or revokes a token or session.
    """

    api: str
    action: str
    resource: str
    resource_id: str = ""
    is_login: bool = False


def result_of(status: int) -> str:
    """Return the result for an HTTP status. Status 0 means that no response was produced."""
    if not status:
        return INTERRUPTED
    if status < 400:
        return SUCCESS
    return DENIED if status in {401, 403} else ERROR


def stream_of(actor: Actor, operation: Operation, result: str) -> str:
    """Return the stream that stores an event."""
    if actor.auth == LOCAL:
        return "commands"
    if actor.auth in {ANONYMOUS, FAILED}:
        return "unauthenticated"
    if result != SUCCESS:
        return "refused"
    return "logins" if operation.is_login else "changes"


class AuditLog:
    """A writer of audit events, which discards them until it is opened."""

    def __init__(self) -> None:
        self._directory: Path | None = None
        self._settings = LogSettings()
        self._names: dict[str, str] = {}  # User and project names from earlier events, by ID.

    def open(self, directory: Path | None, settings: LogSettings) -> None:
        """Write further events to `directory`, or discard them if it is None."""
        self._directory, self._settings = directory, settings

    def record_request(
        self, request: Request, operation: Operation, status: int, time_us: int
    ) -> None:
        """Record a request that ended with an HTTP status, or with 0 if it has no response."""
        context = request.context
        self.record(
            context.get(ACTOR, ANONYMOUS_ACTOR),
            operation,
            result_of(status),
            time_us,
            status=status,
            peer=context.get(SOURCE) or request.peer,
            request_id=context.get("id", ""),
            parent_request_id=context.get(PARENT, ""),
        )

    def record(
        self, actor: Actor, operation: Operation, result: str, time_us: int, **details: str | int
    ) -> None:
        """Append an event, omitting its empty fields.

        If the event cannot be written, it goes to the process's log and the caller continues.
        """
        if self._directory is None:
            return
        event = {
            "time": format_time(time_us),
            "type": "audit",
            "auth": actor.auth,
            "user": self._name(actor.user_id, actor.user),
            "user_id": actor.user_id,
            "project": self._name(actor.project_id, actor.project),
            "project_id": actor.project_id,
            "api": operation.api,
            "action": operation.action,
            "resource": redacted(operation.resource[:PATH_CHARS_MAX]),
            "resource_id": redacted(operation.resource_id[:PATH_CHARS_MAX]),
            "result": result,
            **details,
        }
        line = json.dumps({k: v for k, v in event.items() if v}, separators=(",", ":"))
        try:
            self._append(self._directory, stream_of(actor, operation, result), line, time_us)
        except OSError as error:
            log.error("cannot write this event to the audit log (%s): %s", error, line)

    def _name(self, entity_id: str, name: str) -> str:
        """Return `name`, or else the last name seen for the ID, because stacks have only IDs."""
        if name and entity_id:
            if len(self._names) >= NAMES_MAX:
                self._names.clear()
            self._names[entity_id] = name
        return name or self._names.get(entity_id, "")

    def _space_bytes(self, stream: str) -> int:
        divisor = 1 if stream == "changes" else MINOR_STREAM_DIVISOR
        return self._settings.audit_mib * MIB // divisor

    def _append(self, directory: Path, stream: str, line: str, time_us: int) -> None:
        """Append a line, and first rotate a file that is full or from an earlier day."""
        path = directory / f"{stream}.log"
        try:
            fd = log_files.open_for_append(path)
        except FileNotFoundError:
            _create_directory(directory)
            fd = log_files.open_for_append(path)
        try:
            status = os.fstat(fd)
            is_full = status.st_size >= self._space_bytes(stream) // FILES_PER_STREAM
            is_old = status.st_size and status.st_mtime // DAY_S < time_us // 1_000_000 // DAY_S
            if not (is_full or is_old):
                _write_line(fd, line)
                return
            log_files.rotate(fd, path, time_us)
        finally:
            os.close(fd)
        fd = log_files.open_for_append(path)
        try:
            _write_line(fd, line)
        finally:
            os.close(fd)
        self._prune(directory, stream, time_us)

    def _prune(self, directory: Path, stream: str, now_us: int) -> None:
        space_bytes = self._space_bytes(stream)
        rotated_bytes = space_bytes - space_bytes // FILES_PER_STREAM
        retention = Retention(self._settings.audit_days, total_bytes=rotated_bytes)
        with contextlib.suppress(OSError):  # The next rotation tries again.
            if log_files.prune(directory / f"{stream}.log", retention, now_us):
                log.warning(
                    "the audit stream %r is full, so its oldest events were deleted; raise "
                    "log.audit_mib to keep more",
                    stream,
                )

    def delete_expired(self, now_us: int) -> None:
        """Delete the rotated files whose events have expired."""
        if self._directory is None:
            return
        for stream in STREAMS:
            path = self._directory / f"{stream}.log"
            with contextlib.suppress(OSError):
                log_files.prune(path, Retention(self._settings.audit_days), now_us)


def _write_line(fd: int, line: str) -> None:
    data = line.encode() + b"\n"
    if os.write(fd, data) < len(data):
        raise OSError("the disk is full")


def _create_directory(directory: Path) -> None:
    directory.mkdir(mode=0o700, exist_ok=True)
    if not os.geteuid():
        owner = directory.parent.stat()
        os.chown(directory, owner.st_uid, owner.st_gid, follow_symlinks=False)


AUDIT = AuditLog()  # The audit log of this process. `core.runtime.daemon_log` opens it.
