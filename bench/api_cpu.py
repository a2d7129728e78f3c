"""Benchmark of the CPU time that the API process spends per operation.

Run `python -m bench.api_cpu [--python PATH]`. It starts a cloud with fake compute hosts in a
temporary directory, and reads the API process's CPU time from /proc. `--python` names the
interpreter of another checkout, so that the same run can measure an older release.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import boto3

REQUESTS = 300
SERVERS = 20
HOSTS = 50
IDLE_S = 20.0
DEADLINE_S = 300.0


class Client:
    """An authenticated connection to an API process. `env` has the output of `ringstack env`."""

    def __init__(self, env: dict[str, str]) -> None:
        self.env = env
        self._connection = http.client.HTTPConnection(urlsplit(self.env["OS_AUTH_URL"]).netloc)
        self._token = ""
        domain = {"domain": {"id": "default"}}
        user = {"name": self.env["OS_USERNAME"], "password": self.env["OS_PASSWORD"], **domain}
        identity = {"methods": ["password"], "password": {"user": user}}
        scope = {"project": {"name": self.env["OS_PROJECT_NAME"], **domain}}
        login = {"auth": {"identity": identity, "scope": scope}}
        self.project_id = self.request("/identity/v3/auth/tokens", login)["token"]["project"]["id"]

    def request(self, path: str, body: object = None, method: str = "POST") -> Any:
        """Send a request, which is a GET if there is no body, and return the decoded response."""
        is_raw = isinstance(body, bytes)
        content_type = "application/octet-stream" if is_raw else "application/json"
        headers = {"X-Auth-Token": self._token, "Content-Type": content_type}
        payload = body if isinstance(body, bytes) or body is None else json.dumps(body)
        self._connection.request("GET" if body is None else method, path, payload, headers)
        response = self._connection.getresponse()
        text = response.read()
        assert response.status < 300, f"{path}: {response.status} {text!r}"
        self._token = response.getheader("X-Subject-Token", self._token)
        return json.loads(text or "null")


class Cloud(Client):
    """A running cloud and an authenticated connection to its API process."""

    def __init__(self, python: Path, data: Path) -> None:
        self._python, self._data = python, data
        ports = ("--object-port", "0", "--api-port", "0")
        self.command("up", "--detach", "--without", "compute", *ports)
        super().__init__(json.loads(self.command("env", "--format", "json")))
        processes = json.loads(self.command("status", "--json"))["processes"]
        self.pid = next(process["pid"] for process in processes if process["name"] == "apid")

    def command(self, *arguments: str) -> str:
        """Run a `ringstack` command and return its output."""
        command = [str(self._python.with_name("ringstack")), *arguments, "--data", str(self._data)]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def cpu_ms(self, work: Callable[[], object], count: int = 1) -> float:
        """Run `work` `count` times and return the API process's CPU milliseconds for each."""
        before_ns = self._cpu_ns()
        for _ in range(count):
            work()
        return (self._cpu_ns() - before_ns) / count / 1e6

    def _cpu_ns(self) -> int:
        # This is the ID of another process's CPU clock; see clock_getcpuclockid(3).
        return time.clock_gettime_ns(~self.pid << 3 | 2)

    @contextlib.contextmanager
    def fake_hosts(self, name: str, count: int) -> Iterator[None]:
        """Run fake compute hosts, and wait until they have registered."""
        path = "/compute/v2.1/os-hypervisors"
        expected = len(self.request(path)["hypervisors"]) + count
        options = ["--data", str(self._data), "--host", name, "--count", str(count)]
        command = [str(self._python), "-m", "computed.fakehost", *options]
        with subprocess.Popen(command, cwd=self._data) as process:
            try:
                wait_until(lambda: len(self.request(path)["hypervisors"]) == expected)
                yield
            finally:
                process.terminate()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "the cloud did not finish in time"
        time.sleep(0.25)


def prepare_server(cloud: Client) -> dict[str, Any]:
    """Create a flavor, an image and a network, and return a request for a server with them."""
    flavor = {"id": "1", "name": "small", "ram": 64, "vcpus": 1, "disk": 1}
    cloud.request("/compute/v2.1/flavors", {"flavor": flavor})
    unlimited = {"quota_set": {"instances": -1, "cores": -1}}
    cloud.request(f"/compute/v2.1/os-quota-sets/{cloud.project_id}", unlimited, "PUT")
    image = {"name": "guest", "disk_format": "raw", "container_format": "bare"}
    image_id = cloud.request("/image/v2/images", image)["id"]
    cloud.request(f"/image/v2/images/{image_id}/file", b"\1" * 65536, "PUT")
    network_id = cloud.request("/network/v2.0/networks", {"network": {}})["network"]["id"]
    subnet = {"network_id": network_id, "ip_version": 4, "cidr": "10.9.0.0/22"}
    cloud.request("/network/v2.0/subnets", {"subnet": subnet})
    networks = [{"uuid": network_id}]
    return {"server": {"name": "a", "flavorRef": "1", "imageRef": image_id, "networks": networks}}


def create_server(cloud: Client, body: dict[str, Any]) -> str:
    """Create a server, wait until it is active and return its API path."""
    path = "/compute/v2.1/servers/" + str(
        cloud.request("/compute/v2.1/servers", body)["server"]["id"]
    )
    time.sleep(0.25)
    wait_until(lambda: cloud.request(path)["server"]["status"] == "ACTIVE")
    return path


def read_paths(cloud: Client, body: dict[str, Any], server_path: str) -> dict[str, str]:
    """Return the path of each common read, given a server's create request and its path."""
    return {
        "GET a server": server_path,
        "GET a flavor": "/compute/v2.1/flavors/1",
        "GET a project": f"/identity/v3/projects/{cloud.project_id}",
        "GET an image": f"/image/v2/images/{body['server']['imageRef']}",
        "list networks": "/network/v2.0/networks",
        "list volumes": f"/volume/v3/{cloud.project_id}/volumes/detail",
    }


def measure(cloud: Cloud) -> Iterator[tuple[str, float]]:
    """Yield the name of each operation and its CPU milliseconds."""
    body = prepare_server(cloud)
    with cloud.fake_hosts("busy", 1):
        server_path = create_server(cloud, body)
        yield "create a server", cloud.cpu_ms(lambda: create_server(cloud, body), SERVERS)
        for name, path in read_paths(cloud, body, server_path).items():
            yield name, cloud.cpu_ms(partial(cloud.request, path), REQUESTS)
    sts = boto3.client(
        "sts",
        cloud.env["AWS_REGION"],
        endpoint_url=cloud.env["AWS_ENDPOINT_URL"],
        aws_access_key_id=cloud.env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=cloud.env["AWS_SECRET_ACCESS_KEY"],
    )
    yield "STS GetCallerIdentity", cloud.cpu_ms(sts.get_caller_identity, REQUESTS)
    without_hosts_ms = cloud.cpu_ms(lambda: time.sleep(IDLE_S / 2)) * 2
    with cloud.fake_hosts("idle", HOSTS):
        time.sleep(IDLE_S / 4)
        with_hosts_ms = cloud.cpu_ms(lambda: time.sleep(IDLE_S))
    yield "an idle host, per second", (with_hosts_ms - without_hosts_ms) / HOSTS / IDLE_S


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.api_cpu")
    parser.add_argument("--python", type=Path, default=Path(sys.executable))
    with tempfile.TemporaryDirectory() as directory:
        cloud = Cloud(parser.parse_args().python.absolute(), Path(directory) / "data")
        try:
            for name, cpu_ms in measure(cloud):
                print(f"{name:<28}{cpu_ms:8.2f} ms", flush=True)
        finally:
            cloud.command("down")


if __name__ == "__main__":
    main()
