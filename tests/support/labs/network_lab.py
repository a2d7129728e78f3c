"""A multi-host network lab on one machine, with real agents and a scripted API.

Each host is a network namespace with its own agent. Each guest is a namespace whose `eth0` this
process bridges to the agent's tap device, as QEMU would. The machine's own network is never
touched.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import msgspec

from core import limits
from core.auth import keyring
from core.http.message import Request, Response
from core.installation import Config, Installation, Secrets
from core.real import RealEnv, make_directory
from core.rpc.link import FrameServer
from core.rpc.service_server import ServiceCalls
from core.runtime.netns import host_namespace, list_namespaces
from core.settings.network import NetworkSettings
from networkd.agent import prerequisites, tap
from networkd.agent.netns import call_in_namespace, command_in_namespace
from networkd.contract import HostReport, HostState
from ringstack.noded import primary
from tests.support import load_clock, tool_install

ROOT = Path(__file__).parents[3]
TOOLS = {"busybox": "busybox-static", "nc": "netcat-openbsd", "ping": "iputils-ping"}
API_PORT = 5000
LABS = itertools.count(1)  # Numbers this process's labs, of which several may exist at once.
NODE_PORT = 7100
SCRIPT = """#!/bin/sh
[ "$1" = bound ] || exit 0
ip -4 addr flush dev $interface; ip addr add $ip/$mask dev $interface
[ -n "$mtu" ] && ip link set $interface mtu $mtu
echo "$dns" > $HERE.dns
set -- $staticroutes
while [ $# -ge 2 ]; do
  [ "$2" = 0.0.0.0 ] && ip route replace $1 dev $interface || ip route replace $1 via $2
  shift 2
done
"""


def missing() -> set[str]:
    """Return the missing Debian packages that the agent and these tests need."""
    package_by_program = {**prerequisites.PROGRAMS, **TOOLS}
    return {
        package for program, package in package_by_program.items() if shutil.which(program) is None
    }


def install() -> None:
    """Install the Debian packages that the agent and these tests need, or skip without root."""
    tool_install.require_root("create network namespaces")
    tool_install.debian(missing)


def run(*command: str, check: bool = True, timeout_s: float = 20.0) -> str:
    """Run a command and return its output."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    assert not check or result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def until(condition: Callable[[], Any], timeout_s: float = 10.0, what: str = "") -> Any:
    """Poll a function until it returns a true value, and return that value."""
    deadline = load_clock.now_s() + timeout_s
    while not (value := condition()):
        assert load_clock.now_s() < deadline, f"{what or condition} took too long"
        time.sleep(0.02)
    return value


class Api:
    """The parts of the Networking and Compute APIs that an agent uses, on its socket."""

    def __init__(self, installation: Installation) -> None:
        self.state: HostState | None = None
        self.report: HostReport | None = None
        self.questions: list[tuple[str, str, dict[str, str]]] = []
        self.compute_up = True
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self._changed = asyncio.Event()
        self._server = asyncio.run_coroutine_threadsafe(self._listen(installation), self._loop)

    async def _listen(self, installation: Installation) -> FrameServer:
        calls = ServiceCalls(self._answer)
        server = FrameServer(RealEnv(1), installation.secrets().cluster_key, calls.handle)
        make_directory(installation.run)
        await server.listen(installation.api_socket)
        return server

    def set_desired_state(self, state: HostState) -> None:
        """Set the desired state and wake the agent's long poll."""
        self.state = state
        self._loop.call_soon_threadsafe(self._wake)

    def _wake(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def _answer(self, request: Request) -> Response:
        if request.path.startswith("/compute/metadata/"):
            headers = {name.decode(): value.decode() for name, value in request.headers.items()}
            self.questions.append((request.method, request.path, headers))
            if not self.compute_up:
                return Response(503)
            return Response(200, (), json.dumps({"path": request.path}).encode())
        if request.method == "POST":
            body = await request.body.read_all(limits.FRAME_BYTES_MAX)
            self.report = msgspec.json.decode(body, type=HostReport)
            return Response(204)
        return await self._state(parse_qs(request.query))

    async def _state(self, query: dict[str, list[str]]) -> Response:
        if self.report is None:
            return Response(404)
        known_version, wait_s = query.get("seen", [""])[0], float(query["wait_s"][0])
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while self.state is None or self.state.version == known_version:
                    await self._changed.wait()
        return Response(200, (), msgspec.json.encode(self.state or HostState("0", "")))

    async def _end(self) -> None:
        self._server.result().close()
        waiting = asyncio.all_tasks() - {asyncio.current_task()}
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)

    def close(self) -> None:
        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result(10)
        self._loop.call_soon_threadsafe(self._loop.stop)


class Cables:
    """A thread that forwards frames in both directions between pairs of taps."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._stop = False
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._carry, daemon=True)
        self._thread.start()

    def connect(self, first: int, other: int) -> None:
        """Connect two taps, given their file descriptors."""
        with self._lock:
            self._selector.register(first, selectors.EVENT_READ, other)
            self._selector.register(other, selectors.EVENT_READ, first)

    def cut(self, first: int, other: int) -> None:
        """Disconnect two taps and close their descriptors."""
        with self._lock:
            for file in (first, other):
                self._selector.unregister(file)
                os.close(file)

    def _carry(self) -> None:
        while not self._stop:
            ready = self._selector.select(0.05)
            with self._lock:
                for key, _ in ready:
                    self._drain(key.fd, key.data)

    @staticmethod
    def _drain(source: int, target: int) -> None:
        for _ in range(64):
            try:
                frame = os.read(source, 65_536)
            except OSError:
                return
            # The tap is down or full, so the frame is dropped.
            with contextlib.suppress(OSError):
                os.write(target, frame)

    def close(self) -> None:
        self._stop = True
        self._thread.join()


class Guest:
    """A network namespace that acts as a guest."""

    def __init__(self, lab: Lab, host: Host, name: str, port_id: str, mac: str) -> None:
        self.name = f"{lab.prefix}-{name}"
        self.lab, self.host, self.port_id, self.mac = lab, host, port_id, mac
        run("ip", "netns", "add", self.name)
        lab.namespaces.append(self.name)
        self._own = call_in_namespace(self.name, lambda: tap.open_tap("eth0"))
        self._files: tuple[int, int] | None = None
        self("ip", "link", "set", "lo", "up")
        self("ip", "link", "set", "eth0", "address", mac, "up")

    def plug(self) -> None:
        """Wait for the agent to create the port's tap, and connect to it."""
        device = f"tap{self.port_id[:11]}"
        until(lambda: self.host.wired(self.port_id), what=f"{device} of {self.name}")
        host_tap = call_in_namespace(self.host.space, lambda: tap.open_tap(device))
        self._files = (self._own, host_tap)
        self.lab.cables.connect(*self._files)

    def unplug(self) -> None:
        if self._files:
            self.lab.cables.cut(*self._files)
            self._files = None

    def __call__(self, *command: str, check: bool = True, timeout_s: float = 20.0) -> str:
        return run(*command_in_namespace(self.name, *command), check=check, timeout_s=timeout_s)

    def dhcp(self) -> str:
        """Run a DHCP client and return the address that the guest obtained."""
        client = ("busybox", "udhcpc", "-i", "eth0", "-n", "-q", "-f", "-t", "5", "-T", "1")
        options = ("-O", "staticroutes", "-O", "mtu", "-s", str(self.lab.script))
        self(*client, *options)
        return self.address()

    def address(self) -> str:
        words = self("ip", "-4", "-o", "addr", "show", "eth0").split()
        return words[3] if len(words) > 3 else ""

    def pings(self, address: str, *options: str) -> bool:
        """Return True if one of two pings gets a reply within a second."""
        command = command_in_namespace(self.name, "ping", "-q", "-W", "1", *options)
        tries = ("-c", "2", "-i", "0.2", address)
        return subprocess.run((*command, *tries), capture_output=True, check=False).returncode == 0

    def reaches(self, address: str, port: int) -> bool:
        """Return True if a TCP connection succeeds."""
        command = ("nc", "-z", "-w", "1", address, str(port))
        result = subprocess.run(
            command_in_namespace(self.name, *command), capture_output=True, check=False
        )
        return result.returncode == 0

    def serve(self, port: int) -> None:
        """Listen on a TCP port, accepting all connections and discarding their data."""
        listener = call_in_namespace(self.name, lambda: socket.create_server(("0.0.0.0", port)))
        self.lab.listeners.append(listener)

        def drain(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                while connection.recv(65_536):
                    pass

        def accept() -> None:
            with contextlib.suppress(OSError):  # The listener is closed with the lab.
                while True:
                    connection, _ = listener.accept()
                    threading.Thread(target=drain, args=(connection,), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()

    def start(self, *command: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start a background process that ends with the lab."""
        options.setdefault("stdin", subprocess.DEVNULL)
        options.setdefault("stdout", subprocess.DEVNULL)
        process = subprocess.Popen(
            command_in_namespace(self.name, *command), stderr=subprocess.DEVNULL, **options
        )
        self.lab.processes.append(process)
        return process


class Host:
    """A simulated machine with a namespace, a data directory, an API and an agent."""

    def __init__(self, lab: Lab, name: str, address: str) -> None:
        self.lab, self.name, self.address = lab, name, address
        self.machine = f"{lab.prefix}-{name}"
        run("ip", "netns", "add", self.machine)
        lab.namespaces.append(self.machine)
        run("ip", "-n", self.machine, "link", "set", "lo", "up")
        self.installation = Installation(lab.directory / name)
        self._write()
        self.space = host_namespace(self.installation)
        self.api = Api(self.installation)
        self.agent: subprocess.Popen[bytes] | None = None

    def _write(self) -> None:
        make_directory(self.installation.data)
        config = Config(
            installation="lab",
            listen="127.0.0.1",
            object_port=8080,
            api_port=API_PORT,
            region="lab",
            domains=(),
            proxy_count=1,
            node=self.name,
            cluster_listen=f"{self.address}:{NODE_PORT}",
            network=NetworkSettings(tunnel_address=self.address, tunnel_device="under"),
        )
        self.installation.write(
            config, Secrets(b"k" * 32, b"t" * 32, "a", "s", "u", "k", "account")
        )
        keyring.create(self.installation.keys, RealEnv())
        primary.create_cluster(self.installation, config)

    def start(self) -> None:
        """Start the agent in the machine's namespace."""
        with (self.lab.directory / f"{self.name}.log").open("ab") as log:
            self.agent = subprocess.Popen(
                (
                    *command_in_namespace(self.machine, sys.executable),
                    *("-m", "networkd.agent.main", "--data", str(self.installation.data)),
                ),
                cwd=ROOT,
                stderr=log,
                stdin=subprocess.DEVNULL,
            )

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Stop only the agent, leaving its networks in place."""
        assert self.agent is not None
        self.agent.send_signal(number)
        self.agent.wait(10)
        self.agent = None

    def set_desired_state(self, state: HostState, timeout_s: float = 60.0) -> HostReport:
        """Set the desired state and return the agent's report for it."""
        self.api.set_desired_state(state)
        report = until(
            lambda: (latest := self.api.report) and latest.version == state.version and latest,
            timeout_s,
            f"{state.version} of {self.name} ({self.log()})",
        )
        assert isinstance(report, HostReport)
        return report

    def log(self) -> str:
        path = self.lab.directory / f"{self.name}.log"
        return path.read_text()[-2000:] if path.exists() else ""

    def wired(self, port_id: str) -> bool:
        return self.api.report is not None and port_id in self.api.report.ports

    def dnsmasqs(self) -> list[int]:
        """Return the PIDs of the running dnsmasq processes (DHCP and advertisements)."""
        pids = (
            int(pid_file.read_text())
            for pid_file in Path("/run/ringstack", self.space).glob("*/pid")
        )
        return sorted(pid for pid in pids if Path(f"/proc/{pid}/exe").exists())

    def clean(self) -> None:
        """Run the network cleanup that `ringstack down` performs."""
        run(
            *command_in_namespace(self.machine, sys.executable),
            *("-m", "networkd.agent.cleanup", "--data", str(self.installation.data)),
        )


class Lab:
    """All hosts, guests and processes of one test."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.prefix = f"lab{os.getpid()}-{next(LABS)}"
        self.namespaces: list[str] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self.hosts: list[Host] = []
        self.listeners: list[socket.socket] = []
        self.guests: list[Guest] = []
        self.cables = Cables()
        self.script = directory / "dhcp.sh"
        self.script.write_text(SCRIPT.replace("$HERE", str(directory / "guest")))
        self.script.chmod(0o755)

    def host(self, name: str, address: str) -> Host:
        new_host = Host(self, name, address)
        self.hosts.append(new_host)
        return new_host

    def join(self, first: Host, other: Host) -> None:
        """Connect two machines with a veth pair that carries the tunnels."""
        run(
            *("ip", "-n", first.machine, "link", "add", "under", "mtu", "1600", "type", "veth"),
            *("peer", "name", "under", "netns", other.machine),
        )
        for host in (first, other):
            run("ip", "-n", host.machine, "addr", "add", f"{host.address}/24", "dev", "under")
            run("ip", "-n", host.machine, "link", "set", "under", "mtu", "1600", "up")

    def guest(self, host: Host, name: str, port_id: str, mac: str) -> Guest:
        new_guest = Guest(self, host, name, port_id, mac)
        self.guests.append(new_guest)
        return new_guest

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        for listener in self.listeners:
            with contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        for guest in self.guests:
            guest.unplug()
        self.cables.close()
        for host in self.hosts:
            if host.agent is not None:
                host.stop(signal.SIGKILL)
            host.api.close()
            host.clean()
        for name in self.namespaces:
            run("ip", "netns", "del", name, check=False)

    def remaining_namespaces(self) -> list[str]:
        """Return the hosts' namespaces that still exist."""
        return [name for host in self.hosts for name in list_namespaces(host.space)]


@contextlib.contextmanager
def laboratory(directory: Path) -> Iterator[Lab]:
    """Provide a lab and always remove it afterwards."""
    install()
    lab = Lab(directory)
    try:
        yield lab
    finally:
        lab.close()
