"""Continuous OpenStack and S3 requests through every machine, with a record of all responses.

The OpenStack client logs in at one machine with openstacksdk, and then follows the catalog. No
client retries, so the record holds every error.
"""

from __future__ import annotations

import collections
import itertools
import random
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

import boto3
import botocore.config
import botocore.exceptions
import keystoneauth1.exceptions
import openstack
import pytest

from tests.support import load_clock
from tests.support.labs.ha_lab import Api, HaLab, Machine

BUCKET = "load"
FLAVOR = "load"
NETWORKS, SERVERS = "/network/v2.0/networks", "/compute/v2.1/servers"
NETWORK_EVERY_S, SERVER_EVERY_S, OBJECT_EVERY_S = 1.0, 15.0, 0.5
RUNNING_MAX = {"network": 3, "server": 1, "object": 4}  # A slow machine gets a lighter load.
TIMEOUT_S = 60.0
OBJECT_SIZES = (100, 20_000, 200_000)  # The smallest objects are stored in their register.
NO_RESPONSE = 0
# openstacksdk warns about its own use of deprecated options.
IGNORE_SDK_WARNINGS = pytest.mark.filterwarnings(
    "ignore::DeprecationWarning", "ignore::PendingDeprecationWarning"
)


class Moment(NamedTuple):
    """A time on the monotonic clock, and on the clock that discounts waiting for a CPU."""

    real_s: float
    load_s: float

    @classmethod
    def now(cls) -> Moment:
        return cls(time.monotonic(), load_clock.now_s())


class Outcome(NamedTuple):
    """The HTTP status of a request or NO_RESPONSE, and the details of a failure."""

    status: int
    has_retry_after: bool = False
    detail: str = ""


class Record(NamedTuple):
    """One finished request. `kind` is "network", "server" or "object"."""

    kind: str
    machine: Machine
    began: Moment
    ended: Moment
    outcome: Outcome

    @property
    def succeeded(self) -> bool:
        return 200 <= self.outcome.status < 300

    @property
    def is_retryable(self) -> bool:
        return self.outcome.status == 503 and self.outcome.has_retry_after


class Ledger:
    """The changes that the cloud has acknowledged."""

    def __init__(self) -> None:
        self.networks: collections.deque[str] = collections.deque()
        self.deleted_networks: set[str] = set()
        self.servers: set[str] = set()
        self.objects: list[str] = []
        self.count = 0


def body_of(key: str) -> bytes:
    """Return the contents of an object, which follow from its key."""
    rng = random.Random(key)
    return rng.randbytes(rng.choice(OBJECT_SIZES))


def s3_client(lab: HaLab, machine: Machine) -> Any:
    """Return a boto3 client for one machine that never retries."""
    config = botocore.config.Config(
        retries={"total_max_attempts": 1}, connect_timeout=10, read_timeout=TIMEOUT_S
    )
    return boto3.client(
        "s3",
        endpoint_url=machine.object_url,
        aws_access_key_id=lab.credentials["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=lab.credentials["AWS_SECRET_ACCESS_KEY"],
        region_name=lab.credentials["AWS_REGION"],
        config=config,
    )


def create_load_resources(lab: HaLab) -> None:
    """Create the load's flavor, image and bucket through n0, and remove the quotas."""
    api = lab.nodes[0].api()
    project = api.project_id
    api.call("PUT", f"/network/v2.0/quotas/{project}", {"quota": {"network": -1}})
    unlimited = dict.fromkeys(("instances", "cores", "ram"), -1)
    api.call("PUT", f"/compute/v2.1/os-quota-sets/{project}", {"quota_set": unlimited})
    flavor = {"id": FLAVOR, "name": FLAVOR, "ram": 64, "vcpus": 1, "disk": 1}
    api.call("POST", "/compute/v2.1/flavors", {"flavor": flavor})
    image = {"name": "load", "disk_format": "raw", "container_format": "bare"}
    path = api.call("POST", "/image/v2/images", image)["file"]
    headers = {"Content-Type": "application/octet-stream"}
    api.call("PUT", f"/image{path}", data=b"x" * 65536, headers=headers)
    s3_client(lab, lab.nodes[0]).create_bucket(Bucket=BUCKET)


def server_request(api: Api) -> dict[str, Any]:
    """Return the body that creates a server on a fake host."""
    image_id = api.id_of("/image/v2/images", "load")
    return {
        "server": {"name": "load", "flavorRef": FLAVOR, "imageRef": image_id, "networks": "none"}
    }


class Load:
    """The clients of one machine. They run in the network namespace of the caller of `start`."""

    def __init__(self, lab: HaLab, machine: Machine, ledger: Ledger, api: Api) -> None:
        self.records: list[Record] = []
        self._machine, self._ledger = machine, ledger
        self._server_request = server_request(api) if lab.hosts == "fake" else None
        self._s3 = s3_client(lab, machine)
        self._cloud = openstack.connect(
            load_yaml_config=False,
            load_envvars=False,
            auth_url=f"{machine.api_url}/identity/v3",
            username=lab.credentials["OS_USERNAME"],
            password=lab.credentials["OS_PASSWORD"],
            project_name=lab.credentials["OS_PROJECT_NAME"],
            user_domain_id="default",
            project_domain_id="default",
            api_timeout=TIMEOUT_S,
        )
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._crashes: list[BaseException] = []
        self._network_numbers = itertools.count(1)

    def start(self) -> None:
        """Log in, use the access key once, and start the requests."""
        for service in (self._cloud.network, self._cloud.compute):
            assert service.get_endpoint().startswith(self._machine.api_url)
        self._s3.head_bucket(Bucket=BUCKET)
        self._spawn(self._repeat, "network", self._change_network, NETWORK_EVERY_S)
        self._spawn(self._repeat, "object", self._write_and_read_object, OBJECT_EVERY_S)
        if self._server_request:
            self._spawn(self._repeat, "server", self._create_server, SERVER_EVERY_S)

    def stop(self) -> None:
        """Start no further request."""
        self._stopped.set()

    def join(self) -> None:
        """Wait for the running requests after `stop`."""
        while self._threads:
            self._threads.pop().join()
        self._cloud.close()
        self._s3.close()
        if self._crashes:
            raise self._crashes[0]

    def _spawn(self, function: Callable[..., None], *arguments: Any) -> threading.Thread:
        def run() -> None:
            try:
                function(*arguments)
            except Exception as error:
                self._crashes.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        self._threads.append(thread)
        return thread

    def _repeat(self, kind: str, send: Callable[[], Outcome], every_s: float) -> None:
        """Give each request its own thread, so that one hanging request delays no other."""
        delay_s = every_s * (self._machine.number % 3) / 3
        running: list[threading.Thread] = []
        while not self._stopped.wait(delay_s):
            running = [thread for thread in running if thread.is_alive()]
            if len(running) < RUNNING_MAX[kind]:
                running.append(self._spawn(self._record, kind, send))
            delay_s = every_s

    def _record(self, kind: str, send: Callable[[], Outcome]) -> None:
        began = Moment.now()
        try:
            outcome = send()
        except botocore.exceptions.ClientError as error:
            metadata = error.response["ResponseMetadata"]
            has_retry_after = "retry-after" in metadata["HTTPHeaders"]
            outcome = Outcome(metadata["HTTPStatusCode"], has_retry_after, str(error))
        except (
            botocore.exceptions.BotoCoreError,
            keystoneauth1.exceptions.ConnectionError,
        ) as error:
            outcome = Outcome(NO_RESPONSE, detail=repr(error))
        self.records.append(Record(kind, self._machine, began, Moment.now(), outcome))

    def _change_network(self) -> Outcome:
        """Create a network, or every fourth time delete the oldest one."""
        network, ledger = self._cloud.network, self._ledger
        if next(self._network_numbers) % 4 or len(ledger.networks) < 10:
            response = network.post("/networks", json={"network": {}}, connect_retries=0)
            if response.ok:
                ledger.networks.append(response.json()["network"]["id"])
        else:  # If the deletion fails, the network may or may not exist.
            network_id = ledger.networks.popleft()
            response = network.delete(f"/networks/{network_id}", connect_retries=0)
            if response.ok:
                ledger.deleted_networks.add(network_id)
        return self._outcome_of(response)

    def _create_server(self) -> Outcome:
        response = self._cloud.compute.post(
            "/servers", json=self._server_request, microversion="2.79", connect_retries=0
        )
        if response.ok:
            self._ledger.servers.add(response.json()["server"]["id"])
        return self._outcome_of(response)

    def _outcome_of(self, response: Any) -> Outcome:
        self._ledger.count += response.ok
        detail = "" if response.ok else response.text
        return Outcome(response.status_code, "Retry-After" in response.headers, detail)

    def _write_and_read_object(self) -> Outcome:
        """Upload an object, then download one that any machine has acknowledged."""
        key = uuid.uuid4().hex
        self._s3.put_object(Bucket=BUCKET, Key=key, Body=body_of(key))
        self._ledger.objects.append(key)
        self._ledger.count += 1
        key = random.choice(self._ledger.objects[-50:])
        body = self._s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
        assert body == body_of(key), f"{self._machine} returned wrong contents for {key}"
        return Outcome(200)
