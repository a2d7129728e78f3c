"""Volumes as local block devices, with file systems, a database and killed daemons."""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import shutil
import subprocess
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import openstack
import pytest

from tests.support import load_clock, nbd_tools, tool_install
from tests.support.labs.two_node_lab import until
from tests.support.nbd_tools import nbdsh, run
from tests.support.running_cloud import RunningCloud, differences, kill, wait_for_exit
from tests.support.servers import postgres
from tests.system.cloud_files import credentials

pytestmark = [
    pytest.mark.slow,
    # openstacksdk warns about features that its next version removes.
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning"),
]
TOOLS = ("nbdsh", "nbdfuse", "nbdkit", "fusermount3", "fio", "mkfs.ext4", "mkfs.xfs", "losetup")


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    tool_install.require_root("attach block devices")
    nbd_tools.install(*TOOLS)
    running = RunningCloud(tmp_path_factory.mktemp("devices") / "data")
    running.up("--devices", "3")
    yield running
    running.end()


class Device:
    """A volume attached to this machine, and its mount point."""

    def __init__(
        self, cloud: RunningCloud, name: str, mount_point: Path, **attributes: Any
    ) -> None:
        self.cloud = cloud
        self.name = name
        self.where = mount_point
        with openstack.connect(**credentials(cloud)) as connection:
            volume = connection.block_storage.create_volume(name=name, size=1, **attributes)
            connection.block_storage.wait_for_status(volume, "available", interval=0.1, wait=300)
        self.path = ""
        self.attach()

    def attach(self) -> dict[str, Any]:
        row: dict[str, Any] = json.loads(
            self.cloud.command("volume", "attach", self.name, "--json")
        )
        self.path = row["device"]
        return row

    def mount(self) -> None:
        self.where.mkdir(exist_ok=True)
        run("mount", self.path, self.where)

    def unmount(self) -> None:
        """Unmount and wait until the device is free.

        A libvirtd that is starting on this machine briefly holds a copy of all mounts.
        """
        run("umount", self.where)
        until(lambda: is_free(self.path), f"{self.path} is free")

    def detach(self) -> None:
        self.cloud.command("volume", "detach", self.name)


def is_free(device: str) -> bool:
    """Return True if a block device is neither mounted nor open exclusively (O_EXCL)."""
    try:
        os.close(os.open(device, os.O_RDONLY | os.O_EXCL))
    except OSError:
        return False
    return True


def kill_daemon(cloud: RunningCloud, name: str) -> None:
    pid = cloud.pid(name)
    kill(pid)
    wait_for_exit(pid)


def pids_with_cwd(directory: Path) -> list[int]:
    """Return the PIDs with this working directory, such as PostgreSQL's processes."""
    pids = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                if (entry / "cwd").readlink() == directory:
                    pids.append(int(entry.name))
    return pids


@pytest.mark.parametrize(
    ("make", "check"),
    [
        (["mkfs.ext4", "-q"], ["fsck.ext4", "-f", "-n"]),
        pytest.param(["mkfs.xfs", "-q"], ["xfs_repair", "-n"], marks=pytest.mark.long),
    ],
)
def test_file_system_survives_a_block_daemon_kill(
    cloud: RunningCloud, tmp_path: Path, make: list[str], check: list[str]
) -> None:
    """A tree written during the kill reads back intact, also after reattaching."""
    name = make[0].replace(".", "-")
    device = Device(cloud, name, tmp_path / "mnt")
    run(*make, device.path)
    device.mount()
    source = Path(__file__).parents[2]
    tree = tmp_path / "tree"
    skipped = shutil.ignore_patterns(".*", "__pycache__", "build")
    shutil.copytree(source, tree, ignore=skipped)
    threading.Timer(0.2, kill_daemon, (cloud, "blockd")).start()
    shutil.copytree(tree, device.where / "tree")
    run("sync", "-f", device.where)
    assert differences(tree, device.where / "tree") == []
    refused = cloud.command("volume", "detach", name, check=False)
    assert refused == ""
    assert device.where.is_mount()
    run("/usr/bin/python3", "-m", "compileall", "-q", device.where / "tree")
    device.unmount()
    run(*check, device.path)
    device.detach()
    device.attach()
    device.mount()
    assert not [
        path for path in differences(tree, device.where / "tree") if "__pycache__" not in path
    ]
    device.unmount()
    device.detach()
    assert name not in Path("/proc/self/mounts").read_text()
    assert json.loads(cloud.command("volume", "exports", "--json")) == []


@pytest.mark.long
def test_fio_data_verifies_while_daemons_are_killed(cloud: RunningCloud, tmp_path: Path) -> None:
    """The block daemon and storage processes are killed in turn during the writes."""
    device = Device(cloud, "fio", tmp_path / "mnt")
    stop = threading.Event()

    def disturb() -> None:
        for victim in ("blockd", "objectd-0", "blockd", "objectd-1", "blockd"):
            if not stop.wait(2.5):
                kill_daemon(cloud, victim)

    thread = threading.Thread(target=disturb)
    thread.start()
    try:
        run(
            "fio", "--name=v", f"--filename={device.path}", "--direct=1", "--ioengine=libaio",
            "--rw=randwrite", "--bs=4k", "--iodepth=16", "--size=48m", "--rate=4m", "--fsync=64",
            "--verify=crc32c", "--do_verify=1", f"--output={tmp_path}/fio.log",
            f"--aux-path={tmp_path}",
        )  # fmt: skip
    finally:
        stop.set()
        thread.join()
    device.detach()


@pytest.mark.long
def test_group_snapshots_are_consistent_despite_kills(cloud: RunningCloud, tmp_path: Path) -> None:
    """A counter is synced to one volume and then the other.

    In every snapshot, the second is equal to the first or one behind.
    """
    with openstack.connect(**credentials(cloud)) as connection:
        storage = connection.block_storage
        volume_type = storage.find_type("__DEFAULT__", ignore_missing=False)
        group = storage.create_group(
            name="pair", group_type="default_cgsnapshot_type", volume_types=[volume_type.id]
        )
        storage.wait_for_status(group, "available", interval=0.1, wait=300)
        pair = [
            Device(cloud, name, tmp_path, group_id=group.id, volume_type=volume_type.name)
            for name in ("one", "two")
        ]
        stop = threading.Event()
        written = 0

        def count() -> None:
            nonlocal written
            files = [os.open(device.path, os.O_RDWR | os.O_SYNC) for device in pair]
            while not stop.is_set():
                written += 1
                for file in files:
                    os.pwrite(file, written.to_bytes(8, "big") * 512, 0)
            for file in files:
                os.close(file)

        thread = threading.Thread(target=count)
        thread.start()
        group_snapshot_ids = []
        try:
            for turn in range(4):
                until(lambda goal=written + 3: written >= goal, "counting")
                if turn % 2:
                    kill_daemon(cloud, "blockd")
                group_snapshot = storage.create_group_snapshot(
                    group_id=group.id, name=f"cut-{turn}"
                )
                storage.wait_for_status(group_snapshot, "available", interval=0.1, wait=300)
                group_snapshot_ids.append(group_snapshot.id)
        finally:
            stop.set()
            thread.join()
        snapshots = {
            (snapshot.group_snapshot_id, snapshot.volume_id): snapshot.id
            for snapshot in storage.snapshots()
        }
        volumes = [storage.find_volume(device.name, ignore_missing=False).id for device in pair]
        counters = []
        for group_snapshot in group_snapshot_ids:
            numbers = []
            for device, volume in zip(pair, volumes, strict=True):
                uri = cloud.command(
                    "volume", "export", device.name, "--snapshot", snapshots[group_snapshot, volume]
                )
                read = "print(int.from_bytes(h.pread(8, 0), 'big'))"
                numbers.append(int(nbdsh(uri.strip(), read)))
            counters.append(numbers)
        assert all(0 <= first - second <= 1 for first, second in counters), counters
        assert counters == sorted(counters)
        assert 0 < counters[0][0] < counters[-1][0] <= written
    for device in pair:
        device.detach()


@pytest.mark.long
def test_volume_is_exported_over_tls_and_at_past_states(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    """The printed URIs work for TLS access, for a snapshot and for a point in time."""
    with openstack.connect(**credentials(cloud)) as connection:
        storage = connection.block_storage
        volume_type = storage.create_type(name="past", extra_specs={"ringstack:retention_s": "600"})
        volume = storage.create_volume(name="past", size=1, volume_type=volume_type.name)
        storage.wait_for_status(volume, "available", interval=0.1, wait=300)
        records, aside = cloud.data / "block" / "attached", tmp_path / "attached"
        records.mkdir(parents=True, exist_ok=True)
        records.rename(aside)
        records.touch()  # An attachment that cannot be recorded must be released.
        assert "nbd" not in cloud.command("volume", "export", "past", check=False)
        records.unlink()
        aside.rename(records)
        assert storage.get_volume(volume.id).status == "available"
        address = cloud.command("volume", "export", "past").strip()
        over_tls = cloud.command("volume", "export", "past", "--tls").strip()
        assert over_tls.startswith("nbds://")
        first = tmp_path / "first"
        first.write_bytes(b"1" * 4096)
        run("nbdcopy", "--flush", first, over_tls)
        snapshot = storage.create_snapshot(volume_id=volume.id, name="one", force=True)
        storage.wait_for_status(snapshot, "available", interval=0.1, wait=300)
        before = datetime.now(UTC).isoformat()
        nbdsh(address, "h.pwrite(b'2' * 4096, 0); h.flush()")
        script = "print(h.pread(1, 0).decode(), h.is_read_only())"
        views = ("--snapshot", snapshot.id), ("--at", before)
        for view in views:
            uri = cloud.command("volume", "export", "past", *view).strip()
            assert nbdsh(uri, script).split() == ["1", "True"]
        assert nbdsh(address, script).split() == ["2", "False"]
        for name in {
            row["name"] for row in json.loads(cloud.command("volume", "exports", "--json"))
        }:
            cloud.command("volume", "detach", name)
        assert not list((cloud.data / "block" / "attached").iterdir())


@pytest.mark.long
def test_synced_data_survives_killing_nbdfuse(cloud: RunningCloud, tmp_path: Path) -> None:
    """The file system is mounted during the kill, and reattaching reuses the attachment."""
    device = Device(cloud, "host", tmp_path / "mnt")
    run("mkfs.ext4", "-q", device.path)
    device.mount()
    before = device.attach()
    (device.where / "synced").write_bytes(b"kept" * 1000)
    run("sync", "-f", device.where)
    (device.where / "open").write_bytes(bytes(100_000))
    kill(before["pid"])
    wait_for_exit(before["pid"])
    run("umount", "-l", device.where)
    deadline = load_clock.now_s() + 20
    while device.path in run("losetup", "-a") and load_clock.now_s() < deadline:
        subprocess.run(["losetup", "-d", device.path], capture_output=True, check=False)
    after = device.attach()
    assert after["attachment_id"] == before["attachment_id"]
    device.mount()
    assert (device.where / "synced").read_bytes() == b"kept" * 1000
    device.unmount()
    run("fsck.ext4", "-f", "-n", device.path)
    device.detach()


@pytest.mark.long
def test_killed_database_stays_consistent(cloud: RunningCloud, tmp_path: Path) -> None:
    """PostgreSQL and the block daemon are killed under pgbench, and the sums must agree."""
    programs = postgres.programs()
    device = Device(cloud, "database", tmp_path / "mnt")
    run("mkfs.ext4", "-q", device.path)
    device.mount()
    account = pwd.getpwnam("postgres")
    os.chown(device.where, account.pw_uid, account.pw_gid)
    for parent in tmp_path.parents:
        if parent.is_relative_to("/tmp") and parent != Path("/tmp"):
            parent.chmod(0o755)
    tmp_path.chmod(0o755)
    data = device.where / "data"

    def sql(program: str, *words: str | Path) -> str:
        return run("runuser", "-u", "postgres", "--", programs / program, *words)

    def start() -> None:
        options = f"-k {device.where} -h ''"
        sql(
            "pg_ctl",
            "-D",
            data,
            "-w",
            "-t",
            "300",
            "-l",
            device.where / "log",
            "-o",
            options,
            "start",
        )

    def transactions() -> int:
        query = "select count(*) from pgbench_history"
        return int(sql("psql", "-h", device.where, "-At", "-c", query, "postgres"))

    sql("initdb", "-D", data, "-A", "trust")
    start()
    sql("pgbench", "-h", device.where, "-i", "-q", "-s", "2", "postgres")
    bench = subprocess.Popen(
        [
            "runuser", "-u", "postgres", "--", programs / "pgbench", "-h", device.where, "-c", "4",
            "-T", "600", "postgres",
        ],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )  # fmt: skip
    until(lambda: transactions() > 10, "the start of pgbench")
    kill_daemon(cloud, "blockd")
    committed = transactions() + 10
    until(lambda: transactions() >= committed, "the recovery of the device")
    for process in pids_with_cwd(data):
        kill(process)
    for process in pids_with_cwd(data):
        wait_for_exit(process)
    bench.wait(60)
    # Without a reaper the dead process stays a zombie, which PostgreSQL considers alive.
    for lock in (data / "postmaster.pid", device.where / ".s.PGSQL.5432.lock"):
        lock.unlink(missing_ok=True)
    start()
    sums = [
        sql(
            "psql", "-h", device.where, "-At", "-c",
            f"select coalesce(sum({column}),0) from {table}", "postgres",
        )
        for table, column in (
            ("pgbench_accounts", "abalance"),
            ("pgbench_branches", "bbalance"),
            ("pgbench_tellers", "tbalance"),
            ("pgbench_history", "delta"),
        )
    ]  # fmt: skip
    assert len(set(sums)) == 1, sums
    assert transactions() >= committed
    sql("pg_ctl", "-D", data, "-m", "fast", "-w", "stop")
    device.unmount()
    run("fsck.ext4", "-f", "-n", device.path)
    device.detach()
