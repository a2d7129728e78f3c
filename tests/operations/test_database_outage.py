"""A running cloud whose PostgreSQL server is away for as long as a failover takes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3
import botocore.config
import pytest
import requests
from botocore.exceptions import ClientError

from authd.token.key_reserve import SCAN_INTERVAL_S
from core.sql import postgresql_pool
from tests.support.labs.ha_lab import Api
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud
from tests.support.servers.postgres import PostgresServer
from tests.support.servers.tcp_relay import Relay

pytestmark = [pytest.mark.slow, pytest.mark.long]

FAILOVER_S = 25.0
RESPONSE_S_MAX = 12.0  # Detecting a silent server takes 7 s, and the test machine may be busy.
# A path of each API, and a text that only the error format of that API contains.
ERROR_MARKS = {
    "/identity/v3/projects": '{"error":{"code":503',
    "/image/v2/images": "503",
    "/volume/v3/volumes": '{"serviceUnavailable"',
    "/network/v2.0/networks": '{"NeutronError"',
    "/compute/v2.1/servers": '{"serviceUnavailable"',
    "/placement/resource_providers": '{"errors"',
    "/orchestration/v1/{project}/stacks": '"explanation"',
    "/metric/v1/metric": "503",
    "/alarming/v2/alarms": '"faultstring"',
    "/console/overview": "unavailable",
}


class Harness:
    """A cloud behind a relay, with an administrator's token."""

    def __init__(self, cloud: RunningCloud, relay: Relay) -> None:
        self.cloud, self.relay = cloud, relay
        self.url = cloud.env["OS_AUTH_URL"].split("/identity")[0]
        self.api = Api.log_in(self.url, cloud.env)
        self.browser = requests.Session()
        assert self.log_in_to_console().status_code == 303

    def log_in_to_console(self) -> requests.Response:
        form = {"name": self.cloud.env["OS_USERNAME"], "password": self.cloud.env["OS_PASSWORD"]}
        return self.browser.post(
            f"{self.url}/console/login", form, headers={"Origin": self.url}, allow_redirects=False
        )

    def aws(self, service: str, key: dict[str, str] | None = None) -> Any:
        env = self.cloud.env
        is_stacks = service == "cloudformation"
        return boto3.session.Session().client(
            service,
            endpoint_url=f"{self.url}/cloudformation" if is_stacks else env["AWS_ENDPOINT_URL"],
            aws_access_key_id=key["access"] if key else env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=key["secret"] if key else env["AWS_SECRET_ACCESS_KEY"],
            region_name=env["AWS_DEFAULT_REGION"],
            config=botocore.config.Config(retries={"total_max_attempts": 1}),
        )

    def create_key(self) -> tuple[str, dict[str, str]]:
        """Return the path and the attributes of a new access key."""
        headers = {"X-Subject-Token": self.api.token}
        user = self.api.call("GET", "/identity/v3/auth/tokens", headers=headers)["token"]["user"]
        path = f"/identity/v3/users/{user['id']}/credentials/OS-EC2"
        key = self.api.call("POST", path, {"tenant_id": self.api.project_id})["credential"]
        return f"{path}/{key['access']}", key

    def get(self, path: str) -> requests.Response:
        if path.startswith("/console"):
            return self.browser.get(self.url + path, allow_redirects=False)
        return self.api.request("GET", path.format(project=self.api.project_id))

    def assert_unavailable(self) -> None:
        """Call every API at once, behind a queue of writes."""
        body = {"project": {"name": "never"}}
        with ThreadPoolExecutor(60) as pool:
            others = [
                pool.submit(self.api.request, "POST", "/identity/v3/projects", body)
                for _ in range(40)
            ]
            others.append(pool.submit(self.log_in_to_console))
            reads = {path: pool.submit(self.get, path) for path in ERROR_MARKS}
            calls = (self.aws("iam").list_users, self.aws("sts").get_caller_identity)
            calls += (self.aws("cloudformation").describe_stacks,)
            aws_errors = [pool.submit(error_of, call) for call in calls]
        for response in (future.result() for future in (*others, *reads.values())):
            assert response.status_code == 503, (response.url, response.text)
            assert "Retry-After" in response.headers, response.url
            assert "Set-Cookie" not in response.headers, "an outage must not end a session"
            assert response.elapsed.total_seconds() < RESPONSE_S_MAX, response.url
        for path, future in reads.items():
            assert ERROR_MARKS[path] in future.result().text, path
        assert [future.result() for future in aws_errors] == [("ServiceUnavailable", True)] * 3


def error_of(call: Callable[[], object]) -> tuple[str, bool] | None:
    """Return the error code of an AWS call and whether it has Retry-After, or None on success."""
    try:
        call()
    except ClientError as error:
        headers = error.response["ResponseMetadata"]["HTTPHeaders"]
        return error.response["Error"]["Code"], "retry-after" in headers
    return None


@pytest.fixture(scope="module")
def harness(
    tmp_path_factory: pytest.TempPathFactory, postgres: PostgresServer
) -> Iterator[Harness]:
    data: Path = tmp_path_factory.mktemp("outage") / "data"
    cloud = RunningCloud(data)
    with Relay(postgres.new_database()) as relay:
        try:
            cloud.up("--devices", "1", "--database", relay.url)
            yield Harness(cloud, relay)
        finally:
            cloud.end()


@pytest.mark.parametrize("fault", [Relay.drop, Relay.stall])
def test_apis_return_503_while_s3_keeps_working(
    harness: Harness, fault: Callable[[Relay], None]
) -> None:
    """The key is new to the proxy, as it is after a client has moved to another node."""
    path, key = harness.create_key()
    store, bucket = harness.aws("s3", key), fault.__name__
    stranger = harness.aws("s3", {"access": "unknown", "secret": "unknown"})
    harness.aws("s3").create_bucket(Bucket=bucket)
    time.sleep(SCAN_INTERVAL_S + 2)  # The API process preloads the key, which nothing reveals.

    fault(harness.relay)
    end_s = time.monotonic() + FAILOVER_S
    while time.monotonic() < end_s:
        harness.assert_unavailable()
        store.put_object(Bucket=bucket, Key="during", Body=b"during")
        assert store.get_object(Bucket=bucket, Key="during")["Body"].read() == b"during"
        assert error_of(stranger.list_buckets) == ("ServiceUnavailable", True)
        time.sleep(max(0, min(8, end_s - time.monotonic())))
    harness.relay.heal()

    if fault is Relay.stall:  # The last attempt to connect must time out first.
        time.sleep(postgresql_pool.RESPONSE_S + 1)
    harness.api.call("DELETE", path)
    assert {path: harness.get(path).status_code for path in ERROR_MARKS} == dict.fromkeys(
        ERROR_MARKS, 200
    )
    until(lambda: error_of(store.list_buckets) == ("InvalidAccessKeyId", False), "the revocation")
    assert not any(row["restarts"] for row in harness.cloud.processes())


def test_api_process_starts_although_the_database_fails_midway(harness: Harness) -> None:
    """The services are half open when the connection stalls, and then the server is away."""
    harness.cloud.down()
    harness.relay.stall_after(b"identity_revocation")
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(harness.cloud.up)
        until(lambda: harness.relay.has_stalled, "the first query of the identity service")
        harness.relay.drop()
        assert "apid is waiting for the database" in starting.result()
    harness.assert_unavailable()
    harness.relay.heal()
    until(lambda: all(row["ready"] for row in harness.cloud.processes()), "the start of the APIs")
    assert harness.get("/compute/v2.1/servers").ok
    assert not any(row["restarts"] for row in harness.cloud.processes())
