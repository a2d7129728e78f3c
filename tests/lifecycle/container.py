"""A Debian machine with its own systemd, disk and network, in a container of systemd-nspawn."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from sim.chaos.network import NAMESPACES, Network
from tests.lifecycle.waiting import until
from tests.support.packages import PATH

TIMEOUT_S = 900
# The script has a private mount namespace, so its mounts end with the container. Each systemd
# needs its own control group, in the unified hierarchy. The kernel removes only an empty group.
BOOT = """
base=$1 group=$2
shift 2
mkdir -p upper/root/.cache work root caches
mount -t overlay -o "lowerdir=$base,upperdir=upper,workdir=work" overlay root
rm -f root/etc/hostname
mount --bind "$(findmnt --first-only --noheadings --types cgroup2 --output TARGET)" /sys/fs/cgroup
mkdir -p "/sys/fs/cgroup/$group"
trap 'find "/sys/fs/cgroup/$group" -depth -type d -exec rmdir {} +' EXIT
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
(echo 0 >"/sys/fs/cgroup/$group/cgroup.procs" && exec systemd-nspawn "$@")
"""
NSPAWN_OPTIONS = (
    *("--boot", "--directory=root", "--register=no", "--keep-unit", "--console=read-only"),
    *("--link-journal=no", "--resolv-conf=off", "--capability=CAP_NET_ADMIN,CAP_IPC_LOCK"),
    "--system-call-filter=landlock_create_ruleset landlock_add_rule landlock_restrict_self",
)
# `ringstack ha install` leaves Debian's own database services disabled too.
MASKED_UNITS = (
    "postgresql.service",
    "postgresql@.service",
    "etcd.service",
    "haproxy.service",
    "timers.target",
)


class Container:
    """A running machine on `network`. Its disk starts as a copy of the directory `base`.

    `shared` lists directories of this host that the machine can read at the same paths. The
    machine's root user gets a private copy of `caches`, which holds built guest images.
    """

    def __init__(
        self, network: Network, parent: Path, base: Path, shared: Sequence[Path], caches: Path
    ) -> None:
        self.network, self.number = network, network.add_node()
        self.name, self.address = f"n{self.number}", network.address(self.number)
        self.directory = parent / self.name
        self.directory.mkdir()
        namespace = network.namespace(self.number)
        self._boot_command = [
            *("unshare", "--mount", "sh", "-ec", BOOT, "sh", str(base), namespace, *NSPAWN_OPTIONS),
            *(f"--machine={namespace}", f"--hostname={self.name}"),
            f"--network-namespace-path={NAMESPACES / namespace}",
            *(f"--bind-ro={path}" for path in shared),
            f"--overlay={caches}:{self.directory}/caches:/root/.cache/ringstack",
            *(["--bind=/dev/kvm"] if Path("/dev/kvm").exists() else []),
            *(f"systemd.mask={unit}" for unit in MASKED_UNITS),
        ]
        self._boot()

    def _boot(self) -> None:
        console = self.directory / "console.log"
        with console.open("wb") as log:
            self._nspawn = subprocess.Popen(
                self._boot_command,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

        def has_booted() -> bool:
            assert self._nspawn.poll() is None, console.read_text()
            return "Basic System" in console.read_text()

        until(has_booted, f"the boot of {self.name}")
        self._init_pid = _only_child(_only_child(self._nspawn.pid))
        self.attempt("systemctl", "is-system-running", "--wait")

    def reboot(self) -> None:
        """Shut the machine down through systemd, and wait until it has booted again."""
        os.kill(self._init_pid, signal.SIGRTMIN + 4)  # See "Signals" in systemd(1).
        self._nspawn.wait(TIMEOUT_S)
        self._boot()

    def __repr__(self) -> str:
        return self.name

    def path(self, path: str | Path) -> Path:
        """Return the path through which this host reaches a file of the running machine."""
        return Path(f"/proc/{self._init_pid}/root{path}")

    def attempt(self, *command: str | Path) -> subprocess.CompletedProcess[str]:
        """Run a program as root, and return its result even if it fails."""
        enter = ("nsenter", f"--target={self._init_pid}", "-m", "-u", "-i", "-n", "-p")
        return subprocess.run(
            [*enter, *command],
            env={"PATH": f"/usr/local/bin:{PATH}", "HOME": "/root", "LANG": "C.UTF-8"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=TIMEOUT_S,
        )

    def run(self, *command: str | Path) -> str:
        """Run a program as root, assert that it succeeds, and return its standard output."""
        result = self.attempt(*command)
        assert result.returncode == 0, f"{self.name}: {command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def power_off(self) -> None:
        """Kill every process, without a packet leaving. The machine cannot start again."""
        self.network.unplug(self.number)
        if self._nspawn.poll() is None:
            os.kill(self._init_pid, signal.SIGKILL)
        self._nspawn.wait(TIMEOUT_S)


def _only_child(pid: int) -> int:
    return int(subprocess.check_output(["pgrep", "--parent", str(pid)]))
