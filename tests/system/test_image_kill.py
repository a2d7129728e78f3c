"""Killing the API during image operations leaves no stuck or corrupt image."""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

WAIT_S = 60.0
MIB = 1 << 20
FORMATS = {"disk_format": "raw", "container_format": "bare"}


class Api:
    """A plain HTTP client for the Image API, logged in as the administrator."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.cloud = cloud
        self._place = urlsplit(cloud.env["OS_AUTH_URL"]).netloc
        self.token = self._login()

    def _login(self) -> str:
        env, domain = self.cloud.env, {"id": "default"}
        user = {"name": env["OS_USERNAME"], "domain": domain, "password": env["OS_PASSWORD"]}
        scope = {"project": {"name": env["OS_PROJECT_NAME"], "domain": domain}}
        identity = {"methods": ["password"], "password": {"user": user}}
        body = {"auth": {"identity": identity, "scope": scope}}
        connection = http.client.HTTPConnection(self._place, timeout=30)
        connection.request("POST", "/identity/v3/auth/tokens", json.dumps(body))
        return str(connection.getresponse().getheader("X-Subject-Token"))

    def connection(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self._place, timeout=30)

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        """Return the status and body, or status 0 if the API is unreachable."""
        connection = self.connection()
        headers = {"X-Auth-Token": self.token, "Accept": "application/json"}
        data = body if isinstance(body, bytes) else json.dumps(body) if body is not None else None
        kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
        with contextlib.suppress(OSError, http.client.HTTPException):
            connection.request(method, "/image/v2" + path, data, {**headers, "Content-Type": kind})
            response = connection.getresponse()
            return response.status, response.read()
        return 0, b""

    def new(self) -> str:
        status, raw = self.call("POST", "/images", FORMATS)
        assert status == 201, raw
        return str(json.loads(raw)["id"])

    def status(self, image_id: str) -> str:
        """Return an image's status, `gone`, or an empty string if the API is unreachable."""
        status, raw = self.call("GET", f"/images/{image_id}")
        if status == 200:
            return str(json.loads(raw)["status"])
        return "gone" if status == 404 else ""

    def kill(self) -> None:
        os.kill(self.cloud.pid("apid"), signal.SIGKILL)


def wait_until(what: Callable[[], Any]) -> Any:
    end = load_clock.now_s() + WAIT_S
    while load_clock.now_s() < end:
        result = what()
        if result:
            return result
        time.sleep(0.1)
    raise AssertionError("timed out waiting for the condition")


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    running = RunningCloud(tmp_path_factory.mktemp("image-kill") / "data")
    running.up()
    yield Api(running)
    running.down()


@pytest.mark.slow
@pytest.mark.long
def test_upload_interrupted_by_a_kill_can_be_repeated(api: Api) -> None:
    """The process dies with half the data received, and its successor requeues the image."""
    image, data = api.new(), os.urandom(24 * MIB)
    connection = api.connection()
    connection.putrequest("PUT", f"/image/v2/images/{image}/file")
    for name, value in (
        ("X-Auth-Token", api.token),
        ("Content-Type", "application/octet-stream"),
        ("Content-Length", str(len(data))),
    ):
        connection.putheader(name, value)
    connection.endheaders(data[: 12 * MIB])
    wait_until(lambda: api.status(image) == "saving")
    time.sleep(0.5)
    api.kill()
    connection.close()
    wait_until(lambda: api.status(image) == "queued")
    assert wait_until(lambda: api.call("PUT", f"/images/{image}/file", data)[0]) == 204
    status, raw = api.call("GET", f"/images/{image}/file")
    assert (status, hashlib.sha256(raw).digest()) == (200, hashlib.sha256(data).digest())


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0.0, 0.05, 0.2])
@pytest.mark.long
def test_interrupted_import_completes_or_can_be_repeated(api: Api, delay_s: float) -> None:
    """The process is killed after various delays, and the image must end up intact."""
    image, data = api.new(), os.urandom(8 * MIB)
    assert api.call("PUT", f"/images/{image}/stage", data)[0] == 204
    body = {"method": {"name": "glance-direct"}}
    assert api.call("POST", f"/images/{image}/import", body)[0] == 202
    time.sleep(delay_s)
    api.kill()
    state = wait_until(lambda: (now := api.status(image)) in {"active", "uploading"} and now)
    while state != "active":
        status, raw = api.call("POST", f"/images/{image}/import", body)
        assert status in {202, 409, 0}, raw
        time.sleep(0.3)
        state = wait_until(lambda: (now := api.status(image)) in {"active", "uploading"} and now)
    assert api.call("GET", f"/images/{image}/file")[1] == data


@pytest.mark.slow
@pytest.mark.long
def test_deletes_complete_and_active_images_survive_a_kill(api: Api) -> None:
    """The process is killed right after it responds to the deletes."""
    data = os.urandom(5 * MIB)
    image_ids = [api.new() for _ in range(4)]
    for image in image_ids:
        assert api.call("PUT", f"/images/{image}/file", data)[0] == 204
    for image in image_ids[:2]:
        assert api.call("DELETE", f"/images/{image}")[0] == 204
    api.kill()
    for image in image_ids[:2]:
        assert wait_until(lambda image=image: api.status(image)) == "gone"
    for image in image_ids[2:]:
        assert wait_until(lambda image=image: api.status(image)) == "active"
        assert api.call("GET", f"/images/{image}/file")[1] == data
