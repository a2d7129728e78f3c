"""A search of the audit log from the newest event backwards, in steps of bounded work."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Generator, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, NamedTuple

from core.errors import Refused
from core.observability.log_files import rotated_files
from core.observability.log_reader import Record, parse_line

LINES_MAX = 20_000  # Lines that one step examines.
BLOCK_BYTES = 64 * 1024  # Far more than the longest event.
NEWEST = "9"  # Sorts after every time.
POSITION = re.compile(r"([0-9]{1,20})-([0-9]{1,18})")


class Position(NamedTuple):
    """The end of the unread part of a log. A file keeps its inode when it is rotated."""

    inode: int
    offset: int


FINISHED = Position(0, 0)


class Line(NamedTuple):
    """A line of a log, and the position at which it ends."""

    record: Record
    end: Position


class Search(NamedTuple):
    """The criteria of a search.

    Attributes:
        logs: The names of the logs to read, from `core.observability.audit.LOG_NAMES`.
        matches: Returns True for an event to include.
        since: The earliest time to include, in the format of `format_time`.
        until: The first time to exclude.
    """

    logs: Sequence[str]
    matches: Callable[[Record], bool]
    since: str = ""
    until: str = NEWEST


class Page(NamedTuple):
    """The result of one step.

    Attributes:
        events: The matching events, newest first.
        marker: The start of the next step, or None if the search is complete.
        searched_to: The time of the last event that was examined, or "" if there was none.
        event_markers: For each event, the marker of a step that starts with that event.
    """

    events: list[Record]
    marker: str | None
    searched_to: str
    event_markers: list[str]


def search_page(directory: Path, search: Search, limit: int, marker: str = "") -> Page:
    """Return up to `limit` events, after examining at most `LINES_MAX` lines. This blocks.

    A page can therefore be short or empty although it has a marker.

    Raises:
        Refused: The marker does not come from a search of the same logs.
    """
    starts = _parse_marker(marker, len(search.logs)) if marker else [None] * len(search.logs)
    events: list[Record] = []
    event_markers: list[str] = []
    searched_to = ""
    with contextlib.ExitStack() as stack:
        readers = [
            stack.enter_context(contextlib.closing(_lines(directory / f"{name}.log", at, search)))
            for name, at in zip(search.logs, starts, strict=True)
        ]
        heads = {index: line for index, lines in enumerate(readers) if (line := next(lines, None))}
        for _ in range(LINES_MAX):
            if not heads:
                break
            index = max(heads, key=lambda index: heads[index].record["time"] or NEWEST)
            record = heads[index].record
            if record["type"] == "audit" and record["time"] < search.until:
                if search.matches(record):
                    if len(events) == limit:
                        break
                    events.append(record)
                    event_markers.append(_format_marker(heads, len(readers)))
                searched_to = record["time"]
            if line := next(readers[index], None):
                heads[index] = line
            else:
                del heads[index]
    next_marker = _format_marker(heads, len(readers)) if heads else None
    return Page(events, next_marker, searched_to, event_markers)


def _format_marker(heads: dict[int, Line], count: int) -> str:
    ends = (heads[index].end if index in heads else FINISHED for index in range(count))
    return ".".join(f"{inode}-{offset}" for inode, offset in ends)


def _parse_marker(marker: str, count: int) -> Sequence[Position | None]:
    matches = [POSITION.fullmatch(part) for part in marker.split(".", count)]
    if len(matches) != count or not all(matches):
        raise Refused("BadMarker", "The marker is invalid. Start again from the newest events.")
    return [Position(int(match[1]), int(match[2])) for match in matches if match]


def _lines(path: Path, start: Position | None, search: Search) -> Generator[Line, None, None]:
    """Yield a log's lines backwards from `start`, or from `search.until`, to `search.since`."""
    if start == FINISHED:
        return
    must_seek = start is None and search.until != NEWEST
    for file in _files_newest_first(path):
        status = os.fstat(file.fileno())
        end = status.st_size
        if start is not None:
            if status.st_ino != start.inode:
                continue
            end, start = min(end, start.offset), None
        if must_seek:
            end = _offset_after(file, end, search.until)
            must_seek = not end
        for text, offset in _read_backwards(file, end):
            record = parse_line(text)
            if record["time"] and record["time"] < search.since:
                return
            yield Line(record, Position(status.st_ino, offset))


def _files_newest_first(path: Path) -> Iterator[BinaryIO]:
    """Yield the open files of a log, each once, even if the log is rotated meanwhile."""
    active_inode = 0
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        active_inode = os.fstat(file.fileno()).st_ino
        rotated = rotated_files(path)
        yield file
    for rotated_path in reversed(rotated if active_inode else rotated_files(path)):
        with contextlib.suppress(FileNotFoundError), rotated_path.open("rb") as file:
            if os.fstat(file.fileno()).st_ino != active_inode:
                yield file


def _offset_after(file: BinaryIO, size: int, time: str) -> int:
    """Return the end of a line shortly after the events before `time`, or 0 if there are none."""
    if parse_line(file.readline(BLOCK_BYTES))["time"] >= time:
        return 0
    low, high = 0, size
    while high - low > 3 * BLOCK_BYTES:
        middle = file.seek((low + high) // 2)
        line_start = middle + len(file.readline(BLOCK_BYTES))
        if parse_line(file.readline(BLOCK_BYTES))["time"] >= time:
            high = line_start
        else:
            low = middle
    return high


def _read_backwards(file: BinaryIO, end: int) -> Iterator[tuple[bytes, int]]:
    """Yield each line before the offset `end` with its own end offset, the last line first."""
    while end:
        start = file.seek(max(0, end - BLOCK_BYTES))
        lines = file.read(end - start).splitlines(keepends=True)
        if not lines:  # The file was truncated.
            return
        # The first line may have begun in an earlier block.
        for text in reversed(lines[1:] if start and len(lines) > 1 else lines):
            yield text, end
            end -= len(text)
