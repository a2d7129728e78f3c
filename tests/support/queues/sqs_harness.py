"""An SQS client for virtual time, which serializes, signs and parses with botocore."""

from __future__ import annotations

import copy
from datetime import UTC, datetime
from functools import cache
from typing import Any
from urllib.parse import urlsplit

from botocore import auth, awsrequest, loaders, model, parsers, serialize
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from core.aws.caller import AccessKey, IamAttributes, Identity
from core.env import Env
from core.http.message import Request
from ringstack.services.queues.sqs.api import SqsApi
from ringstack.services.queues.sqs.move_tasks import MoveWorker
from tests.support.queues.queue_engine import QueueRing
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

HOST, REGION, SECRET = "queue.test", "local", "secret"
ACCOUNTS = {"own": "111111111111", "other": "222222222222"}
# The element names that the model had while SQS used the query protocol.
LIST_ELEMENTS = {
    "AWSAccountIdList": "AWSAccountId",
    "ActionNameList": "ActionName",
    "AttributeNameList": "AttributeName",
    "MessageSystemAttributeList": "MessageSystemAttributeName",
    "QueueUrlList": "QueueUrl",
}
MAP_ELEMENTS = ("Attributes", "MessageAttributes", "MessageSystemAttributes", "Tags", "tags")


@cache
def service_model(protocol: str) -> model.ServiceModel:
    """Return botocore's model of SQS for the protocol "json" or "query"."""
    document = loaders.Loader().load_service_model("sqs", "service-2")
    if protocol == "json":
        return model.ServiceModel(document)
    document = copy.deepcopy(document)
    for name, operation in document["operations"].items():
        operation.get("output", {})["resultWrapper"] = f"{name}Result"
    for name, shape in document["shapes"].items():
        if shape["type"] == "list":
            shape["member"]["locationName"] = LIST_ELEMENTS.get(name, name.removesuffix("List"))
        elif shape["type"] == "map":
            shape["key"]["locationName"] = "Key" if name == "TagMap" else "Name"
            shape["value"]["locationName"] = "Value"
        for member_name, member in shape.get("members", {}).items():
            if member_name in MAP_ELEMENTS:
                member["locationName"] = member_name[0].upper() + member_name[1:-1]
    return model.ServiceModel(document)


class SqsHarness:
    """A queue daemon with the projects "own" and "other"."""

    def __init__(self, env: Env, protocol: str = "json") -> None:
        self.env, self.protocol, self.ring = env, protocol, QueueRing(env)
        root = RootCredentials("root", SECRET, "root", "key", "AUTH_root", b"k" * 32)
        self.authenticator = StaticAuthenticator(env, root)
        self.authenticator.numbers = {f"AUTH_{name}": number for name, number in ACCOUNTS.items()}
        self.start()

    def start(self, **settings: Any) -> None:
        """Start a daemon without cached state. The arguments are fields of `QueueSettings`."""
        self.service = self.ring.daemon(**settings)
        self.service.workers.append(MoveWorker())
        self.api = SqsApi(self.service, self.authenticator, REGION)

    def client(
        self, project: str = "own", user: str = "alice", policies: Any = None, **fields: Any
    ) -> SqsClient:
        """Return the client of a new key. `fields` are those of `core.aws.caller.Identity`."""
        access = f"key{len(self.authenticator.keys)}"
        identity = Identity(user, f"AUTH_{project}", iam=IamAttributes(policies), **fields)
        self.authenticator.keys[access] = AccessKey(SECRET, identity)
        return SqsClient(self, Credentials(access, SECRET))

    def sign(self, request: awsrequest.AWSRequest, signer: auth.SigV4Auth) -> Request:
        """Sign a request at the virtual time, and return it as the daemon receives it."""
        now = datetime.fromtimestamp(self.env.wall_us() / 1e6, UTC)
        request.context["timestamp"] = now.strftime(auth.SIGV4_TIMESTAMP)
        signer._modify_request_before_signing(request)
        to_sign = signer.string_to_sign(request, signer.canonical_request(request))
        signer._inject_signature_to_request(request, signer.signature(to_sign, request))
        return received(request.method, request.url, dict(request.headers))


def received(method: str, url: str, headers: dict[str, str]) -> Request:
    """Return a request as the daemon receives it from the object port."""
    parts = urlsplit(url)
    raw = {name.lower().encode(): value.encode() for name, value in headers.items()}
    request = Request(method, parts.path, parts.query, raw | {b"host": HOST.encode()})
    request.peer = "192.0.2.1"
    request.context.update(id="request-1", prefix="")
    return request


class SqsClient:
    """A client whose call takes the name of an operation and its parameters."""

    def __init__(self, harness: SqsHarness, credentials: Credentials) -> None:
        self.harness, self.credentials = harness, credentials
        self.headers: dict[str, str] = {}  # Added to every request.

    async def __call__(self, action: str, **parameters: Any) -> dict[str, Any]:
        protocol = self.harness.protocol
        operation = service_model(protocol).operation_model(action)
        serializer = serialize.create_serializer(protocol, include_validation=False)
        parts = serializer.serialize_to_request(parameters, operation)
        sent_headers = parts["headers"] | self.headers
        outgoing = awsrequest.AWSRequest("POST", f"http://{HOST}/", sent_headers, parts["body"])
        request = self.harness.sign(outgoing, auth.SigV4Auth(self.credentials, "sqs", REGION))
        response = await self.harness.api.handle(request, outgoing.body)
        headers = awsrequest.HeadersDict(response.headers)
        raw = {"status_code": response.status, "headers": headers, "body": response.body}
        result = parsers.create_parser(protocol).parse(raw, operation.output_shape)
        assert response.status < 500 or "Retry-After" in headers
        if response.status != 200:
            raise ClientError(result, action)
        assert result.pop("ResponseMetadata")["RequestId"] == "request-1"
        return dict(result)

    async def error(self, action: str, **parameters: Any) -> str:
        """Return the error code of a call without its legacy prefix, or "" if the call succeeds."""
        try:
            await self(action, **parameters)
        except ClientError as error:
            return str(error.response["Error"]["Code"]).removeprefix("AWS.SimpleQueueService.")
        return ""

    async def create(self, name: str, **attributes: str) -> str:
        """Create a queue, and return its URL."""
        if name.endswith(".fifo"):
            attributes["FifoQueue"] = "true"
        return str((await self("CreateQueue", QueueName=name, Attributes=attributes))["QueueUrl"])

    async def attributes(self, url: str) -> dict[str, str]:
        """Return all attributes of a queue."""
        result = await self("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])
        return dict(result["Attributes"])

    async def receive(self, url: str, **options: Any) -> list[dict[str, Any]]:
        """Receive up to ten messages with their system attributes."""
        options = {"MaxNumberOfMessages": 10, "MessageSystemAttributeNames": ["All"], **options}
        return list((await self("ReceiveMessage", QueueUrl=url, **options)).get("Messages", []))
