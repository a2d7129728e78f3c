"""The data processing service with fake agents, a real botocore client and the real S3 handlers."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

from botocore import UNSIGNED
from botocore.awsrequest import AWSResponse
from botocore.config import Config

from authd.accounts import members, policies
from authd.credential.access_keys import cached_key_lookup
from authd.identity_api import IdentityAPI
from authd.tables.account import MemberRow
from core.json_types import JsonObject
from core.service.context import ServiceContext
from core.sql.database import Connection
from networkd.tables.network import network
from proxy.s3.upload_cleanup import abort_uploads_of
from ring.policy import Policy
from ringstack.services.spark import app as spark_app
from ringstack.services.spark.roles import PRINCIPAL
from ringstack.services.spark.tables import FINAL_STATES
from store import upload_journal
from store.contract import Store
from store.record import ListQuery
from store.upload_journal import UploadCleanup
from tests.model.memory_store import MemoryStore
from tests.support.services.ec2_client import _session
from tests.support.services.guest_harness import PROJECTS, GuestHarness
from tests.support.services.iam_harness import document_of

PREFIX = "/emr-serverless"
CLUSTER = "--conf spark.executor.instances=2"


def observed(phase: str = "running", **changes: Any) -> JsonObject:
    """Return a report of the Spark engine."""
    return {
        "phase": phase,
        "exit_code": None,
        "failure": "",
        "stdout": {"offset": 10, "text": "sum=é\n"},
        "stderr": {"offset": 0, "text": ""},
        "logs_uploaded": phase == "finished",
        "log_error": "",
    } | changes


def runs_until_cancelled(_guest_id: str, desired: JsonObject) -> JsonObject:
    """Behave like a guest whose job never ends."""
    return observed("finished", exit_code=143) if desired["cancel"] else observed()


def succeeds(guest_id: str, desired: JsonObject) -> JsonObject:
    """Behave like a guest whose job ends at once."""
    if desired["role"] == "worker":
        return runs_until_cancelled(guest_id, desired)
    return observed("finished", exit_code=0)


def check_shape(value: Any, shape: Any) -> None:
    """Assert that a JSON value has the required members of a botocore shape, and no others."""
    if shape.type_name == "structure":
        assert set(shape.required_members) <= value.keys() <= shape.members.keys(), shape.name
        for name, member in value.items():
            check_shape(member, shape.members[name])
    elif shape.type_name == "list":
        for item in value:
            check_shape(item, shape.member)
    elif shape.type_name == "string":
        assert isinstance(value, str), shape.name
        assert not shape.enum or value in shape.enum, shape.name
        assert len(value) <= shape.metadata.get("max", len(value)), shape.name


def aws_response(request: Any, status: int, headers: Any, body: bytes) -> AWSResponse:
    """Return a response for a `before-send` handler of botocore."""

    def stream() -> Iterator[bytes]:
        yield body

    return AWSResponse(request.url, status, headers, SimpleNamespace(stream=stream))


class SparkHarness(GuestHarness):
    """A cloud with the role `role_arn`, and `emr`, a client of the project's administrator."""

    definitions = (spark_app.DEFINITION,)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        for name, vcpus, ram in (("small", 1, 2048), ("large", 2, 4096)):
            sizes = {"name": name, "id": name, "ram": ram, "vcpus": vcpus, "disk": 10}
            assert self.admin("POST", "/flavors", {"flavor": sizes}).status == 200
        self.number = self.run(
            self.context.require(IdentityAPI).account_number_of(PROJECTS["demo"])
        )
        self.role_arn = self.add_role("job", PRINCIPAL)
        self.emr = self.client("demo:admin")
        self.lookup = cached_key_lookup(self.authority)

    def create_context(self) -> ServiceContext:
        context = super().create_context()
        policy = Policy(0, "gold", "replicated", replicas=3, is_default=True)
        self.store = MemoryStore(self.env.wall_us, (policy,))
        context.provide(Store, self.store)
        context.provide(UploadCleanup, partial(abort_uploads_of, self.store, self.env))
        return context

    def add_role(self, name: str, principal: str) -> str:
        """Create a role that trusts a service and may use the bucket `data`, and return its ARN."""
        row: members.NewMember = {
            "project_id": PROJECTS["demo"],
            "kind": members.ROLE,
            "name": name,
            "path": "/",
            "tags": {},
            "trust": document_of(Action="sts:AssumeRole", Principal={"Service": principal}),
        }

        async def create(db: Connection) -> MemberRow:
            role = await members.create(db, self.authority, row)
            document = document_of(Action="s3:*", Resource="arn:aws:s3:::data/*")
            await policies.put_inline(db, self.authority, role, "data", document)
            return role

        self.transact(create)
        return f"arn:aws:iam::{self.number}:role/{name}"

    def client(self, who: str) -> Any:
        """Return a client that uses a token, and checks each response against the model."""
        config = Config(signature_version=UNSIGNED, retries={"total_max_attempts": 1})
        client = _session().create_client(
            "emr-serverless", "RegionOne", endpoint_url="http://cloud.test:5000", config=config
        )

        def send(request: Any, event_name: str, **_: Any) -> AWSResponse:
            url = urlsplit(request.url)
            target, raw = f"{url.path}?{url.query}", request.body or b""
            reply = self.call(request.method, target, who=who, raw=raw, prefix=PREFIX)
            if reply.status == 200:
                model = client.meta.service_model.operation_model(event_name.rpartition(".")[2])
                check_shape(reply.body, model.output_shape)
            return aws_response(request, reply.status, reply.headers, reply.raw)

        client.meta.events.register("before-send", send)
        return client

    def application(self, **members: Any) -> str:
        """Create an application and return its ID."""
        reply = self.emr.create_application(type="SPARK", releaseLabel="emr-7.5.0", **members)
        return str(reply["applicationId"])

    def job(self, application_id: str, parameters: str = "", **members: Any) -> JsonObject:
        """Return the arguments of StartJobRun."""
        submit = {"entryPoint": "s3://data/job.py", "entryPointArguments": ["1"]}
        submit |= {"sparkSubmitParameters": parameters} if parameters else {}
        return {
            "applicationId": application_id,
            "executionRoleArn": self.role_arn,
            "jobDriver": {"sparkSubmit": submit},
        } | members

    def submit(self, parameters: str = "", application_id: str = "", **members: Any) -> JsonObject:
        """Start a job run, and return the arguments that identify it."""
        job = self.job(application_id or self.application(), parameters, **members)
        reply = self.emr.start_job_run(**job)
        return {name: reply[name] for name in ("applicationId", "jobRunId")}

    def job_run(self, ids: JsonObject) -> Any:
        """Return the result of GetJobRun."""
        return self.emr.get_job_run(**ids)["jobRun"]

    def wait_for_run(self, ids: JsonObject, *states: str, timeout_s: float = 600) -> Any:
        """Wait until a run has one of the states, by default a final one, and return the run."""
        self.wait_until(lambda: self.job_run(ids)["state"] in (states or FINAL_STATES), timeout_s)
        return self.job_run(ids)

    def desired_states(self) -> list[JsonObject]:
        """Return the desired states of all guests, the drivers' first."""
        states = [self.agent(guest_id).desired() for guest_id in self.guest_ids()]
        return sorted(states, key=lambda desired: desired["worker_number"])

    def key_of(self, desired: JsonObject) -> Any:
        """Look up the key of a desired state as the object store does, with a cache."""
        credentials = desired["credentials"]
        return self.run(self.lookup(credentials["access_key_id"], credentials["session_token"]))

    def leftovers(self) -> list[str]:
        names = [row["name"] for row in self.networks.rows(network) if "spark-" in row["name"]]
        journals = self.run(self.store.list_containers(upload_journal.ACCOUNT, ListQuery()))
        return [*super().leftovers(), *names, *map(str, journals.rows)]
