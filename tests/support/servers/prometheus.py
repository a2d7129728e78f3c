"""Debian's Prometheus and promtool, for tests."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path
from shutil import which
from typing import Any

import requests

from ringstack.machine.ports import free_port
from tests.support import tool_install

UNPACKED = Path(__file__).parents[3] / ".venv" / "prometheus"


def program(name: str) -> Path:
    """Return the path of `prometheus` or `promtool`.

    If the package is missing, it is only unpacked, because an installation would start services.
    """
    if installed := which(name):
        return Path(installed)
    with tool_install.install_lock():
        if not UNPACKED.exists():
            tool_install.require_root("update the package lists and download Prometheus")
            with tempfile.TemporaryDirectory(dir=UNPACKED.parent) as directory:
                tool_install.run("apt-get", "update", "-qq")
                tool_install.run("env", "-C", directory, "apt-get", "download", "prometheus")
                [package] = Path(directory).glob("*.deb")
                tool_install.run("dpkg", "--extract", package, f"{directory}/root")
                Path(directory, "root").rename(UNPACKED)
    return UNPACKED / "usr" / "bin" / name


def promtool(*arguments: str | Path, stdin: str = "") -> str:
    """Run promtool, assert that it succeeds, and return its output."""
    command = [program("promtool"), *arguments]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


class Prometheus:
    """A Prometheus server that keeps its data and its log next to its configuration file."""

    def __init__(self, config: Path) -> None:
        self._address = f"127.0.0.1:{free_port('127.0.0.1')}"
        command = (
            *(program("prometheus"), f"--config.file={config}"),
            f"--storage.tsdb.path={config.with_name('tsdb')}",
            f"--web.listen-address={self._address}",
        )
        with config.with_name("prometheus.log").open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)

    def get(self, path: str, **parameters: Any) -> Any:
        """Return the `data` of an API response, or None while the server is starting."""
        assert self._process.poll() is None, "Prometheus has exited"
        try:
            reply = requests.get(f"http://{self._address}/api/v1/{path}", parameters, timeout=60)
        except requests.ConnectionError:
            return None
        if reply.status_code == 503:
            return None
        assert reply.status_code == 200, reply.text
        return reply.json()["data"]

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the series of an instant query."""
        data = self.get("query", query=expression)
        return data["result"] if data else []

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait()
