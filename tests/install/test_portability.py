"""Substitutes for missing libraries and system calls, and isolation from the user's packages."""

from __future__ import annotations

import itertools
import random
import sys

import pytest

from core import syscalls
from ringstack import __main__ as entry
from store.blob.erasure import ZfecCodec
from tests.support.packages import SOURCE
from tests.support.temporary_cloud import temporary_cloud


@pytest.mark.parametrize(("data", "parity"), [(1, 2), (2, 1), (4, 2), (10, 4), (30, 2)])
def test_fragments_are_the_same_without_zfec(data, parity, monkeypatch) -> None:
    pytest.importorskip("zfec")
    stripe = random.Random(data).randbytes(1001)
    fragments = ZfecCodec(data, parity).encode(stripe)
    monkeypatch.setitem(sys.modules, "zfec", None)
    codec = ZfecCodec(data, parity)
    assert codec.encode(stripe) == fragments
    for survivors in itertools.combinations(enumerate(fragments), data):
        assert codec.decode(dict(survivors), len(stripe)) == stripe


def test_fragments_of_zfec_are_readable_without_it(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "zfec", None)
    fragments = dict(enumerate(map(bytes.fromhex, ["4d85a0", "956bd8", "0256c3"]), start=3))
    assert ZfecCodec(3, 3).decode(fragments, 9) == b"Ringstack"


def test_cached_read_works_without_the_flags_of_preadv(monkeypatch) -> None:
    monkeypatch.setattr(syscalls, "_HAS_PREADV2", False)
    target = bytearray(12)
    with (SOURCE / "Makefile").open("rb") as file:
        text = file.read()
        assert syscalls.read_nowait(file.fileno(), memoryview(target)[2:], 5) == 10
    assert target == bytes(2) + text[5:15]
    with pytest.raises(OSError, match="Bad file descriptor"):
        syscalls.read_nowait(-1, target, 0)


def test_other_systems_get_one_sentence(monkeypatch) -> None:
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    with pytest.raises(SystemExit, match="container image"):
        entry.main()


@pytest.mark.slow
def test_packages_of_the_user_do_not_hide_ours(tmp_path, monkeypatch) -> None:
    names = {path.parent.name for path in SOURCE.glob("*/__init__.py")} - {"ringstack"}
    assert names == set(entry.PACKAGES)
    for name in (*names, "cli"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('imported')")
    monkeypatch.chdir(tmp_path)
    with temporary_cloud(PYTHONPATH=f".:{tmp_path}") as cloud:
        assert cloud.s3.list_buckets()["Buckets"] == []
