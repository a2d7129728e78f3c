"""An administrator's API client for a running cloud."""

from __future__ import annotations

import json
from typing import Any
from urllib.request import Request, urlopen

from tests.support.running_cloud import RunningCloud


class Admin:
    """The administrator's API session, with the catalog's service IDs by type."""

    def __init__(self, cloud: RunningCloud) -> None:
        env, domain = cloud.env, {"id": "default"}
        self._url, self._token = env["OS_AUTH_URL"].removesuffix("/identity/v3"), ""
        user = {"name": env["OS_USERNAME"], "domain": domain, "password": env["OS_PASSWORD"]}
        auth = {
            "identity": {"methods": ["password"], "password": {"user": user}},
            "scope": {"project": {"name": env["OS_PROJECT_NAME"], "domain": domain}},
        }
        token = self.call("/identity/v3/auth/tokens", {"auth": auth})["token"]
        self.catalog = {entry["type"]: entry["id"] for entry in token["catalog"]}

    def call(self, path: str, body: Any = None, method: str | None = None) -> Any:
        headers = {"Content-Type": "application/json", "X-Auth-Token": self._token}
        data = None if body is None else json.dumps(body).encode()
        with urlopen(Request(self._url + path, data, headers, method=method)) as response:
            self._token = response.headers.get("X-Subject-Token", self._token)
            return json.loads(response.read() or "null")
