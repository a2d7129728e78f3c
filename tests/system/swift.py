"""A minimal Swift client for tests that inspect individual responses."""

from __future__ import annotations

from typing import Any, Self

import requests
from requests.adapters import HTTPAdapter

from tests.support.running_cloud import RunningCloud


class Swift:
    """A client for one account of a running cloud; `call` returns any response."""

    def __init__(self, cloud: RunningCloud) -> None:
        env = cloud.env
        self.session = requests.Session()
        self.session.mount("http://", HTTPAdapter(max_retries=0))
        headers = {"X-Auth-User": env["ST_USER"], "X-Auth-Key": env["ST_KEY"]}
        response = self.session.get(env["ST_AUTH"], headers=headers, timeout=20)
        assert response.status_code == 200, response.text
        self.url = response.headers["X-Storage-Url"]
        self.token = response.headers["X-Auth-Token"]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.session.close()

    def call(self, method: str, path: str, data: bytes = b"", **headers: str) -> Any:
        sent = {"X-Auth-Token": self.token, **{k.replace("_", "-"): v for k, v in headers.items()}}
        return self.session.request(
            method, f"{self.url}/{path}", data=data, headers=sent, timeout=60
        )

    def put(self, path: str, data: bytes = b"", **headers: str) -> int:
        return int(self.call("PUT", path, data, **headers).status_code)

    def get(self, path: str) -> bytes:
        response = self.call("GET", path)
        assert response.status_code == 200, (path, response.status_code, response.text[:200])
        return bytes(response.content)

    def delete(self, path: str) -> int:
        return int(self.call("DELETE", path).status_code)

    def names(self, container: str) -> list[str]:
        return self.get(container).decode().splitlines()
