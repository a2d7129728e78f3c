"""A local Ceph cluster with one RBD image, for comparative volume benchmarks.

It has one monitor, three OSDs (BlueStore on files of one file system), three replicas and no
manager, which is not needed. Other settings are Ceph's defaults. `qemu-nbd` serves the image over
librbd with a write-back cache. All files are in one directory, which is removed afterwards.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
import uuid
from pathlib import Path

from bench.peers.base import Peer, free_ports
from core.errors import Refused, Unavailable, failure_reason

TOOLS = {"ceph-mon": "ceph-mon", "ceph-osd": "ceph-osd", "rbd": "ceph-common"}
PLUGIN = "qemu-block-extra"  # The package that adds RBD support to qemu-nbd.
OSDS = 3
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 20.0
MIB = 1 << 20

CONFIGURATION = """[global]
fsid = {fsid}
mon host = {monitor}
auth cluster required = none
auth service required = none
auth client required = none
run dir = {directory}
admin socket = {directory}/$name.asok
log file = {directory}/$name.log
keyring = {directory}/keyring
mon data = {directory}/mon
osd data = {directory}/osd$id
osd pool default size = {osds}
osd crush chooseleaf type = 0
bluestore block size = {osd_bytes}
"""


def check_tools() -> None:
    """Raise Refused with the packages to install if a Ceph tool is missing."""
    missing = [package for tool, package in TOOLS.items() if shutil.which(tool) is None]
    if missing:
        packages = " ".join([*missing, PLUGIN])
        raise Refused(
            "NoTools", f"--peer-rbd needs: apt-get install --no-install-recommends {packages}"
        )


class RbdPeer(Peer):
    """A temporary Ceph cluster, managed as a context."""

    def __init__(self, directory: Path, image_bytes: int) -> None:
        self._directory = directory
        self._image_bytes = image_bytes
        self._configuration = directory / "ceph.conf"
        self._processes: list[subprocess.Popen[bytes]] = []

    @property
    def uri(self) -> str:
        """The NBD URI of the image."""
        return f"nbd+unix:///d?socket={self._directory / 'nbd.sock'}"

    @property
    def pids(self) -> list[int]:
        """The PIDs of all the cluster's processes."""
        return [process.pid for process in self._processes]

    def start(self) -> None:
        self._start_monitor()
        for number in range(OSDS):
            self._start_osd(number)
        self._run("ceph", "osd", "pool", "create", "rbd", "32")
        self._run("ceph", "osd", "pool", "application", "enable", "rbd", "rbd")
        self._run("rbd", "create", "rbd/bench", "--size", str(self._image_bytes // MIB))
        self._serve()

    def stop(self) -> None:
        """Stop all processes, starting with qemu-nbd, and remove the directory."""
        for process in reversed(self._processes):
            process.terminate()
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait(STOP_TIMEOUT_S)
        self._processes = []
        shutil.rmtree(self._directory, ignore_errors=True)

    def _run(self, *argv: str) -> None:
        """Run a Ceph tool to completion, or raise Unavailable with its error output."""
        process = subprocess.run(
            argv,
            env={**os.environ, "CEPH_CONF": str(self._configuration)},
            capture_output=True,
            text=True,
            timeout=START_TIMEOUT_S,
            check=False,
        )
        if process.returncode:
            raise Unavailable(
                "PeerFailed", f"{argv[0]}: {failure_reason(process.returncode, process.stderr)}"
            )

    def _spawn(self, *argv: str) -> None:
        with (self._directory / f"{len(self._processes)}.out").open("wb") as out:
            environment = {**os.environ, "CEPH_CONF": str(self._configuration)}
            process = subprocess.Popen(argv, env=environment, stdout=out, stderr=out)
        self._processes.append(process)

    def _start_monitor(self) -> None:
        self._directory.mkdir(parents=True)
        fsid, monitor = str(uuid.uuid4()), f"v2:127.0.0.1:{free_ports(1)[0]}/0"
        osd_bytes = 2 * self._image_bytes + 4096 * MIB
        self._configuration.write_text(
            CONFIGURATION.format(
                fsid=fsid,
                monitor=monitor,
                directory=self._directory,
                osds=OSDS,
                osd_bytes=osd_bytes,
            )
        )
        map_file = str(self._directory / "monmap")
        self._run("monmaptool", "--create", "--fsid", fsid, "--addv", "a", f"[{monitor}]", map_file)
        self._run("ceph-mon", "--mkfs", "-i", "a", "--monmap", map_file)
        self._spawn("ceph-mon", "-f", "-i", "a")

    def _start_osd(self, number: int) -> None:
        name, identity = str(number), str(uuid.uuid4())
        self._run("ceph", "osd", "new", identity)
        (self._directory / f"osd{number}").mkdir()
        self._run("ceph-osd", "-i", name, "--mkfs", "--osd-uuid", identity)
        self._spawn("ceph-osd", "-f", "-i", name)

    def _serve(self) -> None:
        image = f"rbd:rbd/bench:conf={self._configuration}"
        socket = self._directory / "nbd.sock"
        options = ("-t", "-e", "8", "--cache=writeback", "-f", "raw", "-x", "d", "-k", str(socket))
        self._spawn("qemu-nbd", *options, image)
        deadline = time.monotonic() + START_TIMEOUT_S
        while not socket.exists():
            if time.monotonic() > deadline or self._processes[-1].poll() is not None:
                raise Unavailable(
                    "PeerFailed",
                    f"qemu-nbd did not export the image: check that {PLUGIN} is installed",
                )
            time.sleep(0.05)
