"""Errors of the real files of a device: its index, its identity and its markers."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import lmdb
import pytest

from core.checksummed_json import with_sum
from core.errors import Corrupt
from core.installation import Installation
from core.real import RealEnv
from objectd import identity, main
from objectd.device import Device
from objectd.index import lmdb as lmdb_index
from objectd.index.lmdb import LmdbIndex
from objectd.index.memory import MemoryIndex
from objectd.readonly import ReadOnlyDisk
from objectd.rollback_marker import RollbackMarker
from ring.store import RingStore, local_devices
from ringstack.machine.init_data_dir import install
from tests.support.failing import failing
from tests.unit.objectd.node import IDENTITY

EIO = OSError(errno.EIO, "injected")


@pytest.mark.parametrize(
    ("method", "operation", "error", "expected"),
    [
        ("get", lambda index: index.get(b"k"), lmdb.PageNotFoundError, Corrupt),
        ("cursor", lambda index: list(index.scan(b"a", b"z")), lmdb.CorruptedError, Corrupt),
        ("put", lambda index: index.put(b"k", b"v"), lmdb.CorruptedError, Corrupt),
        ("delete", lambda index: index.delete(b"k"), lmdb.DiskError, OSError),
        ("commit", LmdbIndex.commit, lmdb.DiskError, OSError),
    ],
)
def test_lmdb_error_becomes_damage_or_a_disk_error(
    method: str,
    operation: Callable[[LmdbIndex], object],
    error: type[Exception],
    expected: type[Exception],
    tmp_path: Path,
) -> None:
    index = LmdbIndex(tmp_path / "index")
    index._txn.abort()
    index._txn = mock.Mock()
    with failing(index._txn, method, error("injected")), pytest.raises(expected, match="injected"):
        operation(index)
    index.close(clean=False)


def test_index_that_cannot_be_marked_as_open_is_rebuilt_after_a_crash(tmp_path: Path) -> None:
    index = LmdbIndex(tmp_path / "index")
    index.put(b"k", b"v")
    index.commit()
    index.close(clean=True)
    with failing(lmdb_index, "write_durably", EIO):
        index = LmdbIndex(tmp_path / "index")
    assert index.get(b"k") == b"v"
    index.close(clean=False)
    index = LmdbIndex(tmp_path / "index")
    assert index.get(b"k") is None
    index.close(clean=False)


def test_format_of_a_malformed_identity_is_not_guessed(tmp_path: Path) -> None:
    (tmp_path / identity.IDENTITY).write_bytes(with_sum(b'{"device":}'))
    with pytest.raises(Corrupt, match="cannot be read"):
        identity.device_format(tmp_path)


def test_device_is_unlocked_after_each_failure_to_open_or_close(tmp_path: Path) -> None:
    installation = Installation(tmp_path / "data")
    install(
        installation, devices=("1",), listen="127.0.0.1", object_port=1, api_port=2, proxy_count=1
    )
    epoch, devices = RingStore(installation.ring).current(), list(local_devices(installation))
    assert epoch is not None

    async def scenario() -> None:
        opener = main.DeviceOpener(RealEnv(), installation, lambda _: None, lambda _: None)
        for error in (EIO, RuntimeError("injected")):
            with failing(RollbackMarker, "store", error):
                assert await opener.open_all(devices, epoch.settings) == devices
        for _ in range(2):
            assert await opener.open_all(devices, epoch.settings) == []
            device = opener.opened.pop()
            with failing(main, "write_durably", EIO):
                assert not await opener.is_usable(device)
            assert await opener.is_usable(device)
            with failing(RollbackMarker, "store", EIO):
                device.close(clean=True)

    asyncio.run(scenario())


def test_device_without_files_is_empty_and_unchanged_in_an_offline_check(tmp_path: Path) -> None:
    device = Device(RealEnv(), ReadOnlyDisk(tmp_path), MemoryIndex(), IDENTITY)
    assert (device.recovered_records, list(tmp_path.iterdir())) == (0, [])


def test_missing_directory_of_a_used_device_is_not_created_again(tmp_path: Path) -> None:
    (tmp_path / "marker").touch()
    with pytest.raises(Corrupt):
        main.create_device_directory(tmp_path / "disk", IDENTITY, tmp_path / "marker")
    assert not (tmp_path / "disk").exists()
