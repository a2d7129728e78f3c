"""The audit log, which records changes, logins and refused attempts.

All processes of a node append to the same files in `DATA/audit`, with one write for each event.
Events are divided into streams, and each stream has its own space limit. A flood of logins or of
refused requests therefore cannot displace the record of a change.

Each project has a daily allowance in each stream. Its further events go to the stream's overflow
file, which gives up its space first. A flood from one project therefore cannot displace the regular
events of any project.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from core.http.message import Request
from core.limits import MIB
from core.observability import log_files
from core.observability.log import PATH_CHARS_MAX, format_time
from core.observability.log_files import DAY_S, Retention
from core.observability.redaction import HIDDEN, redacted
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
from core.real import sync_directory
from core.settings.log import LogSettings

log = logging.getLogger("ringstack.audit")

STREAMS = ("changes", "commands", "logins", "refused", "unauthenticated")
OVERFLOW = "-overflow"
LOG_NAMES = (*STREAMS, *(stream + OVERFLOW for stream in STREAMS if stream != "commands"))
RESULTS = SUCCESS, DENIED, ERROR, INTERRUPTED = "success", "denied", "error", "interrupted"
MINOR_STREAM_DIVISOR = 8  # Streams other than `changes` get this fraction of `audit_mib`.
FILES_PER_STREAM = 16  # Number of full files that fit in a stream's space.
OVERFLOW_FILES_MIN = 4  # Number of those files that are reserved for the overflow.
ALLOWANCE_DIVISOR = 512  # A project's daily allowance is this fraction of a stream's space.
CALLERS_MAX = 16_384  # Callers with an allowance on one day. Further callers have none.
NAMES_MAX = 4096
SEGMENT_CHARS_MAX = 256
PATH_WORDS = frozenset({"auth-tokens"})  # Redaction hides only the segment after this word.
OBJECT_APIS = frozenset({"s3", "swift"})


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


def canonical_path(path: str) -> str:
    """Return the one spelling of a request's path that the audit log uses.

    A client could otherwise hide the resource's ID: by percent-encoding it, by padding the path
    beyond the logged length, or with a segment that causes the rest of the path to be redacted.
    """
    segments = (
        quote(unquote(segment)[:SEGMENT_CHARS_MAX], safe=":@,=+")[:SEGMENT_CHARS_MAX]
        for segment in path.split("/")
        if segment
    )
    return "/" + "/".join(
        segment if redacted(f"{segment}/x") == f"{segment}/x" or segment in PATH_WORDS else HIDDEN
        for segment in segments
    )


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
        self._day = 0
        # The bytes that this process has written on `_day`, by stream and caller.
        self._used_bytes: dict[str, dict[str, int]] = {}
        self._unsynced: set[Path] = set()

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
        resource = operation.resource[:PATH_CHARS_MAX]
        # The name of an existing bucket is no secret, even if it resembles one.
        is_bucket = operation.api in OBJECT_APIS and result == SUCCESS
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
            "resource": resource if is_bucket else redacted(resource),
            "resource_id": redacted(operation.resource_id[:PATH_CHARS_MAX]),
            "result": result,
            **details,
        }
        line = json.dumps({k: v for k, v in event.items() if v}, separators=(",", ":"))
        name = stream_of(actor, operation, result)
        if name == "unauthenticated":
            caller = str(details.get("peer", ""))
        else:
            caller = actor.project_id or actor.user_id
        if name != "commands" and not self._use_allowance(name, caller, len(line), time_us):
            name += OVERFLOW
        try:
            self._append(self._directory, name, line, time_us)
        except OSError as error:
            log.error("cannot write this event to the audit log (%s): %s", error, line)

    def _name(self, entity_id: str, name: str) -> str:
        """Return `name`, or else the last name seen for the ID, because stacks have only IDs."""
        if name and entity_id:
            if len(self._names) >= NAMES_MAX:
                self._names.clear()
            self._names[entity_id] = name
        return name or self._names.get(entity_id, "")

    def _use_allowance(self, stream: str, caller: str, size: int, time_us: int) -> bool:
        """Count an event of `size` bytes, and return True if it fits in the caller's allowance."""
        day = time_us // 1_000_000 // DAY_S
        if day != self._day:
            self._day, self._used_bytes = day, {}
        used_bytes = self._used_bytes.setdefault(stream, {})
        if caller not in used_bytes and len(used_bytes) >= CALLERS_MAX:
            return False
        used_bytes[caller] = used_bytes.get(caller, 0) + size
        return used_bytes[caller] <= self._space_bytes(stream) // ALLOWANCE_DIVISOR

    def _space_bytes(self, stream: str) -> int:
        divisor = 1 if stream == "changes" else MINOR_STREAM_DIVISOR
        return self._settings.audit_mib * MIB // divisor

    def _append(self, directory: Path, name: str, line: str, time_us: int) -> None:
        """Append a line to one of `LOG_NAMES`, after rotating a full or earlier day's file."""
        path, stream = directory / f"{name}.log", name.removesuffix(OVERFLOW)
        try:
            fd = log_files.open_for_append(path)
        except FileNotFoundError:
            _create_directory(directory)
            fd = log_files.open_for_append(path)
        self._unsynced.add(path)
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
        with contextlib.suppress(OSError):  # The next rotation tries again.
            self._prune(directory, stream, time_us)

    def _prune(self, directory: Path, stream: str, now_us: int) -> None:
        """Limit a stream to its space. The overflow gets the space that regular events leave."""
        file_bytes = self._space_bytes(stream) // FILES_PER_STREAM
        regular = directory / f"{stream}.log"
        # Each active file counts as full.
        regular_files = FILES_PER_STREAM - OVERFLOW_FILES_MIN - 1
        self._prune_log(regular, regular_files * file_bytes, now_us)
        regular_bytes = sum(file.lstat().st_size for file in log_files.rotated_files(regular))
        overflow_bytes = (FILES_PER_STREAM - 2) * file_bytes - regular_bytes
        self._prune_log(directory / f"{stream}{OVERFLOW}.log", overflow_bytes, now_us)

    def _prune_log(self, path: Path, rotated_bytes: int, now_us: int) -> None:
        retention = Retention(self._settings.audit_days, total_bytes=rotated_bytes)
        if log_files.prune(path, retention, now_us):
            log.warning(
                "the audit stream %r is full, so its oldest events were deleted; raise "
                "log.audit_mib to keep more",
                path.stem,
            )

    def take_unsynced(self) -> set[Path]:
        """Return the logs that this process has written since the previous call, for `sync`."""
        paths, self._unsynced = self._unsynced, set()
        return paths

    def delete_expired(self, now_us: int) -> None:
        """Delete the rotated files whose events have expired."""
        if self._directory is None:
            return
        for name in LOG_NAMES:
            path = self._directory / f"{name}.log"
            with contextlib.suppress(OSError):
                log_files.prune(path, Retention(self._settings.audit_days), now_us)


def sync(paths: Iterable[Path]) -> None:
    """Make the events in these logs durable. This blocks, and only logs a failure.

    The newest rotated file is included, because any process may have rotated the log meanwhile.
    """
    for path in paths:
        try:
            for file in (path, *log_files.rotated_files(path)[-1:]):
                with contextlib.suppress(FileNotFoundError):
                    _sync_file(file)
            sync_directory(path.parent)
        except OSError as error:
            log.error("cannot sync the audit log %s: %s", path, error)


def _sync_file(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        os.fdatasync(fd)
    finally:
        os.close(fd)


def _write_line(fd: int, line: str) -> None:
    data = line.encode() + b"\n"
    if os.write(fd, data) < len(data):
        raise OSError("the disk is full")


def _create_directory(directory: Path) -> None:
    directory.mkdir(mode=0o700, exist_ok=True)
    if not os.geteuid():
        owner = directory.parent.stat()
        os.chown(directory, owner.st_uid, owner.st_gid, follow_symlinks=False)
    sync_directory(directory.parent)


AUDIT = AuditLog()  # The audit log of this process. `core.runtime.daemon_log` opens it.
