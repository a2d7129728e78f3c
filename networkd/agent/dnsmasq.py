"""The dnsmasq of each network and of each router that advertises: files, start, reload, stop.

They are daemons of their own, so guests get their addresses while the agent is away; which one runs is known from its files in
`/run`, as the namespaces are. A process drops root, reads changed addresses again on SIGHUP without forgetting a lease, and is
started again only when ranges change, or when an address is leased to a MAC that has it no more; once a minute at most also when nobody
has it, because names of leases are answered for as long as they last.

Whatever moment an agent dies at, the next one sees what its processes have read: one that is to read another configuration is ended before
that is written, and `read` says which of the other files it has been told of.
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
CONFIG, LEASES, PID, LOG, READ = "config", "leases", "pid", "log", "read"
USERS = ("dnsmasq", "nobody")
GENERAL = (
    "no-hosts",
    "no-resolv",
    "no-negcache",
    "bind-dynamic",
    "except-interface=lo",
    "quiet-dhcp",
    "quiet-dhcp6",
    "quiet-ra",
)
LINES = {"hosts": "dhcp-hostsfile", "options": "dhcp-optsfile", "names": "addn-hosts"}
STOP_S, LOOK_S = 2.0, 0.01
LOG_BYTES_MAX = 1 << 20


def user() -> str:
    """Whom a dnsmasq becomes once it has its sockets."""
    for name in USERS:
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name).pw_name
    return "root"


def configuration(service: Service, directory: Path) -> str:
    """The whole configuration of one."""
    lines = [
        *GENERAL,
        f"user={user()}",
        f"pid-file={directory / PID}",
        f"log-facility={directory / LOG}",
        f"dhcp-leasefile={directory / LEASES}",
        *(f"{LINES[name]}={directory / name}" for name in service.files),
        *service.config,
    ]
    return "".join(f"{line}\n" for line in lines)


def parse_leases(text: str) -> set[tuple[str, str]]:
    """(MAC, address) of each IPv4 lease in dnsmasq's file."""
    rows = (line.split() for line in text.splitlines())
    return {(row[1], row[2]) for row in rows if len(row) == 5 and row[1].count(":") == 5}


def of_nobody(text: str, wanted: Iterable[tuple[str, str]]) -> set[str]:
    """Addresses of both versions that are leased in dnsmasq's file and belong to nobody any more."""
    rows = (line.split() for line in text.splitlines())
    return {row[2] for row in rows if len(row) == 5} - {address for _, address in wanted}


def in_the_way(held: set[tuple[str, str]], wanted: Iterable[tuple[str, str]]) -> set[str]:
    """Addresses that are leased to a MAC but belong to another."""
    owners: dict[str, set[str]] = {}
    for mac, address in wanted:
        owners.setdefault(address, set()).add(mac)
    return {address for mac, address in held if address in owners and mac not in owners[address]}


def text_of(path: Path) -> str:
    """What is in a file; nothing when it is not there."""
    with contextlib.suppress(FileNotFoundError):
        return path.read_text()
    return ""


def replace(path: Path, text: str) -> bool:
    """Write a file whole, or not at all; False when it was like that already."""
    if path.exists() and text_of(path) == text:
        return False
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_text(text)
    temporary.chmod(0o644)
    temporary.replace(path)
    return True


def process_of(directory: Path) -> int | None:
    """The running process of a directory."""
    try:
        pid = int((directory / PID).read_text())
        command_line = Path(f"/proc/{pid}/cmdline").read_bytes()
    except (OSError, ValueError):
        return None
    return pid if str(directory / CONFIG).encode() in command_line else None


def is_within(pid: int, space: str) -> bool:
    """A process is in the namespace that has this name now."""
    try:
        return Path(f"/proc/{pid}/ns/net").stat().st_ino == netns.path_of(space).stat().st_ino
    except OSError:
        return False


class Dnsmasqs:
    """All of one host."""

    def __init__(self, env: Env, host_space: str, root: Path = ROOT) -> None:
        self._env = env
        self._root = root / host_space
        self._running: frozenset[str] = frozenset()  # as far as is known

    def _must_begin_anew(self, service: Service, *, full: bool) -> bool:
        """The configuration is another one, a lease has to go, or the process is in a namespace that somebody removed."""
        directory = self._root / service.id
        pid = process_of(directory)
        if pid is not None and not is_within(pid, service.space):
            return True
        if text_of(directory / CONFIG) != configuration(service, directory):
            return True
        return bool(self._stale(service, full=full))

    def _stale(self, service: Service, *, full: bool) -> set[str]:
        """Addresses whose leases have to go."""
        text = text_of(self._root / service.id / LEASES)
        found = in_the_way(parse_leases(text), service.leases)
        return found | of_nobody(text, service.leases) if full else found

    def _write(self, service: Service) -> str:
        """Write what differs; the fingerprint of what is read again on SIGHUP."""
        directory = self._root / service.id
        directory.mkdir(parents=True, exist_ok=True, mode=0o755)
        changed = [replace(directory / name, text) for name, text in service.files.items()]
        if any(changed):
            (directory / READ).unlink(missing_ok=True)
        replace(directory / CONFIG, configuration(service, directory))
        return digest("\0".join(service.files.values()))

    async def settle(self, services: dict[str, Service], *, full: bool = False) -> dict[str, str]:
        """Make the running ones the wanted ones; what failed, by id. `full`: leases of nobody go, too."""
        faults: dict[str, str] = {}
        for one in self._directories() - services.keys():
            await self.stop(one)
            shutil.rmtree(self._root / one, ignore_errors=True)
        for service in services.values():
            try:
                await self._settle_one(service, full=full)
            except (RingstackError, OSError) as error:
                faults[service.id] = f"dnsmasq: {error}"
        self._running = frozenset(services.keys() - faults.keys())
        return faults

    async def disturbed(self) -> bool:
        """One of those that ran has ended."""
        running = self._running
        return await self._env.offload(
            lambda: any(process_of(self._root / one) is None for one in running)
        )

    def _directories(self) -> set[str]:
        with contextlib.suppress(FileNotFoundError):
            return {one.name for one in self._root.iterdir() if one.is_dir()}
        return set()

    async def _settle_one(self, service: Service, *, full: bool) -> None:
        if await self._env.offload(partial(self._must_begin_anew, service, full=full)):
            await self.stop(service.id)
        files = await self._env.offload(lambda: self._write(service))
        pid, read = process_of(self._root / service.id), self._root / service.id / READ
        if pid is not None:
            if text_of(read) != files:
                os.kill(pid, signal.SIGHUP)
                replace(read, files)
            return
        self._purge(service)
        done = await command.run(
            *netns.tool(service.space, "dnsmasq", f"--conf-file={self._root / service.id / CONFIG}")
        )
        if done.status:
            raise Unavailable("Dnsmasq", done.errors[:500] or f"status {done.status}")
        replace(read, files)

    def _purge(self, service: Service) -> None:
        """Take leases that have to go out of the file; nobody has it open."""
        path = self._root / service.id / LEASES
        if away := self._stale(service, full=True):
            lines = text_of(path).splitlines()
            kept = [line for line in lines if not away.intersection(line.split()[2:3])]
            replace(path, "".join(f"{line}\n" for line in kept))

    def bound_logs(self) -> None:
        """Begin long logs anew: guests cause lines as fast as they ask for addresses, and `/run` is memory."""
        for path in self._root.glob(f"*/{LOG}"):
            with contextlib.suppress(OSError):
                if path.stat().st_size > LOG_BYTES_MAX:
                    os.truncate(path, 0)  # dnsmasq appends

    async def stop(self, service_id: str) -> None:
        """End a process; what it has leased stays in its file."""
        pid = process_of(self._root / service_id)
        if pid is None:
            return
        os.kill(pid, signal.SIGTERM)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + STOP_S
        while process_of(self._root / service_id) == pid:
            if loop.time() > deadline:
                os.kill(pid, signal.SIGKILL)
                deadline += STOP_S
            await asyncio.sleep(LOOK_S)

    async def stop_all(self) -> None:
        """End them all and forget their files."""
        for one in self._directories():
            await self.stop(one)
        shutil.rmtree(self._root, ignore_errors=True)
