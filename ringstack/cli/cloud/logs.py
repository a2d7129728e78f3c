"""The `ringstack logs` command, which prints the daemon logs or the audit log, merged by time."""

from __future__ import annotations

import contextlib
import json
import re
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

import click

from core.installation import Installation
from core.observability.audit import LOG_NAMES, RESULTS
from core.observability.log import format_time
from core.observability.log_reader import LogReader, Record, merge
from core.timestamps import parse_time
from ringstack.cli.cloud.log_format import LEVELS, describe, escape, format_record, level_of
from ringstack.cli.options import data_option, json_option

POLL_S = 0.3
LINES_DEFAULT = 100
FAILURE_LINES = 3
DURATION = re.compile(r"(?:[0-9]{1,6}[smhdw])+")
UNIT_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


class Filter(NamedTuple):
    """The conditions on printed records. An empty condition matches every record."""

    level: str | None = None
    request_id: str | None = None
    user: str | None = None
    project: str | None = None
    action: str | None = None
    resource: str | None = None
    result: str | None = None

    def matches(self, record: Record) -> bool:
        """Return True if the record meets every condition."""
        get = record.get
        if self.level and LEVELS.index(level_of(record)) < LEVELS.index(self.level):
            return False
        if self.request_id and not (
            self.request_id in (get("request_id"), get("parent_request_id"))
            or self.request_id in str(get("message"))
        ):
            return False
        if self.resource and not any(
            self.resource in get(field, "") for field in ("resource", "resource_id", "path")
        ):
            return False
        return (
            self.user in {None, get("user"), get("user_id")}
            and self.project in {None, get("project"), get("project_id")}
            and self.result in {None, get("result")}
            and (
                not self.action
                or self.action.lower() == (get("action") or get("method", "")).lower()
            )
        )


def parse_since(_context: click.Context, _option: click.Parameter, text: str | None) -> str:
    """Convert a duration or an ISO 8601 time to the time format of the logs."""
    if text is None:
        return ""
    if DURATION.fullmatch(text):
        seconds = sum(int(count) * UNIT_S[unit] for count, unit in re.findall(r"(\d+)(\D)", text))
        time_us: int | None = time.time_ns() // 1000 - seconds * 1_000_000
    else:
        time_us = parse_time(text)
    if time_us is None:
        raise click.BadParameter(
            f"{text!r} is neither a duration, such as 90s, 1h30m or 7d, nor a time, such as "
            "2026-12-24 or 2026-12-24T18:00"
        )
    return format_time(max(0, time_us))


@click.command()
@data_option
@click.argument("daemons", metavar="[DAEMON]...", nargs=-1)
@click.option("--audit", is_flag=True, help="Show the audit log: changes, logins and refusals.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(min=0),
    help=f"Number of lines. [default: {LINES_DEFAULT}, or all with --since or --request-id]",
)
@click.option("-f", "--follow", is_flag=True, help="Print new lines as they are written.")
@click.option(
    "--since",
    metavar="WHEN",
    callback=parse_since,
    help="A duration such as 15m or 2d, or an ISO 8601 time, in UTC unless it has an offset.",
)
@click.option("--level", type=click.Choice(LEVELS[:4]), help="Lowest level to show.")
@click.option("--request-id", metavar="ID", help="Only this request and the calls made for it.")
@click.option("--user", metavar="NAME|ID", help="Only requests of this user.")
@click.option("--project", metavar="NAME|ID", help="Only requests of callers in this project.")
@click.option("--action", metavar="NAME", help="Only this action or HTTP method.")
@click.option("--resource", metavar="TEXT", help="Only paths and resources that contain the text.")
@click.option("--result", type=click.Choice(RESULTS), help="Only audit events with this result.")
@json_option
def logs(
    data: Path,
    daemons: tuple[str, ...],
    *,
    audit: bool,
    lines: int | None,
    follow: bool,
    since: str,
    as_json: bool,
    **conditions: str | None,
) -> None:
    """Show the logs of this node's daemons, merged by time.

    DAEMON is a name from `ringstack status`; `proxy` selects all proxies. With --audit, the names
    select streams instead: changes, commands, logins, refused or unauthenticated.
    """
    installation, record_filter = Installation(data), Filter(**conditions)
    if record_filter.result and not audit:
        raise click.UsageError("--result applies only to the audit log: add --audit")
    if not installation.logs.is_dir():
        installation.config()  # Raises the error for a directory without a cloud.
    find_paths = audit_paths if audit else log_paths
    available = find_paths(installation)
    for pattern in daemons:
        if not select(available, [pattern]):
            kind = "audit stream" if audit else "daemon"
            names = ", ".join(available) or "none"
            raise click.ClickException(f"there is no {kind} {pattern!r}; logs exist for: {names}")
    if lines is None and not since and not record_filter.request_id:
        lines = LINES_DEFAULT
    width = max(map(len, select(available, daemons)), default=0)

    def show(records: Iterable[Record]) -> None:
        for record in records:
            line = json.dumps(record) if as_json else format_record(record, width)
            sys.stdout.write(line + "\n")
        sys.stdout.flush()

    with LogSet(lambda: select(find_paths(installation), daemons), follows=follow) as log_set:
        show(log_set.history(since, lines, record_filter.matches))
        while follow:
            time.sleep(POLL_S)
            records = filter(record_filter.matches, log_set.new_records())
            show(record for record in records if record["time"] >= since)


def log_paths(installation: Installation) -> dict[str, Path]:
    """Return the log file of each daemon, including agents that root runs separately."""
    paths = {path.stem: path for path in installation.logs.glob("*.log")}
    if (agents := installation.separate_agents()) is not None:
        for path in agents.logs.glob("*.log"):
            paths["agent-supervisor" if path.stem == "supervisor" else path.stem] = path
    return dict(sorted(paths.items()))


def audit_paths(installation: Installation) -> dict[str, Path]:
    """Return the files of each audit stream and its overflow, which may not exist yet."""
    return {name: installation.audit / f"{name}.log" for name in LOG_NAMES}


def select(paths: dict[str, Path], patterns: Sequence[str]) -> dict[str, Path]:
    """Return the logs whose name, with or without its number, matches a shell pattern.

    Without patterns, return all logs.
    """
    return {
        name: path
        for name, path in paths.items()
        if not patterns
        or any(fnmatchcase(name, pattern) or name.startswith(f"{pattern}-") for pattern in patterns)
    }


class LogSet(contextlib.AbstractContextManager["LogSet"]):
    """Readers of the logs that `find_paths` returns, including logs that appear later."""

    def __init__(self, find_paths: Callable[[], dict[str, Path]], *, follows: bool) -> None:
        self._find_paths = find_paths
        self._readers = {
            name: LogReader(path, name, follows=follows) for name, path in find_paths().items()
        }

    def __exit__(self, *_: object) -> None:
        for reader in self._readers.values():
            reader.close()

    def history(
        self, since: str, count: int | None, matches: Callable[[Record], bool]
    ) -> Iterable[Record]:
        """Return the matching records from the time `since`, or only the last `count` of them."""
        readers = self._readers.values()
        if count is None:
            return merge(filter(matches, reader.history(since)) for reader in readers)
        newest: deque[Record] = deque()
        for reader in readers:
            newest = deque(merge([newest, reader.last(count, since, matches)]), maxlen=count)
        return newest

    def new_records(self) -> Iterator[Record]:
        """Return the records that were written since the previous call."""
        sources = [reader.new_records() for reader in self._readers.values()]
        for name, path in self._find_paths().items():
            if name not in self._readers:
                self._readers[name] = LogReader(path, name, follows=True)
                sources.append(self._readers[name].history())
        return merge(sources)


def failure_lines(path: Path) -> list[str]:
    """Return the last lines of a log without their times, to explain why a daemon has failed."""
    with contextlib.closing(LogReader(path, path.stem)) as reader:
        records = reader.last(FAILURE_LINES, "", lambda _: True)
    text = "\n".join(f"{describe(record)}\n{record.get('error', '')}".strip() for record in records)
    return [escape(line) for line in text.strip().splitlines()[-FAILURE_LINES:]]
