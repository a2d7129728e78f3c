"""Killing the identity service: tokens still verify and no write is partial."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.support import load_clock
from tests.support.labs.two_node_lab import until
from tests.support.plugins.cost_limit import CostLimit
from tests.support.running_cloud import RunningCloud, kill, wait_for_exit

KILLS = 3
WRITES_PER_KILL = 10
TIMEOUT_S = 60
LOGIN_RECOVERY_S = 3.0
REVOCATION_DELAY_S = 1.0  # The bound that docs/guides/identity.md guarantees.


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("cloud") / "data")
    running.up("--devices", "1")
    yield running
    running.end()


def login(cloud: RunningCloud, timeout_s: float = 10.0) -> requests.Response:
    env = cloud.env
    domain = {"id": "default"}
    user = {"name": env["OS_USERNAME"], "domain": domain, "password": env["OS_PASSWORD"]}
    scope = {"project": {"name": env["OS_PROJECT_NAME"], "domain": domain}}
    identity = {"methods": ["password"], "password": {"user": user}}
    body = {"auth": {"identity": identity, "scope": scope}}
    return requests.post(f"{env['OS_AUTH_URL']}/auth/tokens", json=body, timeout=timeout_s)


def store_status(url: str, headers: dict[str, str]) -> int:
    """Return the object store's status code, or 0 if it is unreachable."""
    try:
        return requests.get(url, headers=headers, timeout=10).status_code
    except requests.RequestException:
        return 0


def wait_for_restart(cloud: RunningCloud, victim: int, name: str = "apid") -> float:
    """Wait for the supervisor to restart a daemon, and return the time of the restart.

    The supervisor's delay grows with each crash.
    """
    data = str(cloud.data).encode()
    module = f"{name.partition('-')[0]}.main".encode()
    deadline = load_clock.now_s() + 30
    while load_clock.now_s() < deadline:
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit() or int(entry.name) == victim:
                continue
            try:
                arguments = (entry / "cmdline").read_bytes().split(b"\0")
            except OSError:
                continue
            if data in arguments and any(argument.endswith(module) for argument in arguments):
                return load_clock.now_s()
    raise AssertionError("the supervisor started no other process")


class Load(threading.Thread):
    """A thread that repeats an action until stopped and collects its errors."""

    def __init__(self, action: Callable[[int], Any]) -> None:
        super().__init__(daemon=True)
        self._action = action
        self._stop_wanted = threading.Event()
        self.errors: list[str] = []
        self.done = 0

    def run(self) -> None:
        while not self._stop_wanted.is_set():
            try:
                self._action(self.done)
            except (AssertionError, requests.RequestException) as error:
                self.errors.append(str(error))
            self.done += 1

    def stop(self) -> None:
        self._stop_wanted.set()
        self.join(30)


@pytest.mark.long
def test_killing_the_identity_service_under_load(cloud: RunningCloud) -> None:
    """Tokens verify throughout, acknowledged writes persist and logins resume in time."""
    first = login(cloud)
    token = first.headers["X-Subject-Token"]
    account = f"AUTH_{first.json()['token']['project']['id']}"
    headers = {"X-Auth-Token": token}
    store = requests.Session()
    projects = f"{cloud.env['OS_AUTH_URL']}/projects"
    acknowledged: list[str] = []

    def read(number: int) -> None:
        del number
        url = f"{cloud.env['AWS_ENDPOINT_URL']}/v1/{account}"
        assert store.get(url, headers=headers, timeout=30).status_code == 204

    def write(number: int) -> None:
        name = f"p{number}"
        body = {"project": {"name": name}}
        if requests.post(projects, json=body, headers=headers, timeout=30).status_code == 201:
            acknowledged.append(name)

    reader, writer = Load(read), Load(write)
    reader.start()
    writer.start()
    for _ in range(KILLS):
        goal = len(acknowledged) + WRITES_PER_KILL
        until(lambda goal=goal: len(acknowledged) >= goal, "writing")
        victim = cloud.pid("apid")
        kill(victim)
        wait_for_exit(victim)
        restarted = wait_for_restart(cloud, victim)
        while True:
            try:
                if login(cloud).status_code == 201:
                    break
            except requests.RequestException:
                pass
            assert load_clock.now_s() - restarted < LOGIN_RECOVERY_S
    until(lambda: reader.done > 50, "reading")
    writer.stop()
    reader.stop()
    assert reader.errors == []
    listed = requests.get(projects, headers=headers, timeout=30).json()["projects"]
    names = {project["name"] for project in listed}
    assert set(acknowledged) <= names
    required_keys = {"id", "name", "domain_id", "enabled", "parent_id", "options", "tags"}
    assert all(required_keys <= set(project) for project in listed)


def test_revocation_survives_a_kill(cloud: RunningCloud, cost: CostLimit) -> None:
    """The object store rejects the token after either apid or the proxy restarts."""
    response = login(cloud)
    token, project = response.headers["X-Subject-Token"], response.json()["token"]["project"]["id"]
    url = f"{cloud.env['AWS_ENDPOINT_URL']}/v1/AUTH_{project}"
    headers = {"X-Auth-Token": token, "X-Subject-Token": token}
    done = requests.delete(f"{cloud.env['OS_AUTH_URL']}/auth/tokens", headers=headers, timeout=30)
    assert done.status_code == 204
    for victim in ("apid", "proxy-0"):
        pid = cloud.pid(victim)
        kill(pid)
        wait_for_exit(pid)
        deadline = wait_for_restart(cloud, pid, victim) + TIMEOUT_S
        with cost.within(LOGIN_RECOVERY_S + REVOCATION_DELAY_S):
            status = store_status(url, headers)
            # The proxy learns of apid's last acknowledged revocation within a second. A new
            # proxy returns 503 until it has synced, and never accepts the token.
            while status in {0, 503} or (victim == "apid" and status != 401):
                assert load_clock.now_s() < deadline, victim
                status = store_status(url, headers)
        assert status == 401, victim
        assert all(store_status(url, headers) == 401 for _ in range(10))


def test_database_is_intact_after_the_kills(cloud: RunningCloud) -> None:
    """SQLite's integrity and foreign key checks pass."""
    with sqlite3.connect(Path(cloud.data) / "cloud.db") as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert connection.execute("PRAGMA foreign_key_check").fetchall() == []
    connection.close()


def test_rotation_invalidates_tokens_only_when_their_key_is_deleted(
    cloud: RunningCloud, cost: CostLimit
) -> None:
    """In running processes, a token survives two rotations and is rejected after four."""
    response = login(cloud)
    token, project = response.headers["X-Subject-Token"], response.json()["token"]["project"]["id"]
    store = f"{cloud.env['AWS_ENDPOINT_URL']}/v1/AUTH_{project}"
    catalog = f"{cloud.env['OS_AUTH_URL']}/auth/catalog"
    headers = {"X-Auth-Token": token}

    def statuses() -> list[int]:
        return [
            requests.get(url, headers=headers, timeout=10).status_code for url in (store, catalog)
        ]

    for _ in range(2):
        cloud.command("token-key", "rotate")
    assert all(status < 300 for status in statuses())
    assert login(cloud).status_code == 201
    for _ in range(2):
        cloud.command("token-key", "rotate")
    deadline = load_clock.now_s() + TIMEOUT_S
    with cost.within(5):
        while statuses() != [401, 401]:
            assert load_clock.now_s() < deadline
    fresh = {"X-Auth-Token": login(cloud).headers["X-Subject-Token"]}
    assert requests.get(store, headers=fresh, timeout=10).status_code < 300
