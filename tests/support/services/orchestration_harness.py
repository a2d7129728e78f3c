"""Orchestration harness on top of the compute harness's real services."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast
from urllib.parse import urlencode

import botocore.session
import sqlalchemy as sa
from botocore.model import OperationModel
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from authd.service import Service as Authority
from authd.stack_users import StackUsers
from core.api.context import RequestContext
from core.api.signed_query import signed_query_authenticator
from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.schema_upgrade import migrate
from ringstack.services.ec2 import app as ec2_app
from ringstack.services.ec2 import migrations as ec2_migrations
from ringstack.services.ec2 import rules as ec2_rules
from ringstack.services.ec2 import service as ec2_service
from ringstack.services.iam.app import run_for_stack
from ringstack.services.iam.rules import RULES as IAM_RULES
from ringstack.services.orchestration.app import API, QUERY_API
from ringstack.services.orchestration.cloudformation.api import FORM_BYTES_MAX
from ringstack.services.orchestration.containers import Containers
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.engine import converge
from ringstack.services.orchestration.messaging import Messaging
from ringstack.services.orchestration.migrations import SCHEMA
from ringstack.services.orchestration.rules import RULES
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.worker import create_worker
from tests.support.object_store import ObjectStore
from tests.support.queues.messaging_port import MessagingPort
from tests.support.services.compute_harness import PROJECTS, ComputeHarness
from tests.support.services.identity_harness import Reply

VERSION = "2018-08-31"
ADMIN = "a" * 31  # Prefix of every administrator's user ID.


def resource(kind: str, depends_on: Any = None, **properties: Any) -> dict[str, Any]:
    """Return a resource definition for a template."""
    definition = {"type": kind, "properties": properties}
    return definition if depends_on is None else definition | {"depends_on": depends_on}


def heat_test_resource(depends_on: Any = None, **properties: Any) -> dict[str, Any]:
    """Return an `OS::Heat::TestResource` definition."""
    return resource("OS::Heat::TestResource", depends_on, **properties)


def slow_resource(seconds: int, *, action: str = "create", **more: Any) -> dict[str, Any]:
    """Return a test resource for which one action takes `seconds` and the rest no time."""
    return heat_test_resource(action_wait_secs={action: seconds}, **more)


def template_of(outputs: Any = None, **resources: Any) -> dict[str, Any]:
    """Return a template; `outputs` maps output names to values."""
    output_section = {name: {"value": value} for name, value in (outputs or {}).items()}
    return {"heat_template_version": VERSION, "resources": resources, "outputs": output_section}


def call_service(harness: OrchestrationHarness, method: str, path: str, body: Any = None) -> Any:
    """Call another service as an admin; return the body, or the status on an error."""
    context = RequestContext(
        harness.stackd.policy, on_behalf(PROJECTS["demo"], "someone", is_admin=True)
    )
    status, response_body = harness.run(harness.service.apps.request(context, method, path, body))
    return response_body if status < 300 else status


class OrchestrationHarness(ComputeHarness):
    """A harness whose `stack` calls the Orchestration API and `aws` CloudFormation."""

    schemas = (*ComputeHarness.schemas, ec2_migrations.SCHEMA, SCHEMA)

    def __init__(self, directory: Path, *, hosts: int = 2) -> None:
        super().__init__(directory, hosts=hosts)
        policy = Policy(RULES, directory / "policy" / "orchestration.yaml")
        self.objects = ObjectStore(self.env)
        containers = Containers(self.objects, self.objects.token_for, "http://cloud.test:8080")
        self.queues = MessagingPort(self.env)
        # The `identity` fixture supplies the service.
        self.stack_users = StackUsers(cast("Authority", None))
        messaging = Messaging(
            self.queues,
            self.queues.token_for,
            self.queues.account_of,
            self.stack_users,
            "http://cloud.test:5000",
            "http://cloud.test:5000/identity/v3",
        )
        self.stackd = Service(
            self.env,
            self.database,
            policy,
            "localhost",
            self.service.apps,
            self.roles_of,
            self.is_owner_active,
            containers,
            self.iam,
            messaging,
            # Test web servers run on localhost.
            allow=(ipaddress.ip_network("127.0.0.1/32"),),
        )
        self.authority: Authority | None = None
        self.iam_policy = Policy(IAM_RULES, directory / "policy" / "iam.yaml")
        self.users_without_roles: set[str] = set()  # Users that have lost all roles.
        self.demoted: set[str] = set()  # Users that have lost the admin role.
        self.run(migrate(self.database, SCHEMA))
        app = API.create_app(self.stackd, self.app._authenticate, "http://cloud.test:5000")
        self.apps[app.prefix] = app
        self.service.apps.add(app)
        self.signers: dict[str, tuple[str, Identity]] = {}  # Secret and identity by access key.
        signed = signed_query_authenticator(
            self.env.wall_us,
            self.signer_of,
            scope=None,
            form_bytes_max=FORM_BYTES_MAX,
            by_token=self.app._authenticate,
        )
        query_app = QUERY_API.create_app(self.stackd, signed, "http://cloud.test:5000")
        self.apps[query_app.prefix] = query_app
        self.stack_worker = create_worker(self.stackd)
        self.run(migrate(self.database, ec2_migrations.SCHEMA))
        self.ec2d = ec2_service.Service(
            self.env,
            self.database,
            Policy(ec2_rules.RULES, directory / "policy" / "ec2.yaml"),
            "localhost",
            self.service.apps,
            self.queues.account_of,
            "RegionOne",
        )
        self.apps["/ec2"] = ec2_app.API.create_app(self.ec2d, signed, "http://cloud.test:5000")

    async def roles_of(self, db: Connection, project_id: str, user_id: str) -> frozenset[str]:
        """Return a user's roles, as `ringstack.services.orchestration.service.Service` requires."""
        del db, project_id
        if user_id in self.users_without_roles:
            return frozenset()
        is_admin = user_id.startswith(ADMIN) and user_id not in self.demoted
        return frozenset({"member", "admin"} if is_admin else {"member"})

    async def is_owner_active(self, db: Connection, project_id: str, user_id: str) -> bool:
        return bool(await self.roles_of(db, project_id, user_id))

    async def iam(self, *arguments: Any) -> Mapping[str, Any]:
        """Implement `authd.identity_api.IamActions`; this requires the `identity` fixture."""
        assert self.authority is not None
        return await run_for_stack(self.authority, self.iam_policy, *arguments)

    async def signer_of(self, access: str, token: str) -> KeyReply | None:
        """Look up an access key for `core.api.signed_query`."""
        return KeyReply(*self.signers[access]) if access in self.signers else None

    def aws(self, action: str, who: str = "demo", **params: Any) -> dict[str, Any]:
        """Call an action and return botocore's parsed response; errors are under `Error`."""
        operation = model_of(action)
        form = create_serializer("query").serialize_to_request(params, operation)["body"]
        reply = self.call(
            "POST",
            "/",
            who=who,
            raw=urlencode(form).encode(),
            prefix=QUERY_API.prefix,
            content_type="application/x-www-form-urlencoded; charset=utf-8",
        )
        raw_response = {"body": reply.raw, "headers": reply.headers, "status_code": reply.status}
        parsed: dict[str, Any] = create_parser("query").parse(raw_response, operation.output_shape)
        return parsed

    def stack(self, method: str, path: str, body: Any = None, who: str = "demo") -> Reply:
        """Send a request to a path below the caller's project URL."""
        prefix = f"{API.prefix}/v1/{PROJECTS[who.partition(':')[0]]}"
        return self.call(method, path, body, who=who, prefix=prefix)

    def create(
        self, template: Any, name: str = "one", who: str = "demo", **body: Any
    ) -> dict[str, Any]:
        """Create a stack, wait for the operation to end and return the stack."""
        body = {"stack_name": name, "template": template, **body}
        reply = self.stack("POST", "/stacks", body, who=who)
        assert reply.status == 201, reply
        return self.wait_for_stack(name)

    def wait_for_stack(self, name: str = "one") -> dict[str, Any]:
        """Wait until no stack operation is in progress, and return the named stack."""
        self.finish()
        return self.show_stack(name)

    def change(
        self, template: Any, name: str = "one", who: str = "demo", **body: Any
    ) -> dict[str, Any]:
        """Update a stack, wait for the operation to end and return the stack."""
        reply = self.stack("PUT", self.path(name), {"template": template, **body}, who=who)
        assert reply.status == 202, reply
        return self.wait_for_stack(name)

    def delete(self, name: str = "one", **options: Any) -> str:
        """Delete a stack and return its final status."""
        reply = self.stack("DELETE", self.path(name), **options)
        assert reply.status == 204, reply
        return str(self.wait_for_stack(name)["stack_status"])

    def path(self, name: str = "one") -> str:
        """Return a stack's API path."""
        return f"/stacks/{name}/{self.row(name)['id']}"

    def row(self, name: str = "one") -> JsonObject:
        """Return the database row of the newest stack with this name."""

        async def read() -> JsonObject:
            async with self.database.read() as db:
                query = stacks.TABLE.select().where(stacks.TABLE.c.name == name)
                newest = await rows.fetch_one(db, query.order_by(stacks.TABLE.c.created_us.desc()))
            assert newest is not None
            return dict(newest)

        stack_row: JsonObject = self.run(read())
        return stack_row

    def outputs(self, name: str = "one") -> dict[str, Any]:
        """Return a stack's output values by key."""
        return {
            output["output_key"]: output["output_value"]
            for output in self.show_stack(name)["outputs"]
        }

    def clear(self) -> None:
        """Delete all stacks, and assert that no resource remains regardless of their state."""
        self.users_without_roles.clear()
        self.demoted.clear()
        for caller in ("demo:admin", "other"):
            for summary in self.stack("GET", "/stacks", who=caller).body["stacks"]:
                self.stack("DELETE", f"/stacks/{summary['stack_name']}/{summary['id']}", who=caller)
        self.finish()

        async def forget() -> list[Any]:
            async with self.database.write() as db:
                remaining = await rows.fetch_all(db, stacks.RESOURCES.select())
                await rows.delete(db, stacks.TABLE, stacks.TABLE.c.id.is_not(None))
            return [
                (
                    resource_row["name"],
                    resource_row["action"],
                    resource_row["status"],
                    resource_row["reason"],
                )
                for resource_row in remaining
            ]

        self.queues.reset()
        assert self.run(forget()) == []

    def show_stack(self, name: str = "one") -> dict[str, Any]:
        """Return a stack's API representation."""
        summary = self.stack("GET", "/stacks?show_deleted=1&name=" + name).body["stacks"][0]
        reply = self.stack("GET", f"/stacks/{name}/{summary['id']}")
        assert reply.status == 200, reply
        body: dict[str, Any] = reply.body["stack"]
        return body

    def resources(self, name: str = "one") -> dict[str, dict[str, Any]]:
        """Return a stack's resources by name."""
        body = self.show_stack(name)
        reply = self.stack("GET", f"/stacks/{name}/{body['id']}/resources?with_detail=1")
        return {entry["resource_name"]: entry for entry in reply.body["resources"]}

    def reconcile(self) -> bool:
        """Reconcile all stacks as far as possible; return True if any was in progress."""

        async def reconcile_roots() -> bool:
            async with self.database.read() as db:
                table = stacks.TABLE
                busy = (table.c.status == stacks.IN_PROGRESS, table.c.owner_id.is_(None))
                roots = (await db.execute(sa.select(table.c.id).where(*busy))).scalars()
            for root in roots:
                while await converge.reconcile_stack_tree(self.stackd, root):
                    pass
            return bool(roots)

        return bool(self.run(reconcile_roots()))

    def restart_workers(self) -> None:
        """Also replace the stack worker."""
        super().restart_workers()
        self.stack_worker = create_worker(self.stackd)

    def advance_clock(self, seconds: int) -> None:
        """Advance the clock and send host reports, so that the hosts do not appear down."""
        self.env.advance(seconds)
        for name in self.agents:
            self.report(name)

    def finish(self, looks: int = 100) -> None:
        """Reconcile until no stack is in progress, fast-forwarding the clock for waits."""
        for number in range(looks):
            if not self.reconcile():
                self.run(self.stack_worker.run_until_idle())
                return
            self.run_until_idle()
            self.advance_clock(min(300, 1 << number // 4))
        raise AssertionError("a stack is still being worked on")


def model_of(action: str) -> OperationModel:
    """Return botocore's model of a CloudFormation action."""
    service = botocore.session.get_session().get_service_model("cloudformation")
    return service.operation_model(action)


def store_template(
    harness: OrchestrationHarness, project: str, body: bytes, name: str = "a%20b.yaml"
) -> None:
    """Upload a template as an object in a project's container."""
    token = harness.objects.token_of(PROJECTS[project], "u")
    for path, data in ((f"{project}-box", b""), (f"{project}-box/{name}", body)):
        target, sent = f"/v1/AUTH_{PROJECTS[project]}/{path}", {"X-Auth-Token": token}
        assert harness.run(harness.objects.call("PUT", target, data, headers=sent)).status < 300
