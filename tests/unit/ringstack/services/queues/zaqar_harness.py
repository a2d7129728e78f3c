"""The Zaqar API with a token for each kind of caller."""

from __future__ import annotations

import json
import uuid
from typing import Any, NamedTuple

from core.auth.access_rules import AccessRule
from core.auth.identity import Identity as Verified
from core.aws.caller import IamAttributes, caller_of
from core.http.message import Request
from ringstack.services.queues.zaqar.api import ZaqarApi
from ringstack.services.queues.zaqar.queue_operations import PATCH_TYPE
from tests.support.queues.queue_engine import QueueRing
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

CLIENT = str(uuid.UUID(int=1))
QUEUE = "/v2/queues/q"


class Answer(NamedTuple):
    status: int
    body: Any
    headers: dict[str, str]


def caller(project: str, *roles: str):
    return caller_of(Verified(user_id="u", project_id=project, roles=roles))


class ZaqarHarness:
    """The API with one token for each kind of caller."""

    def __init__(self, world) -> None:
        self.ring = QueueRing(world.env())
        self.authenticator = StaticAuthenticator(
            self.ring.env, RootCredentials("a", "s", "root", "k", "AUTH_root", b"t" * 32)
        )
        self.authenticator.numbers = {"AUTH_p": "1" * 12, "AUTH_other": "2" * 12}
        rules = [AccessRule("messaging", "POST", "/v2/queues/q/*")]
        self.authenticator.callers = {
            "member": caller("p", "member"),
            "admin": caller("p", "admin"),
            "reader": caller("p", "reader"),
            "swift": caller("p", "swiftoperator"),
            "unscoped": caller(""),
            "stranger": caller("other", "admin"),
            "iam": caller("p", "member")._replace(iam=IamAttributes(((),))),
            "limited": caller("p", "member")._replace(access_rules=rules),
        }
        self.restart()

    def restart(self, **settings) -> None:
        service = self.ring.daemon(**settings)
        self.project = service.project("p")
        self.api = ZaqarApi(service, self.authenticator, "here")

    async def call(self, method, target, body=None, token="member", **headers) -> Answer:
        path, _, query = target.partition("?")
        fields = {"client_id": CLIENT, "x_auth_token": token, **headers}
        raw = {
            name.replace("_", "-").encode(): text.encode() for name, text in fields.items() if text
        }
        request = Request(method, f"/messaging{path}", query, raw)
        request.context["prefix"] = "/messaging"
        response = await self.api.handle(
            request, b"" if body is None else json.dumps(body).encode()
        )
        return Answer(response.status, json.loads(response.body or "null"), dict(response.headers))

    async def status(self, *arguments, **options) -> int:
        return (await self.call(*arguments, **options)).status

    async def post(self, *documents, **fields) -> list[str]:
        body = {"messages": [{"body": document, **fields} for document in documents]}
        answer = await self.call("POST", f"{QUEUE}/messages", body)
        assert answer.status == 201, answer
        return answer.body["resources"]

    async def listed(self, query="echo=true", queue=QUEUE) -> list[Any]:
        answer = await self.call("GET", f"{queue}/messages?{query}")
        return [message["body"] for message in answer.body["messages"]]

    async def patch(self, operation="add", **values) -> Answer:
        changes = [
            {"op": operation, "path": f"/metadata/{key}", "value": value}
            for key, value in values.items()
        ]
        return await self.call("PATCH", QUEUE, changes, content_type=PATCH_TYPE)

    async def share(self, **scope) -> dict[str, str]:
        grant = (await self.call("POST", f"{QUEUE}/share", scope)).body
        return {
            "token": "",
            "x_project_id": grant["project"],
            "url_signature": grant["signature"],
            "url_expires": grant["expires"],
            "url_paths": ",".join(grant["paths"]),
            "url_methods": ",".join(grant["methods"]),
        }
