"""Reading of logs and the audit log: parsing, rotated files, following and merging by time.

Every line becomes a record, which is a dict with at least `time` and `type`. The types are
`message`, `access`, `trace`, `reasons`, `audit`, and `output` for a line that is not JSON. Memory
use does not depend on the size of the logs.
"""

from __future__ import annotations

import contextlib
import heapq
import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from core.limits import MIB
from core.observability.log import format_time
from core.observability.log_files import rotated_files

Record = dict[str, Any]

LINE_BYTES_MAX = MIB  # A longer line is split.
UNTIMED_MAX = 1000  # Lines without a time that wait for the next line's time.
# Access lines are written in batches, so a file is only nearly in time order.
REORDER_COUNT_MAX = 4000
TAIL_START_BYTES = 128 * 1024
MTIME_LAG_US = 2_000_000  # Modification times are coarse, and can precede a line's own time.
TIME_CHARS = len(format_time(0))
REQUIRED_FIELDS = {
    "message": {"level", "message"},
    "access": {"request_id", "method", "path", "status", "took_us", "peer"},
    "trace": {"request_id", "calls"},
    "reasons": {"request_id", "reasons"},
    "audit": {"action", "result"},
}
PARSE_ERRORS = (msgspec.MsgspecError, ArithmeticError, LookupError, TypeError, ValueError)
OLD_ACCESS_FIELDS = ("request_id", "method", "path", "status", "took_us", "peer")

_decode = msgspec.json.Decoder().decode
time_of = itemgetter("time")


def parse_line(line: bytes) -> Record:
    """Return the record for a line of this or an earlier release.

    `time` is empty if the line has none.
    """
    with contextlib.suppress(*PARSE_ERRORS):
        value = _decode(line)
        record = _from_array(value) if isinstance(value, list) else _from_object(value)
        if record.keys() >= REQUIRED_FIELDS[record["type"]]:
            return record
    return {"time": "", "type": "output", "message": line.decode(errors="replace").rstrip("\n")}


def _from_array(value: list[Any]) -> Record:
    """Convert an access line of an earlier release, which starts with the request's start time."""
    fields = dict(zip(OLD_ACCESS_FIELDS, value[1:], strict=True))
    return {"time": format_time(int(value[0]) + fields["took_us"]), "type": "access", **fields}


def _from_object(value: Record) -> Record:
    if "time" in value:
        if len(value["time"]) != TIME_CHARS:  # Earlier releases wrote whole seconds of local time.
            time_s = datetime.fromisoformat(value["time"]).timestamp()
            value["time"] = format_time(int(time_s * 1e6))
        value.setdefault("type", "message")
        return value
    if "trace" in value:
        return {"time": "", "type": "trace", "request_id": value["trace"], "calls": value["calls"]}
    return {"time": "", "type": "reasons", "request_id": value["why"], "reasons": value["said"]}


def _modified(file: BinaryIO, offset_us: int = 0) -> str:
    return format_time(os.fstat(file.fileno()).st_mtime_ns // 1000 + offset_us)


def _read_records(file: BinaryIO, end: int, *, whole_lines: bool = False) -> Iterator[Record]:
    """Yield the records from the file's position to the offset `end`.

    A line without a time, such as the traceback of a crash, gets the time of the next line, or the
    file's modification time. With `whole_lines`, an unfinished last line is left unread.
    """
    untimed: list[Record] = []
    last_time, position = "", file.tell()
    while position < end and (line := file.readline(LINE_BYTES_MAX)):
        if whole_lines and not line.endswith(b"\n") and len(line) < LINE_BYTES_MAX:
            file.seek(position)
            break
        position += len(line)
        record = parse_line(line)
        if not record["time"]:
            untimed.append(record)
            if len(untimed) >= UNTIMED_MAX:
                yield from _with_time(untimed, last_time or _modified(file))
            continue
        last_time = record["time"]
        if untimed:
            yield from _with_time(untimed, last_time)
        yield record
    yield from _with_time(untimed, max(last_time, _modified(file)))


def _with_time(untimed: list[Record], time: str) -> list[Record]:
    """Empty the list, and return its records with this time."""
    records = [record | {"time": time} for record in untimed]
    untimed.clear()
    return records


def _in_time_order(records: Iterable[Record]) -> Iterator[Record]:
    heap: list[tuple[str, int, Record]] = []
    for number, record in enumerate(records):
        heapq.heappush(heap, (record["time"], number, record))
        if len(heap) > REORDER_COUNT_MAX:
            yield heapq.heappop(heap)[2]
    while heap:
        yield heapq.heappop(heap)[2]


def merge(sources: Iterable[Iterable[Record]]) -> Iterator[Record]:
    """Merge the records of several logs by time."""
    return heapq.merge(*map(_in_time_order, sources), key=time_of)


class LogReader:
    """A reader of one log and its rotated files, which continues across rotations.

    `history` returns the lines that existed when the reader was created, and `new_records` returns
    the later ones. With `follows`, an unfinished last line counts as a later one. Each record's
    `source` is `name`. The caller must close the reader.
    """

    def __init__(self, path: Path, name: str, *, follows: bool = False) -> None:
        self._path, self._name = path, name
        self._open_files: dict[int, BinaryIO] = {}  # The files that may still grow, by inode.
        self._older: list[Path] = []
        self._end = 0
        self._active = self._open(path)
        if self._active is not None:
            size = os.fstat(self._active.fileno()).st_size
            self._end = _end_of_last_line(self._active, size) if follows else size
        for rotated in rotated_files(path):
            with contextlib.suppress(FileNotFoundError):
                if rotated.stat().st_ino in self._open_files:  # It has been rotated just now.
                    break
                self._older.append(rotated)
        self._known_paths = set(self._older)

    def close(self) -> None:
        """Close the files."""
        for file in self._open_files.values():
            file.close()

    def _open(self, path: Path) -> BinaryIO | None:
        """Return the open file that is now at `path`, or None if there is none."""
        try:
            file = path.open("rb")
        except FileNotFoundError:
            return None
        known = self._open_files.setdefault(os.fstat(file.fileno()).st_ino, file)
        if known is not file:
            file.close()
        return known

    def _sizes(self) -> list[int]:
        sizes = []
        for path in self._older:
            try:
                sizes.append(path.stat().st_size)
            except FileNotFoundError:
                sizes.append(0)
        return [*sizes, self._end]

    def history(self, since: str = "", tail_bytes: int | None = None) -> Iterator[Record]:
        """Yield the records from the time `since`, reading only the last `tail_bytes` if given."""
        sizes = self._sizes()
        skip = 0 if tail_bytes is None else sum(sizes) - tail_bytes
        for path, size in zip((*self._older, None), sizes, strict=True):
            start, skip = max(0, skip), skip - size
            if start >= size:
                continue
            with contextlib.ExitStack() as stack, contextlib.suppress(FileNotFoundError):
                file = self._active if path is None else stack.enter_context(path.open("rb"))
                assert file is not None
                if _modified(file, MTIME_LAG_US) < since:
                    continue
                file.seek(max(0, start - 1))
                if start:
                    file.readline(LINE_BYTES_MAX)
                for record in _read_records(file, size):
                    if record["time"] >= since:
                        record["source"] = self._name
                        yield record

    def last(self, count: int, since: str, matches: Callable[[Record], bool]) -> list[Record]:
        """Return the last `count` matching records of the history, reading as little as it can."""
        tail_bytes = TAIL_START_BYTES
        while True:
            records = _in_time_order(filter(matches, self.history(since, tail_bytes)))
            newest = list(deque(records, maxlen=count))
            if len(newest) == count or tail_bytes >= sum(self._sizes()):
                return newest
            tail_bytes *= 16

    def new_records(self) -> Iterator[Record]:
        """Yield the records that were written since the previous call."""
        if self._active is not None:  # `history` has moved the position.
            self._active.seek(self._end)
            self._active = None
        rotated = rotated_files(self._path)
        for path in rotated:
            if path not in self._known_paths:
                self._open(path)
        self._known_paths = set(rotated)
        active = self._open(self._path)
        for inode, file in list(self._open_files.items()):
            size, position = os.fstat(file.fileno()).st_size, file.tell()
            if size < position:  # The file was truncated.
                position = file.seek(0)
            for record in _read_records(file, size, whole_lines=True):
                record["source"] = self._name
                yield record
            # A rotated file stays open until a call finds no new line in it.
            if file is not active and file.tell() == position:
                self._open_files.pop(inode).close()


def _end_of_last_line(file: BinaryIO, size: int) -> int:
    """Return the offset after the last complete line, because a writer may be in mid-line."""
    start = file.seek(max(0, size - 64 * 1024))
    return start + file.read(size - start).rfind(b"\n") + 1
