"""The lab's controller emulators: their installation, and their processes.

sushy-emulator (Redfish) and virtualbmc (IPMI) run from a virtual environment of their own, because
the cloud does not need their dependencies. Both listen on the loopback address only.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from computed.agent.domain_xml import OVMF
from computed.agent.libvirt_loader import PACKAGE, system_directory
from core.errors import Unavailable
from core.runtime.system_packages import install_advice
from ringstack.machine.compute_prerequisites import run_with_progress

CACHE = Path("/var/cache/ringstack")
SYSTEM_PYTHON = "/usr/bin/python3"  # The system's libvirt binding is built for this interpreter.
# The complete list. virtualbmc's daemon is not used, so its other dependencies are omitted.
REQUIREMENTS = """
    bcrypt==5.1.0 blinker==1.9.0 certifi==2026.10.19.post1 cffi==2.1.1 charset-normalizer==3.5.3
    click==8.5.1 cryptography==51.0.1 Flask==3.1.3 idna==3.22 itsdangerous==2.2.0 Jinja2==3.1.6
    MarkupSafe==3.0.4 pbr==7.1.3 pycparser==3.12 pyghmi==1.6.20 python-dateutil==4.0.0
    requests==2.34.2 sushy-tools==2.2.0 tenacity==9.2.1 tzdata==2026.6 urllib3==2.8.1
    virtualbmc==3.3.0 WebOb==1.8.11 Werkzeug==3.1.9 legacy-cgi==2.6.4
"""
ENVIRONMENT = CACHE / f"lab-{hashlib.sha256(REQUIREMENTS.encode()).hexdigest()[:12]}"
SEABIOS = "/usr/share/seabios/bios-256k.bin"
ADDRESS, USER = "127.0.0.1", "admin"
START_TIMEOUT_S, POLL_INTERVAL_S = 60.0, 0.1
# The arguments are the PID file, which identifies the process, and the parameters of the emulator.
REDFISH_PROGRAM = """
import bcrypt, logging, os, sys
from sushy_tools.emulator.main import main
_, _, users, config, user = sys.argv
with open(users, "w") as file:
    digest = bcrypt.hashpw(os.environ["PASSWORD"].encode(), bcrypt.gensalt(4))
    file.write(f"{user}:{digest.decode()}\\n")
logging.getLogger("werkzeug").setLevel(logging.WARNING)
sys.argv[1:] = ["--config", config]
main()
"""
IPMI_PROGRAM = """
import os, sys
from virtualbmc.vbmc import VirtualBMC
_, _, user, port, address, domain, uri = sys.argv
VirtualBMC(user, os.environ["PASSWORD"], int(port), address, domain, uri).listen()
"""


def install(report: Callable[[str], None]) -> None:
    """Create the emulators' virtual environment unless it exists, or raise Unavailable."""
    CACHE.mkdir(parents=True, exist_ok=True)
    stamp = ENVIRONMENT / "installed"
    with (CACHE / "lab.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if stamp.exists():
            return
        if (binding := system_directory()) is None:
            raise Unavailable("NoLibvirt", f"the emulators need libvirt: {install_advice(PACKAGE)}")
        shutil.rmtree(ENVIRONMENT, ignore_errors=True)
        pip = [f"{ENVIRONMENT}/bin/pip", "install", "--no-deps", "--only-binary=:all:"]
        try:
            run_with_progress([SYSTEM_PYTHON, "-m", "venv", str(ENVIRONMENT)], report)
            run_with_progress([*pip, *REQUIREMENTS.split()], report)
        except subprocess.CalledProcessError as error:
            output = error.stderr.strip() or error.output.decode(errors="replace").strip()
            text = f"could not install sushy-tools and virtualbmc: {output[-400:]}"
            raise Unavailable("NoEmulators", text) from error
        packages = next(ENVIRONMENT.glob("lib/python*/site-packages"))
        for module in binding.glob("libvirt*.*"):
            (packages / module.name).symlink_to(module)
        stamp.touch()


def free_port(kind: socket.SocketKind) -> int:
    """Return an unused TCP or UDP port of the loopback address."""
    with socket.socket(type=kind) as probe:
        probe.bind((ADDRESS, 0))
        return int(probe.getsockname()[1])


class Emulators:
    """The emulator processes of one lab. Each has a name, a PID file and a log in `directory`."""

    def __init__(self, directory: Path, libvirt_uri: str) -> None:
        self._directory, self._libvirt_uri = directory, libvirt_uri

    def pid(self, name: str) -> int:
        """Return the PID of an emulator, or 0 if it is not running."""
        pid_file = self._directory / f"{name}.pid"
        try:
            pid = int(pid_file.read_text())
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except (OSError, ValueError):
            return 0
        return pid if bytes(pid_file) in arguments else 0

    def start_redfish(self, name: str, port: int, password: str) -> None:
        """Start the Redfish service of all machines unless it is running, or raise Unavailable."""
        users, config = self._directory / "users", self._directory / "redfish.conf"
        settings = {
            "LISTEN_IP": ADDRESS,
            "LISTEN_PORT": port,
            "AUTH_FILE": str(users),
            "LIBVIRT_URI": self._libvirt_uri,
            "STATE_DIR": str(self._directory),
            "BOOT_LOADER_MAP": {"UEFI": {"x86_64": OVMF.code}, "Legacy": {"x86_64": SEABIOS}},
            "SECURE_BOOT_DISABLED_NVRAM": OVMF.variables,
        }
        self._directory.mkdir(exist_ok=True)
        lines = (f"SUSHY_EMULATOR_{key} = {value!r}\n" for key, value in settings.items())
        config.write_text("".join(lines))
        arguments = (str(users), str(config), USER)
        self._start(name, REDFISH_PROGRAM, arguments, {"PASSWORD": password}, ("tcp", port))

    def start_ipmi(self, machine: str, port: int, password: str) -> None:
        """Start the IPMI controller of a machine unless it is running, or raise Unavailable."""
        arguments = (USER, str(port), ADDRESS, machine, self._libvirt_uri)
        self._start(machine, IPMI_PROGRAM, arguments, {"PASSWORD": password}, ("udp", port))

    def _start(
        self,
        name: str,
        program: str,
        arguments: Sequence[str],
        variables: Mapping[str, str],
        listener: tuple[str, int],
    ) -> None:
        if self.pid(name):
            return
        if _is_bound(*listener):
            text = f"another program uses port {listener[1]} of the controller {name}: stop it"
            raise Unavailable("PortInUse", text)
        self._directory.mkdir(exist_ok=True)
        pid_file, log = self._directory / f"{name}.pid", self._directory / f"{name}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [f"{ENVIRONMENT}/bin/python", "-I", "-c", program, pid_file, *arguments],
                env={**variables, "TMPDIR": str(self._directory)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd="/",
                start_new_session=True,
            )
        pid_file.write_text(str(process.pid))
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while not _is_bound(*listener):
            if process.poll() is not None or time.monotonic() > deadline_s:
                process.kill()
                raise Unavailable("NoEmulator", f"the controller {name} did not start: see {log}")
            time.sleep(POLL_INTERVAL_S)

    def stop_all(self) -> None:
        """Kill all emulators. libvirt holds their state."""
        for pid_file in self._directory.glob("*.pid"):
            while pid := self.pid(pid_file.stem):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
                time.sleep(POLL_INTERVAL_S)


def _is_bound(protocol: str, port: int) -> bool:
    """Return True if a socket listens on a port; see proc_net(5)."""
    tables = Path("/proc/net").glob(f"{protocol}*")
    rows = (line.split() for table in tables for line in table.read_text().splitlines()[1:])
    return any(row[1].endswith(f":{port:04X}") and row[2].endswith(":0000") for row in rows)
