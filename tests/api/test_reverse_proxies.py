"""Tests of clients through reverse proxies configured as in docs/operations/https.md."""

from __future__ import annotations

import asyncio
import contextlib
import datetime as dt
import os
import re
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from websockets import ConnectionClosed, Origin
from websockets.asyncio.client import connect

from core.installation import Installation
from ringstack.machine import self_signed
from ringstack.machine.ports import free_port
from tests.support import tool_install
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud, create_file_tree, differences

pytestmark = [pytest.mark.slow, pytest.mark.long]
DOC_PAGE = Path(__file__).parents[2] / "docs" / "operations/https.md"
UNUSUAL_NAMES = ("a b+c%20d.txt", "größe/é.txt", "q?&=#.txt", "dots/...txt")


class ReverseProxySetup:
    """A local cloud with public URLs, and the files that a reverse proxy needs."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ports = free_port("127.0.0.1"), free_port("127.0.0.1")
        self.certificate, self.key = directory / "cloud.pem", directory / "cloud.key"
        now = dt.datetime.now(dt.UTC)
        self_signed.ensure_certificate(self.certificate, self.key, ["127.0.0.1"], now)
        both = self.certificate.read_text() + self.key.read_text()
        (directory / "cloud-and-key.pem").write_text(both)
        self.cloud = RunningCloud(directory / "data")
        objects, apis = (f"https://127.0.0.1:{port}" for port in self.ports)
        public = ("--public-object-url", objects, "--public-url", apis)
        self.cloud.up(*public, "--trusted-proxy", "127.0.0.1")
        ca_bundle = str(self.certificate)
        self.cloud.env |= {"OS_CACERT": ca_bundle, "AWS_CA_BUNDLE": ca_bundle}
        config = Installation(self.cloud.data).config()
        self.inside = config.object_port, config.api_port

    def configuration(self, server: str) -> list[str]:
        """Return the page's configuration blocks for a proxy, with local paths and ports."""
        blocks = re.findall(
            rf"^```{server}\n(.*?)^```$", DOC_PAGE.read_text(), re.DOTALL | re.MULTILINE
        )
        changes = {
            "cloud.example.org": "127.0.0.1",
            "/etc/ssl": str(self.directory),
            "127.0.0.1:8080": f"127.0.0.1:{self.inside[0]}",
            "127.0.0.1:5000": f"127.0.0.1:{self.inside[1]}",
            "443 ": f"{self.ports[0]} ",
            "5443 ": f"{self.ports[1]} ",
        }
        pattern = re.compile("|".join(map(re.escape, sorted(changes, key=len, reverse=True))))
        return [pattern.sub(lambda match: changes[match[0]], block) for block in blocks]

    def command(self, server: str) -> list[str | Path]:
        """Write a proxy's configuration and return the command to run it in the foreground."""
        path = self.directory / f"{server}.conf"
        blocks = self.configuration(server)
        if server == "nginx":
            servers, snippet = blocks
            (self.directory / "ringstack.conf").write_text(snippet)
            servers = servers.replace("snippets/", f"{self.directory}/")
            path.write_text(
                f"user root; daemon off; pid {self.directory}/nginx.pid; error_log stderr;"
                f" events {{}} http {{ access_log off; {servers} }}"
            )
            return ["nginx", "-c", path]
        if server == "caddy":
            files = f"tls {self.certificate} {self.key}"
            servers = blocks[0].replace("reverse_proxy", f"{files}\n    reverse_proxy")
            path.write_text("{\n admin off\n auto_https disable_redirects\n}\n" + servers)
            return ["caddy", "run", "--adapter", "caddyfile", "--config", path]
        path.write_text(blocks[0])
        return ["haproxy", "-db", "-f", path]

    @contextlib.contextmanager
    def behind(self, server: str) -> Iterator[RunningCloud]:
        """Run a reverse proxy in front of the cloud for the duration of the context."""
        log = self.directory / f"{server}.log"
        with log.open("wb") as sink:
            environment = {**os.environ, "HOME": str(self.directory)}
            running = subprocess.Popen(
                self.command(server), stdout=sink, stderr=sink, env=environment
            )
        try:
            until(lambda: all(map(is_listening, self.ports)) or running.poll() is not None, server)
            assert running.returncode is None, log.read_text()
            yield self.cloud
        finally:
            running.terminate()
            running.wait()


def is_listening(port: int) -> bool:
    """Return True if the port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def front(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReverseProxySetup]:
    setup = ReverseProxySetup(tmp_path_factory.mktemp("front"))
    yield setup
    setup.cloud.end()


@pytest.fixture(scope="module")
def odd_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Small files, one multipart-sized file, and names that proxies tend to rewrite."""
    root = tmp_path_factory.mktemp("odd")
    create_file_tree(root, files_min=50, bytes_min=1_000_000)
    for name in UNUSUAL_NAMES:
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(name)
    (root / "large").write_bytes(os.urandom(20_000_000))
    return root


@pytest.mark.parametrize("server", ["nginx", "caddy", "haproxy"])
def test_clients_work_through_reverse_proxy(
    server: str, front: ReverseProxySetup, odd_tree: Path, tmp_path: Path
) -> None:
    """Covers both object APIs, a presigned URL and the OpenStack CLI.

    No response may reveal an internal address.
    """
    tool_install.debian(lambda: {name for name in (server, "curl") if not shutil.which(name)})
    bucket = f"through-{server}"
    with front.behind(server) as cloud:
        cloud.run("aws", "s3", "mb", f"s3://{bucket}")
        cloud.run("aws", "s3", "sync", odd_tree, f"s3://{bucket}", "--only-show-errors")
        cloud.run("aws", "s3", "sync", f"s3://{bucket}", tmp_path / "s3", "--only-show-errors")
        assert differences(odd_tree, tmp_path / "s3") == []
        cloud.run("swift", "upload", "-S", "8000000", f"{bucket}-2", ".", cwd=odd_tree)
        cloud.run("swift", "download", f"{bucket}-2", "-D", tmp_path / "swift")
        assert differences(odd_tree, tmp_path / "swift") == []
        link = cloud.run("aws", "s3", "presign", f"s3://{bucket}/{UNUSUAL_NAMES[0]}").stdout.strip()
        curl = ("curl", "-sSi", "--cacert", front.certificate)
        assert cloud.run(*curl, link).stdout.endswith(UNUSUAL_NAMES[0])
        cloud.run("openstack", "network", "create", server)
        cloud.run("openstack", "network", "create", f"{server}-2")
        token = cloud.run("openstack", "token", "issue", "-f", "value", "-c", "id").stdout.strip()
        apis = cloud.env["OS_AUTH_URL"].removesuffix("/identity/v3")
        output = cloud.run("openstack", "catalog", "list", "-f", "json").stdout
        for path in ("/", "/identity/v3", "/network/v2.0/networks?limit=1", "/image", "/volume/"):
            output += cloud.run(*curl, "-H", f"X-Auth-Token: {token}", apis + path).stdout
        assert f"{apis}/network/v2.0/networks?" in output
        assert [port for port in front.inside if f":{port}" in output] == []
        asyncio.run(check_console_websocket(apis, front.certificate))


async def check_console_websocket(apis: str, certificate: Path) -> None:
    """Check that a WebSocket reaches the cloud, which rejects its invalid token."""
    trust = ssl.create_default_context(cafile=certificate)
    url = f"wss{apis.removeprefix('https')}/screen/vnc?token=bad"
    async with connect(url, ssl=trust, origin=Origin(apis)) as client:
        with pytest.raises(ConnectionClosed, match="1008"):
            await client.recv()
