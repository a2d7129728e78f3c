"""A full cloud of real processes, started with the CLI in a temporary directory."""

from __future__ import annotations

import fcntl
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from core.installation import Installation
from ringstack.settings.file import SettingsFile
from tests.support import load_clock, preloaded

BIN = Path(sys.executable).parent
KILL_EVERY_S = 1.0
RESTART_TIMEOUT_S = 60.0
SUBNET_LOCK = Path(tempfile.gettempdir(), f"ringstack-tests-subnet-{os.geteuid()}.lock")


class RunningCloud:
    """A cloud started with `ringstack up --detach` on free ports.

    Every command gets its `--data`.

    `inside` is the command prefix for running on the cloud's machine, if that is not this one.
    """

    def __init__(self, data: Path, inside: Sequence[str] = ()) -> None:
        self.data = data
        self.inside = inside
        self.env: dict[str, str] = {}

    def command(self, *arguments: str, check: bool = True) -> str:
        """Run `ringstack ... --data DIR` and return its output."""
        result = subprocess.run(
            [*self.inside, BIN / "ringstack", *arguments, "--data", str(self.data)],
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        assert not check or result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def up(self, *arguments: str, guests: bool = False) -> str:
        """Start or restart the cloud, without compute and networks unless `guests` is set."""
        options = ["--detach", "--object-port", "0", "--api-port", "0", *arguments]
        if not guests:
            options += ["--without", "compute"]
        with SUBNET_LOCK.open("w") as lock:
            if guests and not self.inside and not self.env:
                # Two new clouds that start together would choose the same unused public subnet.
                fcntl.flock(lock, fcntl.LOCK_EX)
            output = self.command("up", *options)
        self.env = json.loads(self.command("env", "--format", "json"))
        return output

    def configure(self, settings: Mapping[str, object]) -> None:
        """Write settings, by dotted key, to `ringstack.toml` for the next start."""
        file = SettingsFile(Installation(self.data).settings_file)
        file.update(dict(settings))
        file.save()

    def down(self) -> None:
        """Stop the cloud cleanly."""
        self.command("down")

    def end(self) -> None:
        """Stop the cloud and delete its devices to free disk space, keeping the logs."""
        self.down()
        shutil.rmtree(self.data / "devices", ignore_errors=True)

    def processes(self) -> list[dict[str, Any]]:
        """Return the process rows of `status --json`."""
        rows: list[dict[str, Any]] = json.loads(self.command("status", "--json"))["processes"]
        return rows

    def pid(self, name: str) -> int:
        """Return a daemon's process ID, and wait for it if the daemon is about to restart."""
        deadline = load_clock.now_s() + RESTART_TIMEOUT_S
        while not (pid := {row["name"]: row["pid"] for row in self.processes()}[name]):
            assert load_clock.now_s() < deadline, f"{name} does not start"
        return int(pid)

    def kill_everything(self) -> None:
        """Send SIGKILL to the supervisor and all daemons as simultaneously as possible."""
        pids = [int(row["pid"]) for row in self.processes()]
        for pid in pids:
            kill(pid)
        for pid in pids:
            wait_for_exit(pid)

    def run(
        self, *arguments: str | Path, cwd: Path | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run a client with this cloud's credentials in its environment."""
        clients = BIN if self.inside else f"{preloaded.commands()}:{BIN}"
        environment = {
            "PATH": f"{clients}:{os.environ['PATH']}",
            "HOME": str(self.data.parent),
            "AWS_MAX_ATTEMPTS": "10",
            "AWS_RETRY_MODE": "standard",
            **self.env,
        }
        result = subprocess.run(
            [*self.inside, *map(str, arguments)],
            env=environment,
            cwd=cwd or self.data.parent,
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        assert not check or result.returncode == 0, f"{arguments}\n{result.stdout}\n{result.stderr}"
        return result


class Killer(threading.Thread):
    """A thread that periodically kills a random daemon, but never the supervisor."""

    def __init__(self, cloud: RunningCloud, seed: int) -> None:
        super().__init__(daemon=True)
        self._cloud = cloud
        self._random = random.Random(seed)
        self._stopping = threading.Event()
        self.killed: list[str] = []

    def run(self) -> None:
        while not self._stopping.wait(KILL_EVERY_S):
            rows = [row for row in self._cloud.processes() if row["name"] != "supervisor"]
            victim = self._random.choice(rows)
            kill(int(victim["pid"]))
            self.killed.append(str(victim["name"]))

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._stopping.set()
        self.join()


def kill(pid: int) -> None:
    """Send SIGKILL to a process, ignoring one that has already exited."""
    if not pid:  # The status of a daemon between restarts. For os.kill, 0 is our own group.
        return
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return


def wait_for_exit(pid: int) -> None:
    """Wait until a process has exited; a zombie counts as exited."""
    waiting = threading.Event()
    deadline = load_clock.now_s() + 10
    while load_clock.now_s() < deadline:
        try:
            state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        except OSError:
            return
        if state == "Z":
            return
        waiting.wait(0.005)
    raise AssertionError(f"process {pid} does not end")


def system_files() -> Iterator[Path]:
    """Yield the files of /usr/share and /usr/lib in a fixed order, without listing all of them."""
    for top in ("/usr/share", "/usr/lib"):
        for directory, subdirectories, names in os.walk(top):
            subdirectories.sort()
            yield from (Path(directory, name) for name in sorted(names))


def create_file_tree(root: Path, *, files_min: int, bytes_min: int) -> None:
    """Copy this machine's files into a tree with a minimum file count and size."""
    rng = random.Random(7)
    count = total = 0
    for path in system_files():
        if count >= files_min and total >= bytes_min:
            break
        relative = path.relative_to("/usr")
        if path.is_symlink() or not path.is_file() or not str(relative).isprintable():
            continue
        size = path.stat().st_size
        if size > 40_000_000 or (count >= files_min and size < 200_000):
            continue
        if count < files_min and size > 200_000:
            continue
        target = root / relative
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, target)
        count, total = count + 1, total + size
    # Add random files if the machine has too few.
    while count < files_min or total < bytes_min:
        size = rng.choice((100, 3000, 40_000)) if count < files_min else 12_000_000
        target = root / "filled" / f"{count % 50}" / f"file {count}.bin"
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(rng.randbytes(size))
        count, total = count + 1, total + size


def differences(left: Path, right: Path) -> list[str]:
    """Return the paths that are missing from one tree or differ in content."""
    names = {str(path.relative_to(left)) for path in left.rglob("*") if path.is_file()}
    others = {str(path.relative_to(right)) for path in right.rglob("*") if path.is_file()}
    different = sorted(names ^ others)
    different += [
        name
        for name in sorted(names & others)
        if (left / name).read_bytes() != (right / name).read_bytes()
    ]
    return different
