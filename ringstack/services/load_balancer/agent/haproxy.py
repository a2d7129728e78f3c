"""The HAProxy processes of one load balancer.

HAProxy is an independent daemon, so it keeps serving while the agent is down. A directory under
`/run` holds its files and the `Record` from which the next agent continues.

HAProxy never runs as root. Each load balancer has its own user, and a root directory that holds
only the system's programs and the load balancer's files.
"""

from __future__ import annotations

import asyncio
import contextlib
import csv
import os
import re
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import msgspec

from core.env import Env
from core.errors import Unavailable
from core.runtime import command
from core.runtime.private_users import BALANCER_USERS, private_user
from core.runtime.socket_owner import check_listener
from core.runtime.system_packages import install_advice
from networkd.agent import netns
from networkd.plan import names, values
from ringstack.services.load_balancer.contract import DRAINING, ERROR, ONLINE, Balancer, Counters
from ringstack.services.load_balancer.haproxy_config import CONFIG, SERVER_STATE, SOCKET, render

ROOT = Path("/run/ringstack")
RECORD, PID, CHROOT = "record", "pid", "empty"
MEMORY_MIB, THREADS_MAX = 1024, 4
DRAINING_MAX = 16  # Old processes that may still serve connections after reloads.
QUERY_TIMEOUT_S, STOP_POLL_S = 2.0, 0.01
HUNG_S = 30.0  # A process that has not answered for this long is replaced.
PID_BYTES_MAX = 16
STATE_COLUMNS = 20  # Later columns of a server's state would override its monitor's address.
SYNCHRONIZED = 0b11  # The flags of a `peers` section that has finished its initial exchange.
COLUMNS = ("scur", "bin", "bout", "ereq", "stot")  # In the order of the fields of `Counters`.
# $1 is the load balancer's directory, $2 its user, and the rest is the command. The script first
# unmounts the host's other file systems, because its mount namespace would keep them busy.
START_SCRIPT = f"""
set -eu
umask 022
directory=$1 user=$2
shift 2
while read -r source place kind rest; do
  case "$place" in /|/usr|/run|/proc*|/sys*|/dev*) continue;; esac
  case "$directory/" in "$place"/*) continue;; esac
  case "$source:$kind" in /dev/*|*:fuse*) umount -l "$place" 2>/dev/null || true;; esac
done </proc/self/mounts
mount -t tmpfs -o mode=755 root "$directory/{CHROOT}"
cd "$directory/{CHROOT}"
mkdir -p dev ".$directory"
cp -a /dev/null /dev/urandom dev
mount --bind "$directory" ".$directory"
for place in /usr /bin /sbin /lib /lib64; do
  if [ -L $place ]; then cp -a $place .
  elif [ -d $place ]; then mkdir .$place; mount --bind $place .$place
  fi
done
# Only root can raise this limit. If that is denied, HAProxy accepts fewer connections.
[ "$(ulimit -Hn)" -ge 65536 ] || ulimit -n 65536 2>/dev/null || true
echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start  # For this network namespace, also for IPv6.
exec chroot . setpriv --reuid="$user" --regid="$user" --clear-groups --no-new-privs -- "$@"
"""


class Record(msgspec.Struct):
    """The state of a load balancer that must survive a restart of the agent.

    Attributes:
        balancer: The last desired state that was applied.
        attachment: The namespace's inode and the VIP interface's index, to which sockets are bound.
        draining: The PIDs of the processes that reloads have replaced, oldest first.
        counters: The latest statistics, by listener ID.
        base: The part of `counters` that processes before `counted_pid` have counted.
    """

    balancer: Balancer | None = None
    attachment: tuple[int, int] = (0, 0)
    draining: list[int] = []
    counters: dict[str, Counters] = {}
    base: dict[str, Counters] = {}
    counted_pid: int = 0


def missing_prerequisite() -> str:
    """Return the reason why this machine cannot run HAProxy, or ""."""
    if shutil.which("haproxy", path=command.PATH):
        return ""
    return f"HAProxy is not installed: {install_advice('haproxy')}"


def root_of(host_space: str) -> Path:
    """Return the directory that has a subdirectory for each load balancer of a host."""
    return ROOT / f"{host_space}-b"


def adopt_all(env: Env, host_space: str) -> dict[str, HaProxy]:
    """Return the load balancers that earlier agents have left, by ID."""
    paths = root_of(host_space).glob("*")
    return {path.name: HaProxy(env, host_space, path.name) for path in paths}


class HaProxy:
    """The processes and files of one load balancer."""

    def __init__(self, env: Env, host_space: str, balancer_id: str) -> None:
        self._env = env
        self.space = names.balancer_namespace(host_space, balancer_id)
        self._directory = root_of(host_space) / values.identifier(balancer_id)
        self.user = private_user(BALANCER_USERS, balancer_id)
        self._silent_since_s: float | None = None  # The time of the first unanswered query.
        self.record = Record()
        with contextlib.suppress(FileNotFoundError):
            self.record = msgspec.json.decode((self._directory / RECORD).read_bytes(), type=Record)
        self.health: dict[str, str] = {}  # By member ID.

    def _write(self, name: str, data: bytes, owner: int = 0) -> None:
        temporary = self._directory / ".new"
        temporary.unlink(missing_ok=True)
        temporary.touch(0o600)
        os.chown(temporary, owner, owner)
        temporary.write_bytes(data)
        temporary.replace(self._directory / name)

    def _save(self) -> None:
        self._write(RECORD, msgspec.json.encode(self.record))

    def _is_running(self, pid: int) -> bool:
        with contextlib.suppress(OSError):
            return bytes(self._directory / CONFIG) in Path(f"/proc/{pid}/cmdline").read_bytes()
        return False

    def _signal(self, pid: int, number: int) -> None:
        if self._is_running(pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def pid(self) -> int:
        """Return the PID of the process that accepts connections, or 0."""
        with contextlib.suppress(FileNotFoundError, ValueError):
            with (self._directory / PID).open("rb") as file:
                pid = int(file.read(PID_BYTES_MAX))
            return pid if self._is_running(pid) else 0
        return 0

    async def _attachment(self, balancer: Balancer) -> tuple[int, int]:
        def read() -> tuple[int, int]:
            index = socket.if_nametoindex(names.namespace_veth(balancer.vip_port_id))
            return netns.path_of(self.space).stat().st_ino, index

        return await self._env.offload(lambda: netns.call_in_namespace(self.space, read))

    async def has_failed(self) -> bool:
        """Return True if HAProxy does not serve, or if its namespace or interface was replaced."""
        balancer = self.record.balancer
        if balancer is None or not balancer.listeners:
            return False
        return not self._is_serving() or await self._attachment(balancer) != self.record.attachment

    def _is_serving(self) -> bool:
        """Return False if HAProxy has exited or hangs, or if an earlier release has started it."""
        since_s = self._silent_since_s
        is_hung = since_s is not None and asyncio.get_running_loop().time() - since_s >= HUNG_S
        return bool(self.pid()) and not is_hung and os.path.lexists(self._directory / SOCKET)

    async def would_lose_sessions(self) -> bool:
        """Return True if a reload would now discard entries for session persistence.

        HAProxy hands over its stick tables only after it has received those of its predecessor,
        or has waited ten seconds for them.
        """
        with contextlib.suppress(OSError):  # A dead or hanging process has nothing to hand over.
            if re.search(r"used:[1-9]", await self._query("show table")):
                flags = re.search(r"flags=(0x\w+)", await self._query("show peers"))
                return flags is not None and int(flags[1], 16) & SYNCHRONIZED != SYNCHRONIZED
        return False

    async def apply(self, balancer: Balancer) -> None:
        """Start, reload or stop HAProxy. After a failure, a running process keeps serving.

        Raises:
            ValueError: A value cannot be rendered.
            RingstackError: HAProxy did not start.
            OSError: The namespace or a file is unavailable.
        """
        record, attachment = self.record, await self._attachment(balancer)
        threads = min(len(os.sched_getaffinity(0)), THREADS_MAX)
        files = render(balancer, str(self._directory), threads)
        self._create_directories()
        before = record.balancer
        if before and (before.failovers, record.attachment) != (balancer.failovers, attachment):
            await self._stop()
        record.counters = {
            key: record.counters.get(key, stored) for key, stored in balancer.counters.items()
        }
        is_current = before and files == render(before, str(self._directory), threads)
        if not (is_current and self._is_serving()):
            await self._replace_process(balancer, files)
        record.balancer, record.attachment = balancer, attachment
        self._save()

    def _create_directories(self) -> None:
        """Create the directories. HAProxy can create files only in that of its socket."""
        sockets = (self._directory / SOCKET).parent
        self._directory.parent.parent.mkdir(exist_ok=True, mode=0o755)
        for directory in (
            self._directory.parent,
            self._directory,
            self._directory / CHROOT,
            sockets,
        ):
            directory.mkdir(exist_ok=True, mode=0o700)
        os.chown(self._directory, 0, self.user)
        self._directory.chmod(0o710)
        os.chown(sockets, self.user, self.user)

    async def _replace_process(self, balancer: Balancer, files: dict[str, str]) -> None:
        record, pid = self.record, self.pid()
        state, handover = "1\n", list[str]()
        if pid:
            try:
                state = _monitored_servers(await self._query("show servers state"), balancer)
                await self.observe()
                handover = ["-x", str(self._directory / SOCKET), "-sf", str(pid)]
            except OSError:  # The process hangs, so it cannot hand over its sockets.
                await self._stop()
        record.draining = [*filter(self._is_running, dict.fromkeys([*record.draining, pid]))]
        self._save()
        for path in self._directory.glob("*.pem"):
            path.unlink()
        if balancer.listeners:
            for name, text in (files | {SERVER_STATE: state}).items():
                self._write(name, text.encode(), self.user)
            (self._directory / PID).touch(0o600)
            os.chown(self._directory / PID, self.user, self.user)
            options = ["-f", str(self._directory / CONFIG), "-p", str(self._directory / PID)]
            options += ["-D", "-m", str(MEMORY_MIB), *handover]
            # If the host runs out of memory, the kernel ends HAProxy before guests and daemons.
            program = ["choom", "-n", "1000", "--", "unshare", "--mount", "sh", "-c", START_SCRIPT]
            program += ["start", str(self._directory), str(self.user), "haproxy"]
            arguments = netns.command_in_namespace(self.space, *program, *options)
            result = await self._env.offload(lambda: _start_daemon(*arguments))
            if result.status:
                alerts = [line for line in result.errors.splitlines() if "[ALERT]" in line]
                reason = " ".join(line.partition(" : ")[2] for line in alerts) or result.errors
                raise Unavailable("HaProxy", reason.replace(f"{self._directory}/", ""))
            self._silent_since_s = None
        else:
            self._signal(pid, signal.SIGUSR1)  # Existing connections continue.
            (self._directory / PID).unlink(missing_ok=True)
        for oldest in record.draining[:-DRAINING_MAX]:
            self._signal(oldest, signal.SIGTERM)

    async def _query(self, text: str) -> str:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(self._directory / SOCKET)
            with contextlib.closing(writer):
                check_listener(writer, self.user)
                writer.write(f"{text}\n".encode())
                # Statistics include the reason phrase of a member's response, which is any bytes.
                return re.sub(rb"[^\n -~]", b"?", await reader.read()).decode()

    async def observe(self) -> None:
        """Update `health` and the statistics. Raise OSError if HAProxy does not answer."""
        record, pid = self.record, self.pid()
        self._silent_since_s = self._silent_since_s or asyncio.get_running_loop().time()
        lines = (await self._query("show stat -1 5 -1")).splitlines() if pid else []
        self._silent_since_s = None
        if pid and lines[-1:] != [""]:
            raise ConnectionResetError("the statistics are incomplete")
        before = record.counters
        if pid != record.counted_pid:
            record.base, record.counted_pid = before, pid
        record.counters = {
            key: msgspec.structs.replace(counters, active_connections=0)
            for key, counters in before.items()
        }
        self.health = {}
        for row in csv.DictReader(lines):
            proxy, server, status = row["# pxname"], row["svname"], row["status"]
            if server == "FRONTEND":
                _, *base = msgspec.structs.astuple(record.base.get(proxy, Counters()))
                counted = (int(row[name] or 0) for name in COLUMNS)
                record.counters[proxy] = Counters(*map(sum, zip(counted, [0, *base], strict=True)))
            elif status.startswith("DOWN"):
                self.health[server] = ERROR
            elif row["check_status"] and row["check_status"].removeprefix("* ") != "INI":
                self.health.setdefault(server, DRAINING if row["weight"] == "0" else ONLINE)
        if record.counters != before:
            self._save()

    async def _stop(self) -> None:
        pids = [*self.record.draining, self.pid()]
        while pids := list(filter(self._is_running, pids)):
            for pid in pids:
                self._signal(pid, signal.SIGKILL)
            await asyncio.sleep(STOP_POLL_S)

    async def remove(self) -> None:
        """Stop all processes and delete the files."""
        await self._stop()
        if self._directory.exists():
            shutil.rmtree(self._directory)


def _start_daemon(*arguments: str) -> command.CommandResult:
    """Run a command that forks a daemon, and return when the command itself exits.

    `command.run` would wait for the daemon: uvloop leaves extra copies of the output pipes in its
    children, and HAProxy closes only its standard streams.
    """
    try:
        result = subprocess.run(  # noqa: S603
            arguments,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env={"PATH": command.PATH, "LC_ALL": "C"},
            start_new_session=True,
            timeout=command.TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise Unavailable("Slow", f"HAProxy did not start within {command.TIMEOUT_S:g} s") from None
    errors = result.stderr.decode("utf-8", "replace").strip()
    return command.CommandResult(result.returncode, result.stdout, errors)


def _monitored_servers(state: str, balancer: Balancer) -> str:
    """Return the lines of `show servers state` for the pools that still have a monitor.

    Without a monitor, a member that was down would never come up again.
    """
    monitored = {pool.id for pool in balancer.pools if pool.monitor}
    servers = (line.split()[:STATE_COLUMNS] for line in state.splitlines())
    monitored_rows = (
        row for row in servers if len(row) > 1 and row[1].partition(":")[0] in monitored
    )
    return "1\n" + "".join(" ".join(row) + "\n" for row in monitored_rows)
