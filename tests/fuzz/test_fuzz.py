"""Replay of the fuzzers' seeds and saved crashes, and the fuzzers (docs/internals/fuzzing.md)."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz.harness import CRASHES, TARGETS, execute, load

SECONDS = int(os.environ.get("RINGSTACK_FUZZ_SECONDS", "100"))


@pytest.mark.parametrize("name", TARGETS)
def test_parser_accepts_every_seed(name: str) -> None:
    target = load(name)
    assert [seed for seed in target.seeds() if not execute(target, seed)] == []


@pytest.mark.parametrize(
    "path", sorted(CRASHES.glob("*/*")), ids=lambda path: str(path.relative_to(CRASHES))
)
def test_saved_crash_passes_the_checks(path: Path) -> None:
    execute(load(path.parent.name), path.read_bytes())


@pytest.mark.parametrize("path", [b"/tmp/x", b"../../x", b"data/../../x"])
def test_signed_archive_with_an_escaping_path_is_rejected(path: bytes) -> None:
    target = load("backup_archive")
    assert not execute(target, target.seeds()[0].replace(b"data/a", path))


def test_log_object_with_any_byte_changed_or_cut_passes_the_checks() -> None:
    target = load("volume_log")
    for seed in target.seeds():
        for offset in range(1, len(seed)):
            for byte in (b"\0", b"\xff"):
                execute(target, seed[:offset] + byte + seed[offset + 1 :])
            execute(target, seed[:offset])


@pytest.mark.long
@pytest.mark.parametrize("name", TARGETS)
def test_fuzzer_finds_no_crash(name: str, tmp_path: Path) -> None:
    result = subprocess.run(
        [sys.executable, "-m", "tests.fuzz.fuzzer", name, tmp_path, f"-max_total_time={SECONDS}"],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        timeout=SECONDS + 1800,
        check=False,
    )
    assert result.returncode == 0, result.stdout[-8000:]
    edges = [int(count) for count in re.findall(r"(?:INITED|DONE) +cov: (\d+)", result.stdout)]
    assert edges[0] < edges[1], "the fuzzer reached no code beyond its seeds"
