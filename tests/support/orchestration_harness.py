"""Orchestration over the real services of a compute site."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import botocore.session
from botocore.model import OperationModel
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from apid.iam.app import for_stack
from apid.iam.rules import RULES as IAM_RULES
from authd.service import Service as Authority
from core.api.context import RequestContext
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.app import (
    PREFIX,
    QUERY_PREFIX,
    make_app,
    make_query_app,
    prepare,
    worker_of,
)
from stackd.cloudformation.authentication import signed_door
from stackd.containers import Containers
from stackd.db import stacks
from stackd.engine import converge
from stackd.rules import RULES
from stackd.service import Service
from tests.support.compute_harness import PROJECTS, ComputeHarness
from tests.support.identity_harness import Reply
from tests.support.object_store import ObjectStore

VERSION = "2018-08-31"
ADMIN = "a" * 31  # with which the ids of all administrators begin


def resource(kind: str, depends_on: Any = None, **properties: Any) -> dict[str, Any]:
    """A resource as templates have it."""
    made = {"type": kind, "properties": properties}
    return made if depends_on is None else made | {"depends_on": depends_on}


def for_test(depends_on: Any = None, **properties: Any) -> dict[str, Any]:
    """One that does what a test wants."""
    return resource("OS::Heat::TestResource", depends_on, **properties)


def slow(seconds: int, *, action: str = "create", **more: Any) -> dict[str, Any]:
    """One of which an action takes so long, and everything else no time."""
    return for_test(action_wait_secs={action: seconds}, **more)


def template_of(outputs: Any = None, **resources: Any) -> dict[str, Any]:
    """A template; `outputs` are values by their names."""
    told = {name: {"value": value} for name, value in (outputs or {}).items()}
    return {"heat_template_version": VERSION, "resources": resources, "outputs": told}


def ask(site: OrchestrationHarness, method: str, path: str, body: Any = None) -> Any:
    """The answer of another service to an administrator."""
    context = RequestContext(
        site.stackd.policy, on_behalf(PROJECTS["demo"], "someone", is_admin=True)
    )
    status, answer = site.run(site.service.apps.ask(context, method, path, body))
    return answer if status < 300 else status


class OrchestrationHarness(ComputeHarness):
    """`stack(method, path, body)` asks the Orchestration API, `aws(action, …)` that of CloudFormation."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        policy = Policy(RULES, directory / "policy" / "orchestration.yaml")
        self.objects = ObjectStore(self.env)
        containers = Containers(self.objects, self.objects.token_for, "http://cloud.test:8080")
        self.stackd = Service(
            self.env,
            self.database,
            policy,
            self.service.apps,
            self.roles_of,
            containers,
            self.iam,
            allow=(ipaddress.ip_network("127.0.0.1/32"),),  # where tests have their Internet
        )
        self.authority: Authority | None = None
        self.iam_policy = Policy(IAM_RULES, directory / "policy" / "iam.yaml")
        self.left: set[str] = set()  # users who have no role any more
        self.demoted: set[str] = set()  # who do not administer their project any more
        self.run(prepare(self.stackd))
        app = make_app(self.stackd, self.app._authenticate, "http://cloud.test:5000")
        self.apps[app.prefix] = app
        self.service.apps.add(app)
        self.signers: dict[
            str, tuple[str, Identity]
        ] = {}  # secrets and who has them, by access key
        signed = signed_door(self.env, self.app._authenticate, self.signer_of)
        query_app = make_query_app(self.stackd, signed, "http://cloud.test:5000")
        self.apps[query_app.prefix] = query_app
        self.stack_worker = worker_of(self.stackd)

    async def roles_of(self, db: Connection, project_id: str, user_id: str) -> frozenset[str]:
        """See `stackd.service.Service`."""
        del db, project_id
        if user_id in self.left:
            return frozenset()
        is_admin = user_id.startswith(ADMIN) and user_id not in self.demoted
        return frozenset({"member", "admin"} if is_admin else {"member"})

    async def iam(self, *asked: Any) -> Mapping[str, Any]:
        """See `stackd.service.Iam`; it needs the fixture `identity`."""
        assert self.authority is not None
        return await for_stack(self.authority, self.iam_policy, *asked)

    async def signer_of(self, access: str) -> tuple[str, Identity] | None:
        """See `stackd.cloudformation.authentication`."""
        return self.signers.get(access)

    def aws(self, action: str, who: str = "demo", **given: Any) -> dict[str, Any]:
        """An action with botocore's own words, and its answer as botocore reads it; an error is in `Error`."""
        operation = model_of(action)
        form = create_serializer("query").serialize_to_request(given, operation)["body"]
        reply = self.call(
            "POST",
            "/",
            who=who,
            raw=urlencode(form).encode(),
            prefix=QUERY_PREFIX,
            content_type="application/x-www-form-urlencoded; charset=utf-8",
        )
        answer = {"body": reply.raw, "headers": reply.headers, "status_code": reply.status}
        found: dict[str, Any] = create_parser("query").parse(answer, operation.output_shape)
        return found

    def stack(self, method: str, path: str, body: Any = None, who: str = "demo") -> Reply:
        """One request; `path` is below the project's."""
        prefix = f"{PREFIX}/v1/{PROJECTS[who.partition(':')[0]]}"
        return self.call(method, path, body, who=who, prefix=prefix)

    def make(
        self, template: Any, name: str = "one", who: str = "demo", **body: Any
    ) -> dict[str, Any]:
        """Ask for a stack and let it be made; as it is shown then."""
        body = {"stack_name": name, "template": template, **body}
        made = self.stack("POST", "/stacks", body, who=who)
        assert made.status == 201, made
        return self.made(name)

    def made(self, name: str = "one") -> dict[str, Any]:
        """A stack once nothing is being done with it."""
        self.finish()
        return self.seen_stack(name)

    def change(
        self, template: Any, name: str = "one", who: str = "demo", **body: Any
    ) -> dict[str, Any]:
        """Ask for an update and let it be done; the stack as it is shown then."""
        reply = self.stack("PUT", self.path(name), {"template": template, **body}, who=who)
        assert reply.status == 202, reply
        return self.made(name)

    def delete(self, name: str = "one", **options: Any) -> str:
        """Have a stack deleted; its status then."""
        reply = self.stack("DELETE", self.path(name), **options)
        assert reply.status == 204, reply
        return str(self.made(name)["stack_status"])

    def path(self, name: str = "one") -> str:
        """Where a stack is."""
        return f"/stacks/{name}/{self.row(name)['id']}"

    def row(self, name: str = "one") -> Row:
        """The newest stack of a name, as it is kept."""

        async def read() -> Row:
            async with self.database.read() as db:
                found = stacks.TABLE.select().where(stacks.TABLE.c.name == name)
                newest = await rows.fetch_one(db, found.order_by(stacks.TABLE.c.created_us.desc()))
            assert newest is not None
            return newest

        found: Row = self.run(read())
        return found

    def told(self, name: str = "one") -> dict[str, Any]:
        """A stack's outputs."""
        return {one["output_key"]: one["output_value"] for one in self.seen_stack(name)["outputs"]}

    def clear(self) -> None:
        """Delete all stacks: each can be, whatever state a test has left it in, and takes everything along."""
        self.left.clear()
        self.demoted.clear()
        for who in ("demo:admin", "other"):
            for one in self.stack("GET", "/stacks", who=who).body["stacks"]:
                self.stack("DELETE", f"/stacks/{one['stack_name']}/{one['id']}", who=who)
        self.finish()

        async def forget() -> list[Any]:
            async with self.database.write() as db:
                kept = await rows.fetch_all(db, stacks.RESOURCES.select())
                await rows.delete(db, stacks.TABLE, stacks.TABLE.c.id.is_not(None))
            return [(one["name"], one["action"], one["status"], one["reason"]) for one in kept]

        assert self.run(forget()) == []

    def seen_stack(self, name: str = "one") -> dict[str, Any]:
        """A stack as it is shown."""
        found = self.stack("GET", "/stacks?show_deleted=1&name=" + name).body["stacks"][0]
        reply = self.stack("GET", f"/stacks/{name}/{found['id']}")
        assert reply.status == 200, reply
        shown: dict[str, Any] = reply.body["stack"]
        return shown

    def resources(self, name: str = "one") -> dict[str, dict[str, Any]]:
        """What is in a stack, by name."""
        shown = self.seen_stack(name)
        reply = self.stack("GET", f"/stacks/{name}/{shown['id']}/resources?with_detail=1")
        return {one["resource_name"]: one for one in reply.body["resources"]}

    def look(self) -> bool:
        """Do what can be done for all stacks now; whether any is being worked on."""

        async def look() -> bool:
            async with self.database.read() as db:
                table = stacks.TABLE
                busy = (table.c.status == stacks.IN_PROGRESS, table.c.owner_id.is_(None))
                roots = [row.id for row in await db.execute(table.select().where(*busy))]
            for root in roots:
                while await converge.reconcile_stack_tree(self.stackd, root):
                    pass
            return bool(roots)

        return bool(self.run(look()))

    def begin_anew(self) -> None:
        """See the base."""
        super().begin_anew()
        self.stack_worker = worker_of(self.stackd)

    def pass_time(self, seconds: int) -> None:
        """Hosts have gone on reporting meanwhile; else they would count as down."""
        self.env.advance(seconds)
        for name in self.agents:
            self.report(name)

    def finish(self, looks: int = 100) -> None:
        """Until no stack is being worked on; time flies for those that wait."""
        for number in range(looks):
            if not self.look():
                self.run(self.stack_worker.run_until_idle())
                return
            self.settle()
            self.pass_time(min(300, 1 << number // 4))
        raise AssertionError("a stack is still being worked on")


def model_of(action: str) -> OperationModel:
    """What botocore knows of an action."""
    service = botocore.session.get_session().get_service_model("cloudformation")
    return service.operation_model(action)


def store_template(
    site: OrchestrationHarness, who: str, body: bytes, name: str = "a%20b.yaml"
) -> None:
    """An object of a project."""
    token = site.objects.token_of(PROJECTS[who], "u")
    for path, data in ((f"{who}-box", b""), (f"{who}-box/{name}", body)):
        target, sent = f"/v1/AUTH_{PROJECTS[who]}/{path}", {"X-Auth-Token": token}
        assert site.run(site.objects.call("PUT", target, data, headers=sent)).status < 300
