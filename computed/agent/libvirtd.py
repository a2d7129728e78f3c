"""A private libvirtd whose configuration and state are in the data directory.

It runs in the cloud's network namespace, which holds the taps. A mount namespace replaces libvirt's
standard directories, so it never conflicts with a system libvirtd or that of another cloud.

QEMU runs without root, so it cannot pass through the data directory, or through a home directory
above it. In the namespace, an empty file system covers each such directory, and only the guests'
files and the volume sockets are mounted back at their usual paths.

Guests outlive libvirtd, and libvirtd outlives the compute agent. Each reconnects after a restart.
Only the owner can open its Unix socket.

A virtlogd receives all output that a guest can make QEMU write: the serial console and QEMU's own
messages. It keeps the last few MiB of each log, even while the agent is down. `supervise` restarts
either daemon if it dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import quote

from computed.agent.system_files import QEMU_ACCOUNTS, qemu_account
from core.errors import Unavailable
from core.real import make_directory, write_durably

log = logging.getLogger("ringstack.compute")

LIBVIRTD = "libvirtd"
VIRTLOGD = "virtlogd"
START_TIMEOUT_S = 20.0
POLL_S = 0.05
STOP_TIMEOUT_S = 10.0
SUPERVISE_EVERY_S = 5.0
LOG_BYTES_MAX = 2 << 20  # Size at which a guest's log is rotated.
GUEST_LOG_KEEP_S, PRUNE_EVERY_S = 7 * 86_400, 3600.0
LOG_BACKUPS = 1  # Number of rotated logs to keep.
DAEMON_LOG_BYTES_MAX = 8 << 20
WORKERS_MAX = 1024  # libvirtd starts its threads on demand. A hung guest occupies a few.
# Private directories that are mounted over libvirt's standard ones.
PRIVATE_DIRECTORIES = ("run", "lib", "log", "etc")
# The directories on the way to those that libvirt creates for a guest.
SEARCHABLE = (
    *(".", "run", "lib", "lib/qemu"),
    *("lib/qemu/channel", "lib/qemu/channel/target", "lib/qemu/nvram"),
)
# Probing QEMU's capabilities takes seconds, so all clouds on the machine share libvirt's cache.
CACHE = Path("/var/cache/ringstack/libvirt")
# $1 is the cache and $2 is the private directory. Guests can reach $2 and all further arguments.
# Only paths are passed in, and only as arguments. The script unmounts the host's file systems,
# except the one that holds $2, because this namespace would keep them busy.
START_SCRIPT = """
set -eu
umask 022
cache=$1 stage=/run/ringstack
shift
mkdir -p $stage
mount -t tmpfs -o mode=700 stage $stage  # This also hides the files of the network agent.
number=0
for path; do
  mkdir $stage/$((number += 1))
  mount --bind "$path" $stage/$number
done
while read -r source place kind rest; do
  case "$place" in /|/usr|/var|/boot|/etc|/home|/proc*|/sys*|/dev*|$stage/*) continue;; esac
  case "$1/" in "$place"/*) continue;; esac
  case "$source:$kind" in /dev/*|*:fuse*) umount -l "$place" 2>/dev/null || true;; esac
done </proc/self/mounts
for name in run lib log cache etc; do
  case $name in
    run) place=/run/libvirt;; etc) place=/etc/libvirt;; *) place=/var/$name/libvirt;;
  esac
  mkdir -p "$place"
  case $name in cache) mount --bind "$cache" "$place";; *) mount --bind "$1/$name" "$place";; esac
done
cover_closed_directories() {
  [ "$1" != / ] || return 0
  cover_closed_directories "$(dirname "$1")"
  mkdir -p "$1"
  [ -n "$(find -H "$1" -maxdepth 0 -perm -o+x)" ] || mount -t tmpfs -o mode=755 cover "$1"
}
number=0
for path; do
  cover_closed_directories "$(realpath -m "$(dirname "$path")")"
  cover_closed_directories "$(dirname "$path")"
  mkdir -p "$path"
  mount --bind $stage/$((number += 1)) "$path"
done
if [ -c /dev/kvm ]; then  # The guests' users are in no group. libvirtd itself opens taps and vhost.
  cp -a /dev/kvm $stage/kvm
  chmod 666 $stage/kvm
  mount --bind $stage/kvm /dev/kvm
fi
mount -t proc -o hidepid=2 proc /proc
ulimit -c 0  # a guest that crashes its QEMU would leave all its memory on our disk
cd "$1"  # the log path of libvirtd must not contain spaces
# libvirtd would exit with the system bus, which stops before the guests during a reboot.
export DBUS_SYSTEM_BUS_ADDRESS=unix:path=/dev/null
exec libvirtd -f /etc/libvirt/libvirtd.conf -p "$1/libvirtd.pid"
"""
# The account only probes QEMU's capabilities. Each domain names its own user (see `domain_xml`).
# Without `max_core`, libvirt 11 tries to lift the core size limit that `START_SCRIPT` sets.
QEMU_CONF = """\
user = "{account}"
group = "+65534"
dynamic_ownership = 1
remember_owner = 0
security_driver = "none"
cgroup_controllers = []
namespaces = []
stdio_handler = "logd"
seccomp_sandbox = 1
max_core = 0
"""


VIRTLOGD_CONF = f"""\
max_clients = 1024
max_size = {LOG_BYTES_MAX}
max_backups = {LOG_BACKUPS}
"""


def rotated_logs(path: str) -> list[str]:
    """Return the paths of a log's rotated files, oldest first."""
    return [f"{path}.{number}" for number in reversed(range(LOG_BACKUPS))]


class Libvirtd:
    """Manager of the libvirtd and virtlogd that run from one directory.

    Guests can reach that directory and the `shared` ones, as far as the permissions allow.
    """

    def __init__(self, directory: Path, namespace: str, shared: Sequence[Path] = ()) -> None:
        self._shared = shared
        self._directory = directory
        self._namespace = namespace
        self._pruned_s = time.monotonic()
        self._pid_file = directory / "libvirtd.pid"
        self._logger_pid_file = directory / "virtlogd.pid"
        self.socket = directory / "sock" / "libvirt-sock"
        self.run_directory = directory / "run"  # The daemon and its guests see it as /run/libvirt.

    @property
    def uri(self) -> str:
        """The libvirt connection URI of this daemon."""
        return f"qemu:///system?socket={quote(os.fsencode(self.socket))}"

    def pid(self) -> int:
        """Return the PID of libvirtd, or 0 if it is not running."""
        return _running_pid(self._pid_file)

    def has_recorded_guests(self) -> bool:
        """Return True if guests were running when libvirtd last ran."""
        return any((self.run_directory / "qemu").glob("*.xml"))

    def _config_files(self, host_uuid: str) -> dict[Path, bytes]:
        libvirtd_conf = (
            f'unix_sock_dir = "{self._directory}/sock"\n'
            'auth_unix_ro = "none"\nauth_unix_rw = "none"\n'
            'unix_sock_rw_perms = "0700"\nunix_sock_ro_perms = "0700"\n'
            f"max_workers = {WORKERS_MAX}\n"
            f'host_uuid = "{host_uuid}"\nlog_outputs = "3:file:libvirtd.log"\n'
        )
        # If a shared directory appears or is replaced, libvirtd must restart to mount it.
        inodes = [path.stat().st_ino for path in self._shared if path.is_dir()]
        qemu_conf = QEMU_CONF.format(account=qemu_account() or QEMU_ACCOUNTS[0])
        texts = {
            "qemu.conf": f"{qemu_conf}# The inodes of the shared directories: {inodes}\n",
            "libvirtd.conf": libvirtd_conf,
            "virtlogd.conf": VIRTLOGD_CONF,
        }
        return {self._directory / "etc" / name: text.encode() for name, text in texts.items()}

    async def _configure(self, host_uuid: str) -> None:
        """Write the configuration files of both daemons if they have changed.

        A libvirtd with another configuration is stopped first. Guests and their logs keep running.
        """
        settings = self._config_files(host_uuid)
        if all(path.exists() and path.read_bytes() == text for path, text in settings.items()):
            return
        await _stop_daemon(self._pid_file)
        # With the copied state, libvirtd would kill the original cloud's guests, which it cannot
        # reach.
        if self._is_copied():
            shutil.rmtree(self._directory / "run", ignore_errors=True)
        for name in PRIVATE_DIRECTORIES:
            make_directory(self._directory / name)
        make_directory(CACHE)
        make_directory(self._directory / "sock")
        for name in SEARCHABLE:
            make_directory(self._directory / name)
            (self._directory / name).chmod(0o711)
        make_directory(self._directory / "etc" / "qemu")
        for path, text in settings.items():
            write_durably(path, text)

    def _is_copied(self) -> bool:
        """Return True if this directory was copied from another cloud's directory.

        The guests recorded as running then belong to that cloud.
        """
        settings = self._directory / "etc" / "libvirtd.conf"
        socket_dir = f'"{self._directory}/sock"'
        return settings.exists() and socket_dir not in settings.read_text()

    async def start(self, host_uuid: str) -> None:
        """Start libvirtd and virtlogd unless they are running.

        Raises:
            Unavailable: A program is missing or a daemon does not start.
        """
        programs = (LIBVIRTD, VIRTLOGD, "nsenter", "unshare")
        missing = [name for name in programs if shutil.which(name) is None]
        if missing:
            raise Unavailable(
                "NoLibvirt", f"missing programs required to run guests: {', '.join(missing)}"
            )
        await self._configure(host_uuid)
        if not self.pid():
            self.socket.unlink(missing_ok=True)
            enter = ["nsenter", f"--net=/run/netns/{self._namespace}"] if self._namespace else []
            await self._spawn(
                *enter,
                *("unshare", "--mount", "--propagation", "private"),
                *("sh", "-c", START_SCRIPT, "libvirtd", str(CACHE), str(self._directory)),
                *(str(path) for path in self._shared if path.is_dir()),
            )
            await self._wait_until_ready(lambda: self.socket.exists() and self.pid() > 0, LIBVIRTD)
        if not _running_pid(self._logger_pid_file):
            socket = self._directory / "run" / "virtlogd-sock"
            socket.unlink(missing_ok=True)
            await self._spawn(
                *("nsenter", f"--target={self.pid()}", "--mount", "--net", VIRTLOGD),
                *("-f", "/etc/libvirt/virtlogd.conf", "-p", str(self._logger_pid_file)),
            )
            await self._wait_until_ready(socket.exists, VIRTLOGD)

    async def _spawn(self, *command: str) -> None:
        """Start a detached process that outlives the agent."""
        with (self._directory / "libvirtd.out").open("ab") as sink:
            os.fchmod(sink.fileno(), 0o600)
            await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=sink,
                stderr=sink,
                cwd="/",
                start_new_session=True,
            )

    async def _wait_until_ready(self, is_ready: Callable[[], bool], program: str) -> None:
        for _ in range(int(START_TIMEOUT_S / POLL_S)):
            if is_ready():
                return
            await asyncio.sleep(POLL_S)
        output_lines = (self._directory / "libvirtd.out").read_text(errors="replace").splitlines()
        reason = output_lines[-1] if output_lines else f"see {self._directory}/libvirtd.log"
        raise Unavailable("NoLibvirt", f"{program} failed to start: {reason}")

    async def supervise(self, host_uuid: str) -> None:
        """Restart dead daemons and limit the size of libvirtd's logs, until cancelled."""
        while True:
            await asyncio.sleep(SUPERVISE_EVERY_S)
            try:
                await self.start(host_uuid)
            except (Unavailable, OSError) as error:
                log.warning("could not maintain the libvirt daemons: %s", error)
            for name in ("libvirtd.log", "libvirtd.out"):
                # Both files are written in append mode, so truncation is safe.
                path = self._directory / name
                with contextlib.suppress(OSError):
                    if path.stat().st_size > DAEMON_LOG_BYTES_MAX:
                        os.truncate(path, 0)
            if time.monotonic() - self._pruned_s >= PRUNE_EVERY_S:
                self._pruned_s = time.monotonic()
                await asyncio.to_thread(self.prune_guest_logs, time.time())

    def prune_guest_logs(self, now_s: float) -> None:
        """Delete the QEMU logs of former guests after `GUEST_LOG_KEEP_S`. libvirt never does."""
        for path in (self._directory / "log" / "qemu").glob("*.log*"):
            definition = f"{path.name.partition('.log')[0]}.xml"
            if any(
                (self._directory / kind / "qemu" / definition).exists() for kind in ("etc", "run")
            ):
                continue
            with contextlib.suppress(FileNotFoundError):
                if path.stat().st_mtime < now_s - GUEST_LOG_KEEP_S:
                    path.unlink()

    async def stop(self) -> None:
        """Stop both daemons. Running guests keep running."""
        for pid_file in (self._pid_file, self._logger_pid_file):
            await _stop_daemon(pid_file)


def _running_pid(pid_file: Path) -> int:
    """Return the PID in a PID file if that daemon is running, or else 0."""
    try:
        pid = int(pid_file.read_text())
        command = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except (OSError, ValueError):
        return 0
    return pid if str(pid_file).encode() in command else 0


async def _stop_daemon(pid_file: Path) -> None:
    """Stop a daemon with SIGTERM, and with SIGKILL after `STOP_TIMEOUT_S` seconds."""
    pid = _running_pid(pid_file)
    if not pid:
        return
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    for _ in range(int(STOP_TIMEOUT_S / POLL_S)):
        if not _running_pid(pid_file):
            return
        await asyncio.sleep(POLL_S)
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
