"""The built Debian package and OCI image, and the means to run their contents."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import boto3

from core.installation import AGENTS_SUFFIX
from ringstack.machine.ports import free_port
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

SOURCE = Path(__file__).parents[2]
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
TIMEOUT_S = 300
UNPRIVILEGED_ID = 64_999


def build(kind: str, pattern: str, directory: Path) -> Path:
    """Run `deploy/KIND/build.sh`, and copy the artefact that matches `pattern` to a directory."""
    tools = {"mmdebstrap", "umoci"}
    tool_install.debian(lambda: {tool for tool in tools if not shutil.which(tool)})
    tool_install.run("env", "COMPRESSION=gzip", SOURCE / "deploy" / kind / "build.sh")
    (artefact,) = (SOURCE / "build/packages").glob(pattern)
    return Path(shutil.copy(artefact, directory))


def chroot_command(root: Path, *command: str) -> list[str]:
    """Return a command line that runs `command` in a root, with /proc and a clean environment."""
    return ["unshare", "--mount-proc", f"--root={root}", "env", "-i", f"PATH={PATH}", *command]


def in_root(root: Path, script: str) -> str:
    """Run a shell script that must succeed in a root, and return its stdout and stderr."""
    return tool_install.run(*chroot_command(root, "sh", "-ec", f"exec 2>&1; {script}")).strip()


def as_user(user: int | str) -> list[str]:
    """Return the command prefix that switches to a user, and to the group of the same name."""
    return ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "--no-new-privs"]


def unprivileged(home: Path) -> list[str]:
    """Return a command prefix for a user other than root. It ends with the variables of `env`."""
    switch = [] if os.geteuid() else as_user(UNPRIVILEGED_ID)
    return [*switch, "env", "-iC/", f"HOME={home}", f"PATH={PATH}"]


def uv() -> Path:
    """Return the path of uv, after installing it if needed."""
    return tool_install.environment(SOURCE / ".venv/uv", "uv") / "uv"


def port_variables() -> list[str]:
    """Return environment variables that select two free ports."""
    return [f"RINGSTACK_{name}_PORT={free_port('127.0.0.1')}" for name in ("OBJECT", "API")]


def s3_client(variables: Mapping[str, str]) -> Any:
    """Return an S3 client for the output of `ringstack env --format json`."""
    return boto3.client(
        "s3",
        endpoint_url=variables["AWS_ENDPOINT_URL"],
        region_name=variables["AWS_REGION"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
    )


@contextlib.contextmanager
def notified_service(
    command: Sequence[str], notify_path: Path
) -> Iterator[subprocess.Popen[bytes]]:
    """Start a service, wait for its readiness message, and stop it with SIGTERM afterwards."""
    notify_path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(notify_path))
        notify_path.chmod(0o666)
        listener.settimeout(TIMEOUT_S)
        with subprocess.Popen(command, cwd="/") as process:
            try:
                assert listener.recv(100) == b"READY=1"
                yield process
            finally:
                process.terminate()
    assert process.returncode in {0, 143}


class SplitCloud(RunningCloud):
    """A cloud that runs as an unprivileged user, with an agent supervisor that runs as root.

    It runs the unpacked package, because that user may be unable to read the source tree.
    `directory` must be accessible to all users.
    """

    def __init__(self, package: Path, directory: Path) -> None:
        super().__init__(directory / "data")
        tool_install.run("dpkg-deb", "--extract", package, directory / "package")
        self.agents_data = Path(f"{self.data}{AGENTS_SUFFIX}")
        self._python = str(directory / "package/usr/lib/ringstack/bin/python")
        self._home = directory / "home"
        for path in (self.data, self._home):
            path.mkdir(mode=0o700)
            os.chown(path, UNPRIVILEGED_ID, UNPRIVILEGED_ID)
        self.agents_data.mkdir(mode=0o755)
        arguments = ("-m", "ringstack.supervisor", "--agents", "--data", str(self.agents_data))
        self.agent_supervisor = subprocess.Popen([self._python, *arguments], cwd="/")

    def command(self, *arguments: str, check: bool = True) -> str:
        """Run `ringstack ... --data DIR` as the unprivileged user, and return its output."""
        program = ("env", f"HOME={self._home}", self._python, "-m", "ringstack.cli.main")
        result = subprocess.run(
            [*as_user(UNPRIVILEGED_ID), *program, *arguments, "--data", str(self.data)],
            capture_output=True,
            text=True,
            cwd="/",
            check=False,
            timeout=TIMEOUT_S,
        )
        assert not check or result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def stop_agents(self) -> None:
        """Stop the agent supervisor, which shuts the guests down."""
        self.agent_supervisor.terminate()
        self.agent_supervisor.wait(TIMEOUT_S)

    def end(self) -> None:
        self.stop_agents()
        super().end()


def image_config(layout: Path) -> dict[str, Any]:
    """Return the runtime configuration of the only image in an OCI layout."""

    def blob(descriptor: dict[str, str]) -> Any:
        return json.loads((layout / "blobs" / descriptor["digest"].replace(":", "/")).read_text())

    (manifest,) = json.loads((layout / "index.json").read_text())["manifests"]
    config: dict[str, Any] = blob(blob(manifest)["config"])["config"]
    return config
