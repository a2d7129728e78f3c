"""A libvirtd of this cloud's own: its configuration, its state and its machines below the data directory.

It runs in the cloud's network namespace, where the taps are, and in a mount namespace in which libvirt's usual directories are
ours, so that a libvirtd of the machine's owner, or of another cloud, never meets it. Machines outlive it, and it outlives
the compute agent: both find each other again after a restart. It listens on a unix socket that only its owner can open.

Beside it runs a virtlogd, through which all goes that a guest can make QEMU write (its serial line, QEMU's own complaints): it
keeps the last few MiB of each and throws the rest away, also while the agent is down. `keep` starts either again when it has died.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
import signal
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from core.errors import Unavailable
from core.real import make_directory, write_durably

log = logging.getLogger("ringstack.compute")

PROGRAM = "libvirtd"
LOGGER = "virtlogd"
START_S = 20.0
LOOK_S = 0.05
STOP_S = 10.0
KEEP_S = 5.0
LOG_BYTES_MAX = 2 << 20  # of a guest, before its log is begun anew
LOGS_OLD = 1  # that are kept beside it
OWN_LOG_BYTES_MAX = 8 << 20
REQUESTS_MAX = 16  # of one client at a time: some wait for guests
PLACES = ("run", "lib", "log", "etc")  # of ours, in the place of libvirt's own
# What libvirt found out about this QEMU costs seconds and is the same for every cloud of the machine.
CACHE = Path("/var/cache/ringstack/libvirt")
# $1: our directory, $2: the cache. Only paths go in, as arguments.
# A file system of the machine that is mounted now would stay busy for as long as this namespace has it: those go first, but for
# the one that we are on.
SCRIPT = """
set -eu
while read -r source place kind rest; do
  case "$place" in /|/usr|/var|/boot|/etc|/home|/proc*|/sys*|/dev*) continue;; esac
  case "$1/" in "$place"/*) continue;; esac
  case "$source:$kind" in /dev/*|*:fuse*) umount -l "$place" 2>/dev/null || true;; esac
done </proc/self/mounts
for name in run lib log cache etc; do
  case $name in run) place=/run/libvirt;; etc) place=/etc/libvirt;; *) place=/var/$name/libvirt;; esac
  mkdir -p "$place"
  case $name in cache) mount --bind "$2" "$place";; *) mount --bind "$1/$name" "$place";; esac
done
ulimit -c 0  # a guest that crashes its QEMU would leave all its memory on our disk
cd "$1"  # for its log, whose name may have no blank
exec libvirtd -f /etc/libvirt/libvirtd.conf -p "$1/libvirtd.pid"
"""
QEMU_CONF = """\
user = "root"
group = "root"
dynamic_ownership = 0
remember_owner = 0
security_driver = "none"
cgroup_controllers = []
namespaces = []
stdio_handler = "logd"
seccomp_sandbox = 1
"""


LOGGER_CONF = f"""\
max_clients = 1024
max_size = {LOG_BYTES_MAX}
max_backups = {LOGS_OLD}
"""


def old_logs(path: str) -> list[str]:
    """Where virtlogd keeps what a log had before, the oldest first."""
    return [f"{path}.{number}" for number in reversed(range(LOGS_OLD))]


class Libvirtd:
    """The daemon in a directory."""

    def __init__(self, directory: Path, namespace: str) -> None:
        self._directory = directory
        self._namespace = namespace
        self._pid_file = directory / "libvirtd.pid"
        self._logger_pid_file = directory / "virtlogd.pid"
        self.socket = directory / "sock" / "libvirt-sock"

    @property
    def uri(self) -> str:
        """Where its users find it."""
        return f"qemu:///system?socket={quote(os.fsencode(self.socket))}"

    def pid(self) -> int:
        """Its process, or 0."""
        return _process(self._pid_file)

    def _settings(self, host_uuid: str) -> dict[Path, bytes]:
        own = (
            f'unix_sock_dir = "{self._directory}/sock"\n'
            'auth_unix_ro = "none"\nauth_unix_rw = "none"\n'
            'unix_sock_rw_perms = "0700"\nunix_sock_ro_perms = "0700"\n'
            f"max_client_requests = {REQUESTS_MAX}\n"
            f'host_uuid = "{host_uuid}"\nlog_outputs = "3:file:libvirtd.log"\n'
        )
        texts = {"qemu.conf": QEMU_CONF, "libvirtd.conf": own, "virtlogd.conf": LOGGER_CONF}
        return {self._directory / "etc" / name: text.encode() for name, text in texts.items()}

    async def _configure(self, host_uuid: str) -> None:
        """Write the settings of both. A libvirtd that runs with others, an older version's say, ends first; machines and their logs go on."""
        settings = self._settings(host_uuid)
        if all(path.exists() and path.read_bytes() == text for path, text in settings.items()):
            return
        await _end(self._pid_file)
        if self._is_copied():  # it would end the original's machines, which it cannot speak to
            shutil.rmtree(self._directory / "run", ignore_errors=True)
        for name in PLACES:
            make_directory(self._directory / name)
        make_directory(CACHE)
        make_directory(self._directory / "sock")
        self._directory.chmod(0o700)
        make_directory(self._directory / "etc" / "qemu")
        for path, text in settings.items():
            write_durably(path, text)

    def _is_copied(self) -> bool:
        """The machines that are noted here as running are those of a cloud in another directory, from where all this was copied."""
        settings = self._directory / "etc" / "libvirtd.conf"
        own = f'"{self._directory}/sock"'
        return settings.exists() and own not in settings.read_text()

    async def start(self, host_uuid: str) -> None:
        """Start it and its virtlogd unless they run. Raises Unavailable when one does not come up, or a program is missing."""
        programs = (PROGRAM, LOGGER, "nsenter", "unshare")
        missing = [name for name in programs if shutil.which(name) is None]
        if missing:
            raise Unavailable("NoLibvirt", f"guests need {', '.join(missing)}")
        await self._configure(host_uuid)
        if not self.pid():
            self.socket.unlink(missing_ok=True)
            enter = ["nsenter", f"--net=/run/netns/{self._namespace}"] if self._namespace else []
            await self._spawn(
                *enter,
                *("unshare", "--mount", "--propagation", "private"),
                *("sh", "-c", SCRIPT, "libvirtd", str(self._directory), str(CACHE)),
            )
            await self._wait(lambda: self.socket.exists() and self.pid() > 0, PROGRAM)
        if not _process(self._logger_pid_file):
            socket = self._directory / "run" / "virtlogd-sock"
            socket.unlink(missing_ok=True)
            await self._spawn(
                *("nsenter", f"--target={self.pid()}", "--mount", "--net", LOGGER),
                *("-f", "/etc/libvirt/virtlogd.conf", "-p", str(self._logger_pid_file)),
            )
            await self._wait(socket.exists, LOGGER)

    async def _spawn(self, *command: str) -> None:
        """Start something that outlives us."""
        with (self._directory / "libvirtd.out").open("ab") as sink:
            await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=sink,
                stderr=sink,
                cwd="/",
                start_new_session=True,
            )

    async def _wait(self, up: Callable[[], bool], program: str) -> None:
        for _ in range(int(START_S / LOOK_S)):
            if up():
                return
            await asyncio.sleep(LOOK_S)
        said = (self._directory / "libvirtd.out").read_text(errors="replace").splitlines()
        why = said[-1] if said else f"see {self._directory}/libvirtd.log"
        raise Unavailable("NoLibvirt", f"{program} does not start: {why}")

    async def keep(self, host_uuid: str) -> None:
        """Start again what has died, and bound libvirtd's own log, for ever."""
        while True:
            await asyncio.sleep(KEEP_S)
            try:
                await self.start(host_uuid)
            except (Unavailable, OSError) as error:
                log.warning("guests cannot be looked after: %s", error)
            for name in ("libvirtd.log", "libvirtd.out"):
                path = self._directory / name  # both are appended to
                with contextlib.suppress(OSError):
                    if path.stat().st_size > OWN_LOG_BYTES_MAX:
                        os.truncate(path, 0)

    async def stop(self) -> None:
        """End both; machines run on unless they were stopped before."""
        for pid_file in (self._pid_file, self._logger_pid_file):
            await _end(pid_file)


def _process(pid_file: Path) -> int:
    """The running daemon of a file, or 0."""
    try:
        pid = int(pid_file.read_text())
        command = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except (OSError, ValueError):
        return 0
    return pid if str(pid_file).encode() in command else 0


async def _end(pid_file: Path) -> None:
    """SIGTERM, then SIGKILL when it takes too long."""
    pid = _process(pid_file)
    if not pid:
        return
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    for _ in range(int(STOP_S / LOOK_S)):
        if not _process(pid_file):
            return
        await asyncio.sleep(LOOK_S)
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
