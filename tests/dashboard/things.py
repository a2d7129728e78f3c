"""What a cloud holds, as its APIs tell its owner: to make things, to find them by name, and to compare them."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3

from tests.dashboard.test_strangers import ask
from tests.dashboard.visitor import Visitor
from tests.support.running_cloud import RunningCloud

WAIT_S = 120
LISTS = {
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
    "server": "/compute/v2.1/servers/detail",
    "flavor": "/compute/v2.1/flavors",
    "stack": "/orchestration/v1/{own}/stacks",
    "alarm": "/alarming/v2/alarms",
    "user": "/identity/v3/users",
    "group": "/identity/v3/groups",
    "project": "/identity/v3/projects",
    "role": "/identity/v3/role_assignments?include_names=true",
    "key": "/identity/v3/users/{me}/credentials/OS-EC2",
    "credential": "/identity/v3/users/{me}/application_credentials",
}
PASSING = re.compile(
    r'"(status|stack_status)": "((?!pending)\w+ing|backing-up|restoring-backup|queued|reserved|BUILD|REBOOT|\w+IN_PROGRESS)"|task_state": "'
)


def wait(is_so: Callable[[], Any]) -> None:
    """Until it is so, or for so long that whoever looks next may say what is."""
    end = time.monotonic() + WAIT_S
    while not is_so() and time.monotonic() < end:
        time.sleep(0.2)


class Things:
    """Kinds are the keys of `LISTS`."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.visitor, env = Visitor(cloud), cloud.env
        self.visitor.log_in("admin", env["OS_PASSWORD"])
        subject = {"X-Subject-Token": self.visitor.cookie() or ""}
        token = ask(self.visitor, "GET", "/identity/v3/auth/tokens", **subject)["token"]
        self.own, self.me = token["project"]["id"], token["user"]["id"]
        self.s3: Any = boto3.client(
            "s3",
            env["AWS_REGION"],
            endpoint_url=env["AWS_ENDPOINT_URL"],
            aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
        )

    def ask(self, method: str, path: str, body: Any = b"") -> Any:
        """One request; `{own}` in its path is the project, `{me}` the user."""
        return ask(self.visitor, method, path.format(own=self.own, me=self.me), body)

    def post(self, path: str, **fields: str) -> None:
        """Send a form of the console that must be taken."""
        answer = self.visitor.post(path, "", **fields)
        assert answer.status == 200, answer.main

    def all(self, kind: str) -> list[dict[str, Any]]:
        """Everything of a kind."""
        found = self.ask("GET", LISTS[kind])
        if isinstance(found, dict):
            [found, *_] = (one for one in found.values() if isinstance(one, list))
        return [{"id": one.get("alarm_id"), "name": one.get("stack_name"), **one} for one in found]

    def id_of(self, kind: str, name: str) -> str:
        """Of the one that has this name."""
        [found] = (one["id"] for one in self.all(kind) if one["name"] == name)
        return str(found)

    def make(self, kind: str, wrapper: str, **wanted: Any) -> str:
        """Its id, once nothing of its kind is on its way."""
        path = LISTS[kind].removesuffix("/detail")
        made = self.ask("POST", path, {wrapper: wanted} if wrapper else wanted)
        if kind != "image":  # which waits for its bytes
            self.settle(kind)
        made = made.get(wrapper or kind, made)
        return str(made.get("id") or made["alarm_id"])

    def settle(self, *kinds: str) -> None:
        """Until nothing of these kinds is on its way."""
        wait(lambda: not PASSING.search(json.dumps([self.all(kind) for kind in kinds])))


def fill(cloud: RunningCloud, bucket: str, names: list[str]) -> None:
    """Empty objects of these names."""
    s3 = Things(cloud).s3
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: s3.put_object(Bucket=bucket, Key=name), names))
