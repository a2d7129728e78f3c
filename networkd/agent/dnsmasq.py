"""Management of the dnsmasq process of each network and each advertising router.

The processes are independent daemons, so guests still get addresses while the agent is down. As
with namespaces, files in `/run` record which ones are running. Each process drops root and reloads
changed addresses on SIGHUP without losing leases.

A process restarts only if its ranges change, or if an address is leased to a MAC that no longer
owns it. At most once a minute, it also restarts if a leased address has no owner, because dnsmasq
resolves a lease's name until the lease expires.

After a crash at any point, the next agent can determine which files each process has loaded. A
process is stopped before its new configuration is written, and the `read` file records the version
of the other files that it was signalled to load.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import shutil
import signal
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from core.env import Env
from core.errors import RingstackError, Unavailable
from core.runtime import command
from networkd.agent import netns
from networkd.plan.names import digest
from networkd.plan.plan import Service

ROOT = Path("/run/ringstack")
CONFIG, LEASES, PID, LOG, LOADED = "config", "leases", "pid", "log", "read"
USERS = ("dnsmasq", "nobody")
COMMON_OPTIONS = (
    "no-hosts",
    "no-resolv",
    "no-negcache",
    "bind-dynamic",
    "except-interface=lo",
    "quiet-dhcp",
    "quiet-dhcp6",
    "quiet-ra",
)
FILE_OPTIONS = {"hosts": "dhcp-hostsfile", "options": "dhcp-optsfile", "names": "addn-hosts"}
STOP_TIMEOUT_S, POLL_INTERVAL_S = 2.0, 0.01
LOG_BYTES_MAX = 1 << 20


def user() -> str:
    """Return the user that dnsmasq switches to after opening its sockets."""
    for name in USERS:
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name).pw_name
    return "root"


def configuration(service: Service, directory: Path) -> str:
    """Return the complete configuration file of one dnsmasq process."""
    lines = [
        *COMMON_OPTIONS,
        f"user={user()}",
        f"pid-file={directory / PID}",
        f"log-facility={directory / LOG}",
        f"dhcp-leasefile={directory / LEASES}",
        *(f"{FILE_OPTIONS[name]}={directory / name}" for name in service.files),
        *service.config,
    ]
    return "".join(f"{line}\n" for line in lines)


def parse_leases(text: str) -> set[tuple[str, str]]:
    """Return (MAC, address) for each IPv4 lease in a dnsmasq lease file."""
    rows = (line.split() for line in text.splitlines())
    return {(row[1], row[2]) for row in rows if len(row) == 5 and row[1].count(":") == 5}


def orphaned_leases(text: str, assignments: Iterable[tuple[str, str]]) -> set[str]:
    """Return the addresses in a dnsmasq lease file that are no longer assigned to any port.

    `text` is the file's content, and `assignments` holds the current (MAC, address) pairs.
    """
    rows = (line.split() for line in text.splitlines())
    return {row[2] for row in rows if len(row) == 5} - {address for _, address in assignments}


def conflicting_leases(
    leases: set[tuple[str, str]], assignments: Iterable[tuple[str, str]]
) -> set[str]:
    """Return the addresses that are leased to one MAC but assigned to another."""
    owners: dict[str, set[str]] = {}
    for mac, address in assignments:
        owners.setdefault(address, set()).add(mac)
    return {address for mac, address in leases if address in owners and mac not in owners[address]}


def read_text_or_empty(path: Path) -> str:
    """Return the contents of a file, or an empty string if it does not exist."""
    with contextlib.suppress(FileNotFoundError):
        return path.read_text()
    return ""


def replace_file(path: Path, text: str) -> bool:
    """Replace a file atomically. Return False if it already had this content."""
    if path.exists() and read_text_or_empty(path) == text:
        return False
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_text(text)
    temporary.chmod(0o644)
    temporary.replace(path)
    return True


def find_pid(directory: Path) -> int | None:
    """Return the PID of the dnsmasq running for a directory, or None."""
    try:
        pid = int((directory / PID).read_text())
        command_line = Path(f"/proc/{pid}/cmdline").read_bytes()
    except (OSError, ValueError):
        return None
    return pid if str(directory / CONFIG).encode() in command_line else None


def is_in_namespace(pid: int, space: str) -> bool:
    """Return True if a process is in the namespace that currently has this name."""
    try:
        return Path(f"/proc/{pid}/ns/net").stat().st_ino == netns.path_of(space).stat().st_ino
    except OSError:
        return False


class Dnsmasqs:
    """The dnsmasq processes of one host."""

    def __init__(self, env: Env, host_space: str, root: Path = ROOT) -> None:
        self._env = env
        self._root = root / host_space
        # Services that were running after the last pass.
        self._running: frozenset[str] = frozenset()

    def _needs_restart(self, service: Service, *, full: bool) -> bool:
        """Return True if the configuration changed, a lease is stale or the namespace is gone."""
        directory = self._root / service.id
        pid = find_pid(directory)
        if pid is not None and not is_in_namespace(pid, service.space):
            return True
        if read_text_or_empty(directory / CONFIG) != configuration(service, directory):
            return True
        return bool(self._stale_leases(service, full=full))

    def _stale_leases(self, service: Service, *, full: bool) -> set[str]:
        """Return the addresses whose leases must be removed."""
        text = read_text_or_empty(self._root / service.id / LEASES)
        conflicting = conflicting_leases(parse_leases(text), service.leases)
        return conflicting | orphaned_leases(text, service.leases) if full else conflicting

    def _write(self, service: Service) -> str:
        """Write the changed files and return a digest of those that SIGHUP reloads."""
        directory = self._root / service.id
        directory.mkdir(parents=True, exist_ok=True, mode=0o755)
        changed = [replace_file(directory / name, text) for name, text in service.files.items()]
        if any(changed):
            (directory / LOADED).unlink(missing_ok=True)
        replace_file(directory / CONFIG, configuration(service, directory))
        return digest("\0".join(service.files.values()))

    async def reconcile(
        self, services: dict[str, Service], *, full: bool = False
    ) -> dict[str, str]:
        """Start, reload and stop processes to match `services`, and return errors by ID.

        If `full` is true, leases of addresses without an owner are also removed.
        """
        faults: dict[str, str] = {}
        for service_id in self._directories() - services.keys():
            try:
                await self.stop(service_id)
                shutil.rmtree(self._root / service_id, ignore_errors=True)
            except Unavailable as error:
                faults[service_id] = f"dnsmasq: {error}"
        for service in services.values():
            try:
                await self._reconcile_service(service, full=full)
            except (RingstackError, OSError) as error:
                faults[service.id] = f"dnsmasq: {error}"
        self._running = frozenset(services.keys() - faults.keys())
        return faults

    async def has_drifted(self) -> bool:
        """Return True if a process that was running has exited."""
        running = self._running
        return await self._env.offload(
            lambda: any(find_pid(self._root / service_id) is None for service_id in running)
        )

    def _directories(self) -> set[str]:
        with contextlib.suppress(FileNotFoundError):
            return {path.name for path in self._root.iterdir() if path.is_dir()}
        return set()

    async def _reconcile_service(self, service: Service, *, full: bool) -> None:
        if await self._env.offload(partial(self._needs_restart, service, full=full)):
            await self.stop(service.id)
        files_digest = await self._env.offload(lambda: self._write(service))
        pid, loaded_path = find_pid(self._root / service.id), self._root / service.id / LOADED
        if pid is not None:
            if read_text_or_empty(loaded_path) != files_digest:
                os.kill(pid, signal.SIGHUP)
                replace_file(loaded_path, files_digest)
            return
        self._purge_leases(service)
        result = await command.run(
            *netns.command_in_namespace(
                service.space, "dnsmasq", f"--conf-file={self._root / service.id / CONFIG}"
            )
        )
        if result.status:
            raise Unavailable("Dnsmasq", result.errors[:500] or f"status {result.status}")
        replace_file(loaded_path, files_digest)

    def _purge_leases(self, service: Service) -> None:
        """Remove stale leases from the lease file. The process must be stopped."""
        path = self._root / service.id / LEASES
        if stale := self._stale_leases(service, full=True):
            lines = read_text_or_empty(path).splitlines()
            remaining = [line for line in lines if not stale.intersection(line.split()[2:3])]
            replace_file(path, "".join(f"{line}\n" for line in remaining))

    def truncate_logs(self) -> None:
        """Truncate large logs.

        Every address request from a guest can add lines, and `/run` is held in memory.
        """
        for path in self._root.glob(f"*/{LOG}"):
            with contextlib.suppress(OSError):
                if path.stat().st_size > LOG_BYTES_MAX:
                    # This is safe because dnsmasq opens the log in append mode.
                    os.truncate(path, 0)

    async def stop(self, service_id: str) -> None:
        """Stop a process, leaving its leases in the lease file.

        Raises:
            Unavailable: The process is stuck in the kernel.
        """
        directory = self._root / service_id
        for number in (signal.SIGTERM, signal.SIGKILL):
            if (pid := find_pid(directory)) is None:
                return
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                os.kill(pid, number)
                async with asyncio.timeout(STOP_TIMEOUT_S):
                    while find_pid(directory) == pid:  # noqa: ASYNC110 - not a child process
                        await asyncio.sleep(POLL_INTERVAL_S)
        if (pid := find_pid(directory)) is not None:
            raise Unavailable("Dnsmasq", f"process {pid} does not exit after SIGKILL")

    async def stop_all(self) -> None:
        """Stop all processes and delete their files."""
        await asyncio.gather(*map(self.stop, self._directories()))
        shutil.rmtree(self._root, ignore_errors=True)
