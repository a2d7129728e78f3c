"""SNS and its delivery worker in virtual time, behind real botocore clients."""

from __future__ import annotations

import asyncio
import base64
import functools
import json
import random
from collections.abc import Iterator
from datetime import UTC, datetime
from io import BytesIO
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

import botocore.session
import msgspec
import pytest
from botocore import UNSIGNED
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from urllib3 import HTTPResponse

from core.auth.identity import Identity as Verified
from core.aws.caller import IamAttributes, caller_of
from core.http.client import Reply
from core.http.message import Request, Response
from core.rpc.service_server import read_response_body
from ringstack.services.queues.delivery.webhooks import Webhook
from ringstack.services.queues.delivery.worker import DeliveryWorker
from ringstack.services.queues.engine.payload import Payload
from ringstack.services.queues.internal import InternalApi
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sns import signing
from ringstack.services.queues.sns.api import SnsApi
from ringstack.services.queues.storage.project import Operation
from sim.env import SimEnv
from sim.loop import SimLoop
from tests.support.queues import queue_engine
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

ACCOUNTS = {"p": "1" * 12, "other": "2" * 12}
SIGNED_FIELDS = (
    "Message", "MessageId", "Subject", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type",
)  # fmt: skip
T = TypeVar("T")
_SESSION = botocore.session.get_session()


def verify_signature(envelope: dict[str, str], certificate_pem: bytes) -> None:
    """Verify a notification as the SNS Developer Guide describes, or raise InvalidSignature."""
    text = "".join(f"{name}\n{envelope[name]}\n" for name in SIGNED_FIELDS if name in envelope)
    digest = {"1": hashes.SHA1, "2": hashes.SHA256}[envelope["SignatureVersion"]]()
    key = x509.load_pem_x509_certificate(certificate_pem).public_key()
    assert isinstance(key, RSAPublicKey)
    key.verify(base64.b64decode(envelope["Signature"]), text.encode(), PKCS1v15(), digest)


class Posted(NamedTuple):
    """A request that an HTTP subscriber received."""

    time_s: float
    url: str
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class SnsHarness:
    """One daemon. `statuses` has each URL's response, where None means no response at all."""

    service: QueueService

    def __init__(self, loop: SimLoop) -> None:
        self.loop = loop
        self.run = loop.run_until_complete
        self.ring = queue_engine.QueueRing(SimEnv(loop, random.Random(1)))
        root = RootCredentials("a", "s", "root", "k", "AUTH_root", b"t" * 32)
        self.authenticator = StaticAuthenticator(self.ring.env, root)
        self.authenticator.numbers = {f"AUTH_{name}": ACCOUNTS[name] for name in ACCOUNTS}
        self.posted: list[Posted] = []
        self.statuses: dict[str, int | None] = {}
        self.restart()
        self.sns = self.client()

    def restart(self, *, real_http: bool = False, **settings: Any) -> None:
        async def start() -> None:
            if hasattr(self, "service"):
                self.service.close()
            service = self.service = self.ring.daemon(**settings)
            service.site = "http://c/sns"
            post = None if real_http else self._post
            service.workers.append(DeliveryWorker(service, self.authenticator, post))
            self.api = SnsApi(service, self.authenticator, "here")
            internal = InternalApi(service, self.authenticator, "here")
            service.call_internal = functools.partial(_call_internal, internal)

        self.run(start())

    def client(
        self, project: str = "p", role: str = "member", policy: dict[str, Any] | None = None
    ) -> Any:
        token = f"token{len(self.authenticator.callers)}"
        identity = caller_of(Verified(user_id="u", project_id=project, roles=(role,)))
        if policy is not None:
            identity = identity._replace(iam=IamAttributes(((json.dumps(policy),),)))
        self.authenticator.callers[token] = identity
        config = Config(
            signature_version=UNSIGNED,
            parameter_validation=False,
            retries={"total_max_attempts": 1},
        )
        client = _SESSION.create_client("sns", "here", endpoint_url="http://c/sns", config=config)

        def send(request: Any, **_: object) -> AWSResponse:
            response = self.request(request.url, request.body.encode(), x_auth_token=token)
            assert isinstance(response.body, bytes)
            raw = HTTPResponse(BytesIO(response.body), preload_content=False)
            return AWSResponse(request.url, response.status, dict(response.headers), raw)

        client.meta.events.register("before-send", send)
        return client

    def request(self, url: str, body: bytes = b"", **headers: str) -> Response:
        parts = urlsplit(url)
        fields = {name.replace("_", "-").encode(): text.encode() for name, text in headers.items()}
        request = Request("POST" if body else "GET", parts.path, parts.query, fields)
        request.headers[b"host"] = parts.netloc.encode()
        request.context.update(id="request", prefix="/sns")
        return self.run(self.api.handle(request, body))

    def wait(self, seconds: float = 0.5) -> None:
        self.run(asyncio.sleep(seconds))

    def transact(self, operation: Operation[T], project: str = "p") -> T:
        return self.run(self.service.project(project).run(operation))

    def queue(self, name: str, project: str = "p", **settings: Any) -> str:
        async def create() -> None:
            fifo = name.endswith(".fifo")
            target = self.service.project(project)
            await queue_engine.create_queue(target, name, fifo=fifo, **settings)

        self.run(create())
        return f"arn:aws:sqs:here:{ACCOUNTS[project]}:{name}"

    def drain(self, name: str, project: str = "p") -> list[Payload]:
        """Receive and delete all messages of a queue."""

        async def receive() -> list[Payload]:
            target = self.service.project(project)
            received = await queue_engine.receive(target, name, limit=100_000)
            payloads = await queue_engine.payloads(target, received)
            await asyncio.gather(*(queue_engine.delete(target, name, item) for item in received))
            return payloads

        return self.run(receive())

    def bodies(self, name: str, project: str = "p") -> list[str]:
        return [payload.body for payload in self.drain(name, project)]

    def subscribe(self, topic: str, endpoint: str, client: Any = None, **attributes: object) -> str:
        """Subscribe a queue or a URL, which is confirmed. Values that are not text become JSON."""
        protocol = "sqs" if endpoint.startswith("arn:") else endpoint.partition(":")[0]
        texts = {k: v if isinstance(v, str) else json.dumps(v) for k, v in attributes.items()}
        arn: str = (client or self.sns).subscribe(
            TopicArn=topic,
            Protocol=protocol,
            Endpoint=endpoint,
            Attributes=texts,
            ReturnSubscriptionArn=True,
        )["SubscriptionArn"]
        if protocol != "sqs":
            self.wait()
            assert self.request(self.posted.pop().json["SubscribeURL"]).status == 200
        return arn

    def verify(self, envelope: dict[str, str]) -> None:
        certificate = self.request(envelope["SigningCertURL"]).body
        assert isinstance(certificate, bytes)
        verify_signature(envelope, certificate)

    async def _post(self, url: str, webhook: Webhook) -> int:
        self.posted.append(Posted(self.loop.time(), url, *webhook))
        status = self.statuses.get(url, 200)
        if status is None:
            return await asyncio.Future[int]()
        return status


async def _call_internal(api: InternalApi, path: str, body: object = None) -> Reply:
    data = body if isinstance(body, bytes) else msgspec.json.encode(body)
    response = await api.handle(Request("POST", path, "", {}), data)
    return Reply(response.status, dict(response.headers), await read_response_body(response))


_generate_once = functools.cache(
    lambda generate=signing._generate: generate("p", datetime.now(UTC))
)


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[SnsHarness]:
    """Yield a harness whose projects share one signing key, because generating a key is slow."""
    monkeypatch.setattr(signing, "_generate", lambda *_: _generate_once())
    loop = SimLoop()
    asyncio.set_event_loop(loop)
    try:
        started = SnsHarness(loop)
        yield started
        started.service.close()
        started.wait()
        assert not loop.failures, loop.failures[0]
    finally:
        loop.shut_down()
        asyncio.set_event_loop(None)
