"""Tests of `ringstack logs`, log rotation and the audit events of commands."""

from __future__ import annotations

import json
import os
import tracemalloc
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from core.auth import keyring
from core.installation import Config, Installation
from core.observability import log_files
from core.observability.log import format_time
from core.real import RealEnv
from core.settings.log import LogSettings
from ringstack.cli.audit import AUDITED, ONLY_WITH_FLAG
from ringstack.cli.cloud.logs import LogSet, log_paths
from ringstack.cli.main import main

START_US = 1_700_000_000_000_000  # 2023-11-14T22:13:20Z
ADMINISTRATIVE_GROUPS = ("backup", "config", "encryption-key", "nat", "node", "ring", "token-key")
READ_ONLY_COMMANDS = {"check", "follow", "list", "locate", "plan", "show", "status", "verify"} | {
    "template"
}


def message(second: float, text: str, level: str = "info", **fields: str) -> str:
    time = format_time(START_US + int(second * 1e6))
    return json.dumps({"time": time, "level": level, "logger": "x", "message": text, **fields})


def write(data: Path, name: str, *lines: str) -> None:
    (data / "logs").mkdir(exist_ok=True)
    with (data / "logs" / name).open("a", errors="surrogateescape") as file:
        file.writelines(f"{line}\n" for line in lines)


def invoke(data: Path, *arguments: str, exit_code: int = 0) -> str:
    result = CliRunner().invoke(main, [*arguments, "--data", str(data)])
    assert result.exit_code == exit_code, (result.output, result.exception)
    return result.output


def messages(data: Path, *arguments: str) -> list[str]:
    lines = invoke(data, "logs", "--json", *arguments).splitlines()
    return [record.get("message") or record["type"] for record in map(json.loads, lines)]


def test_lines_are_merged_by_time_across_daemons_and_rotated_files(tmp_path: Path) -> None:
    write(tmp_path, "apid.log.1", message(0, "a"))
    write(tmp_path, "apid.log.20231114T221322.000000Z", message(2, "c"))
    write(tmp_path, "apid.log", message(5, "f"), message(4.9, "e", "error"))
    write(tmp_path, "proxy-0.log", message(1, "b", "warning", request_id="tx1"))
    write(tmp_path, "proxy-1.log", message(3, "d"))
    assert messages(tmp_path) == list("abcdef")
    assert messages(tmp_path, "-n", "3") == list("def")
    assert messages(tmp_path, "-n", "0") == []
    assert messages(tmp_path, "proxy") == list("bd")
    assert messages(tmp_path, "proxy-1", "apid", "--since", "2023-11-14T22:13:22") == list("cdef")
    assert messages(tmp_path, "--since", "2023-11-14T23:13:24+01:00") == list("ef")
    assert messages(tmp_path, "--since", "1h30m") == []
    assert messages(tmp_path, "--level", "warning") == list("be")
    assert invoke(tmp_path, "logs", "--request-id", "tx1") == (
        "2023-11-14T22:13:21.000000Z proxy-0 warning b [tx1]\n"
    )
    assert "no daemon" in invoke(tmp_path, "logs", "nobody", exit_code=1)
    assert "neither a duration" in invoke(tmp_path, "logs", "--since", "noon", exit_code=2)
    assert "--audit" in invoke(tmp_path, "logs", "--result", "denied", exit_code=2)


def test_plain_output_and_lines_of_earlier_releases_are_shown(tmp_path: Path) -> None:
    write(
        tmp_path,
        "apid.log",
        '{"time":"2020-01-01T00:00:00","level":"info","logger":"x","message":"old"}',
        f'["{START_US}","req-1","GET","/a",200,1500,"10.0.0.1"]',
        '{"why":"req-1","said":["allowed"]}',
        "Traceback \udcff",
        *("48", "[]", '{"time":5}', '"time"', '{"time":"x"}'),
        message(9, "restarted"),
    )
    lines = invoke(tmp_path, "logs").splitlines()
    assert lines[0].endswith("apid info    old")
    assert [line.removeprefix("2023-11-14T22:13:") for line in lines[1:5]] == [
        "20.001500Z apid access  GET /a 200 1.5 ms from=10.0.0.1 [req-1]",
        "29.000000Z apid reasons allowed [req-1]",
        "29.000000Z apid output  Traceback \ufffd",
        "29.000000Z apid output  48",
    ]
    assert len(lines) == 10


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_control_characters_are_escaped(tmp_path: Path, options: tuple[str, ...]) -> None:
    hostile = "a\x1b[2J\r\n\x7f\x9b\u202eb"
    write(tmp_path, "apid.log", message(0, hostile, error=hostile), "\x1b]0;title\x07")
    lines = invoke(tmp_path, "logs", *options).removesuffix("\n").split("\n")
    assert all(line.isprintable() for line in lines)
    assert len([line for line in lines if not line.startswith("    | ")]) == 2


def test_memory_does_not_grow_with_the_logs(tmp_path: Path) -> None:
    write(tmp_path, "apid.log", *(message(n, f"{n:01000}") for n in range(20_000)))
    with LogSet(lambda: log_paths(Installation(tmp_path)), follows=False) as logs:
        assert len([*logs.history("", 500, lambda _: True)]) == 500
        tracemalloc.start()
        count = sum(1 for _ in logs.history("", None, lambda _: True))
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert count == 20_000
    assert peak_bytes < 10 << 20


def test_following_loses_no_line_across_rotations_and_new_daemons(tmp_path: Path) -> None:
    """A second descriptor stands for a thread that writes between the rename and the reopening."""
    write(tmp_path, "apid.log", message(0, "history"))
    path, settings = tmp_path / "logs" / "apid.log", LogSettings(file_mib=1, keep_files=3)
    fd, written, seen = log_files.open_for_append(path), [], []

    def append(to_fd: int, padding: int = 0) -> None:
        written.append(str(len(written)))
        os.write(to_fd, f"{message(len(written), written[-1], pad='x' * padding)}\n".encode())

    with LogSet(lambda: log_paths(Installation(tmp_path)), follows=True) as logs:
        assert len([*logs.history("", None, lambda _: True)]) == 1
        for rotations in (0, 1, 3, 0, 1):
            for _ in range(rotations):
                append(fd, 600_000)
                append(fd, 600_000)
                late_fd = os.dup(fd)
                log_files.rotate_output(path, settings, START_US + len(written), (fd,))
                append(late_fd)
                os.close(late_fd)
            append(fd)
            seen += [record["message"] for record in logs.new_records()]
        assert seen == written
        write(tmp_path, "noded.log", message(99, "new daemon"))
        os.write(fd, b"half a")
        assert [record["message"] for record in logs.new_records()] == ["new daemon"]
        os.write(fd, b" line\n")
        assert [record["message"] for record in logs.new_records()] == ["half a line"]
    os.close(fd)
    rotated = log_files.rotated_files(path)
    assert len(rotated) == 3
    os.utime(rotated[0], (0, 0))
    log_files.prune_daemon_log(path, settings, START_US)
    assert log_files.rotated_files(path) == rotated[1:]


@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_a_link_is_not_opened_as_a_log(tmp_path: Path, link) -> None:
    """Otherwise the owner of the directory could make root append to any file."""
    (tmp_path / "target").touch()
    link(tmp_path / "target", tmp_path / "compute.log")
    with pytest.raises(OSError, match=r"compute\.log"):
        log_files.open_for_append(tmp_path / "compute.log")


def test_an_administrative_command_leaves_one_audit_event(tmp_path: Path, monkeypatch) -> None:
    installation = Installation(tmp_path)
    installation.write_config(Config("test", "127.0.0.1", 1, 2, "region", (), 1, "node1"))
    keyring.create(installation.keys, RealEnv())
    monkeypatch.setenv("SUDO_USER", "olga")
    monkeypatch.setenv("SSH_CONNECTION", "10.0.0.9 5000 10.0.0.1 22")
    invoke(tmp_path, "token-key", "list")
    invoke(tmp_path, "token-key", "rotate")
    [line] = invoke(tmp_path, "logs", "--audit", "--user", "olga").splitlines()
    assert line.endswith("Z success cli token-key rotate user=olga auth=local from=10.0.0.9")
    assert invoke(tmp_path, "logs", "--audit", "--result", "denied") == ""
    assert invoke(tmp_path, "logs", "--audit", "changes") == ""


def test_every_administrative_command_is_audited_or_read_only() -> None:
    context = click.Context(main)
    commands = {}
    for name in {*ADMINISTRATIVE_GROUPS, *(path.split()[0] for path in AUDITED)}:
        command = main.get_command(context, name)
        children = getattr(command, "commands", {"": command})
        commands |= {f"{name} {child}".strip(): value for child, value in children.items()}
    unaudited = [
        path
        for path in commands.keys() - AUDITED.keys()
        if path.split()[0] in ADMINISTRATIVE_GROUPS and path.split()[-1] not in READ_ONLY_COMMANDS
    ]
    assert unaudited == []
    for path, names in AUDITED.items():
        parameters = {parameter.name for parameter in commands[path].params}
        assert parameters >= {"data", *ONLY_WITH_FLAG.get(path, ()), *names}, path
