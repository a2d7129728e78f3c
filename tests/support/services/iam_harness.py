"""IAM and STS harness on a full identity service; botocore builds and signs requests."""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import botocore.session
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from authd.credential.access_keys import cached_key_lookup
from core.api.signed_query import signed_query_authenticator
from core.auth.policy import Policy
from core.http.server import Request
from ringstack.services.iam.app import IAM, STS, IamService, api_of
from ringstack.services.iam.rules import RULES
from tests.support.services.identity_harness import ADDRESS, IdentityHarness

SERVICES = {"iam": IAM, "sts": STS}
HOST = ADDRESS.partition("//")[2]


class Key(NamedTuple):
    """Credentials for signing requests."""

    access: str
    secret: str
    token: str | None = None


class IamHarness(IdentityHarness):
    """A harness whose `aws(action, key, …)` calls IAM or STS, as the action requires."""

    def __init__(self, directory: Path, url: str = "") -> None:
        super().__init__(directory, url)
        policy = Policy(RULES, directory / "policy" / "iam.yaml")
        self.apis = {
            name: api_of(service).create_app(
                IamService(self.env, policy, self.authority),
                signed_query_authenticator(
                    self.authority.now_us, cached_key_lookup(self.authority), scope=name
                ),
                ADDRESS,
            )
            for name, service in SERVICES.items()
        }
        self.root = Key(self.plan.access_key, self.plan.secret_key)
        self._session = botocore.session.get_session()

    def aws(self, action: str, key: Key | None = None, **params: Any) -> dict[str, Any]:
        """Call an action and return botocore's parsed response; errors are under `Error`."""
        name = "sts" if action in STS.operations else "iam"
        operation = self._session.get_service_model(name).operation_model(action)
        form = create_serializer("query").serialize_to_request(params, operation)["body"]
        return self.read(action, self.send(name, urlencode(form).encode(), key or self.root))

    def read(self, action: str, response: dict[str, Any]) -> dict[str, Any]:
        """Parse a raw response with botocore."""
        name = "sts" if action in STS.operations else "iam"
        operation = self._session.get_service_model(name).operation_model(action)
        parsed: dict[str, Any] = create_parser("query").parse(response, operation.output_shape)
        return parsed

    def send(self, name: str, body: bytes, key: Key, service: str = "") -> dict[str, Any]:
        """Send a signed request to `iam` or `sts`."""
        kind = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8"}
        signed = AWSRequest("POST", f"{ADDRESS}/{name}/", kind, body)
        SigV4Auth(Credentials(*key), service or name, "us-east-1").add_auth(signed)
        headers = {n.lower().encode(): str(v).encode() for n, v in signed.headers.items()}
        request = Request("POST", f"/{name}/", "", {b"host": HOST.encode(), **headers})
        request.peer = "192.0.2.1"
        request.headers |= {b"user-agent": b"tests", b"referer": b"https://example.org/"}
        request.body.length = len(body)
        request.body.feed(body)
        request.body.finish()
        response = self.run(self.apis[name].handle(request))
        return {
            "body": response.body,
            "headers": {n.lower(): v for n, v in response.headers},
            "status_code": response.status,
        }

    def user(self, name: str, *, key: Key | None = None, **policy: Any) -> Key:
        """Create a user with an access key and an optional one-statement policy."""
        assert "Error" not in self.aws("CreateUser", key, UserName=name)
        if policy:
            self.allow(name, key=key, **policy)
        access_key = self.aws("CreateAccessKey", key, UserName=name)["AccessKey"]
        return Key(access_key["AccessKeyId"], access_key["SecretAccessKey"])

    def allow(self, name: str, *, key: Key | None = None, **statement: Any) -> None:
        """Set a user's policy to a single statement."""
        document = document_of(**statement)
        params = {"UserName": name, "PolicyName": "p", "PolicyDocument": document}
        assert "Error" not in self.aws("PutUserPolicy", key, **params)


def document_of(**statement: Any) -> str:
    """Return a policy document with one statement, whose effect defaults to Allow."""
    import json

    full_statement = {"Effect": "Allow", "Resource": "*", **statement}
    if "Principal" in full_statement:
        del full_statement["Resource"]
    return json.dumps({"Version": "2012-10-17", "Statement": [full_statement]})
