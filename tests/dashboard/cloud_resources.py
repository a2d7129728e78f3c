"""Helpers that create, find and compare cloud resources through the APIs."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3

from tests.dashboard.api_setup import api_request
from tests.dashboard.console_client import ConsoleClient
from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

WAIT_S = 120
LIST_PATHS = {
    "volume": "/volume/v3/{own}/volumes/detail",
    "snapshot": "/volume/v3/{own}/snapshots/detail",
    "backup": "/volume/v3/{own}/backups/detail",
    "image": "/image/v2/images",
    "network": "/network/v2.0/networks",
    "subnet": "/network/v2.0/subnets",
    "router": "/network/v2.0/routers",
    "port": "/network/v2.0/ports",
    "address": "/network/v2.0/floatingips",
    "guard": "/network/v2.0/security-groups",
    "balancer": "/load-balancer/v2/lbaas/loadbalancers",
    "listener": "/load-balancer/v2/lbaas/listeners",
    "pool": "/load-balancer/v2/lbaas/pools",
    "server": "/compute/v2.1/servers/detail",
    "flavor": "/compute/v2.1/flavors",
    "stack": "/orchestration/v1/{own}/stacks",
    "alarm": "/alarming/v2/alarms",
    "user": "/identity/v3/users",
    "group": "/identity/v3/groups",
    "project": "/identity/v3/projects",
    "role": "/identity/v3/role_assignments?include_names=true",
    "key": "/identity/v3/users/{me}/access_keys",
    "credential": "/identity/v3/users/{me}/application_credentials",
}
TRANSITIONAL_STATUS = re.compile(
    r'"(status|stack_status)": "((?!pending)\w+ing|backing-up|restoring-backup'
    r'|queued|reserved|BUILD|REBOOT|\w+IN_PROGRESS)"|task_state": "'
    r'|"provisioning_status": "PENDING'
)


def wait_until(condition: Callable[[], Any]) -> None:
    """Poll until `condition` returns true or `WAIT_S` seconds pass.

    A timeout raises no error, so the caller's next assertion reports the actual state.
    """
    deadline = load_clock.now_s() + WAIT_S
    while not condition() and load_clock.now_s() < deadline:
        time.sleep(0.2)


class CloudResources:
    """API client for the admin's resources. Each `kind` is a key of `LIST_PATHS`."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.visitor, env = ConsoleClient(cloud), cloud.env
        self.visitor.log_in("admin", env["OS_PASSWORD"])
        subject = {"X-Subject-Token": self.visitor.cookie() or ""}
        token = api_request(self.visitor, "GET", "/identity/v3/auth/tokens", **subject)["token"]
        self.own, self.me = token["project"]["id"], token["user"]["id"]
        self._env = env
        self.s3: Any = self.aws_client("s3")

    def aws_client(self, service: str, access: str = "", secret: str = "") -> Any:
        """Return a boto3 client with this key, by default the administrator's."""
        return boto3.client(
            service,
            self._env["AWS_REGION"],
            endpoint_url=self._env["AWS_ENDPOINT_URL"],
            aws_access_key_id=access or self._env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=secret or self._env["AWS_SECRET_ACCESS_KEY"],
        )

    def api_request(self, method: str, path: str, body: Any = b"") -> Any:
        """Send one API request and return the decoded response.

        In `path`, `{own}` expands to the project ID and `{me}` to the user ID.
        """
        return api_request(self.visitor, method, path.format(own=self.own, me=self.me), body)

    def post(self, path: str, **fields: str) -> None:
        """Submit a console form and assert that it succeeds."""
        response = self.visitor.post(path, "", **fields)
        assert response.status == 200, response.main

    def all(self, kind: str) -> list[dict[str, Any]]:
        """Return all resources of a kind."""
        listing = self.api_request("GET", LIST_PATHS[kind])
        if isinstance(listing, dict):
            [listing, *_] = (value for value in listing.values() if isinstance(value, list))
        return [
            {"id": resource.get("alarm_id"), "name": resource.get("stack_name"), **resource}
            for resource in listing
        ]

    def id_of(self, kind: str, name: str) -> str:
        """Return the ID of the only resource of a kind with the given name."""
        [resource_id] = (resource["id"] for resource in self.all(kind) if resource["name"] == name)
        return str(resource_id)

    def create(self, kind: str, wrapper: str, **attributes: Any) -> str:
        """Create a resource, wait until none of its kind is in transition, and return its ID."""
        path = LIST_PATHS[kind].removesuffix("/detail")
        created = self.api_request("POST", path, {wrapper: attributes} if wrapper else attributes)
        if kind != "image":  # An image stays queued until its data is uploaded.
            self.settle(kind)
        created = created.get(wrapper or kind, created)
        return str(created.get("id") or created["alarm_id"])

    def settle(self, *kinds: str) -> None:
        """Wait until no resource of these kinds is in a transitional state."""
        wait_until(
            lambda: not TRANSITIONAL_STATUS.search(json.dumps([self.all(kind) for kind in kinds]))
        )


def create_empty_objects(cloud: RunningCloud, bucket: str, names: list[str]) -> None:
    """Create empty objects with the given names in a bucket."""
    s3 = CloudResources(cloud).s3
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: s3.put_object(Bucket=bucket, Key=name), names))
