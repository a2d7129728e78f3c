"""Fuzz tests of every operation in the AWS S3 service model.

Responses to valid and corrupted requests must match the model or the API reference.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

import botocore.session
import pytest
from botocore.exceptions import BotoCoreError, ClientError
from lxml import etree

from core.real import RealEnv
from proxy.s3.protocol.errors import MESSAGES
from proxy.s3.protocol.route import OPERATIONS
from tests.model.memory_store import MemoryStore
from tests.support.encrypted_store import encrypted
from tests.unit.proxy.s3.s3_harness import POLICIES, S3Harness

MODEL = botocore.session.get_session().get_service_model("s3")
ROUNDS = 8
# Operations of other endpoints, and aliases of supported operations.
OTHER_ENDPOINTS = {"ListDirectoryBuckets", "WriteGetObjectResponse"}
ALIASES = {
    "GetBucketLifecycle": "GetBucketLifecycleConfiguration",
    "PutBucketLifecycle": "PutBucketLifecycleConfiguration",
    "GetBucketNotification": "GetBucketNotificationConfiguration",
    "PutBucketNotification": "PutBucketNotificationConfiguration",
}
# HEAD responses have no body, so the status is the error code.
HEAD_ERROR_CODES = {"304", "400", "403", "404", "405", "412", "416", "501"}
NAMES = sorted(set(MODEL.operation_names) - OTHER_ENDPOINTS)
ODD_VALUES = [
    "", " ", "0", "-1", "1e9", "9" * 30, "true", "\u00fc\U0001f600", "<&>\"'", "a" * 3000,
    "2020-13-45T00:00:00Z", "0001-01-01T00:00:00Z", "99999-01-01", "NaN", "%", "../..", "\u0661",
    "null",
]  # fmt: skip
DEPTH_MAX = 6


class ParameterGenerator:
    """Generator of random call parameters from the service model's shapes."""

    def __init__(self, seed: str, existing_names: dict[str, str]) -> None:
        self.chance = random.Random(seed)
        self.known = existing_names

    def value(self, shape, name: str = "", depth: int = 0):
        make = getattr(self, "_" + shape.type_name, self._string)
        return make(shape, name, depth)

    def _structure(self, shape, name, depth):
        del name
        chosen = [
            member
            for member in shape.members
            if member in shape.required_members
            or (
                member != "ContentLength"
                and (depth < DEPTH_MAX and self.chance.random() < (0.15 if depth == 0 else 0.6))
            )
        ]
        if getattr(shape, "is_tagged_union", False):
            chosen = [self.chance.choice(list(shape.members))]
        return {
            member_name: self.value(shape.members[member_name], member_name, depth + 1)
            for member_name in chosen
        }

    def _list(self, shape, name, depth):
        return [
            self.value(shape.member, name, depth + 1) for _ in range(self.chance.choice([1, 1, 2]))
        ]

    def _map(self, shape, name, depth):
        del shape, depth
        return {self.chance.choice(["a", "b-c"]): self._text(name)}

    def _boolean(self, shape, name, depth):
        del shape, name, depth
        return self.chance.random() < 0.5

    def _integer(self, shape, name, depth):
        del shape, name, depth
        return self.chance.choice([0, 1, 1, 2, 7, 1000, -1, 2**31, 2**63])

    _long = _integer

    def _float(self, shape, name, depth):
        del shape, name, depth
        return self.chance.choice([0.5, -1.0])

    def _timestamp(self, shape, name, depth):
        del shape, name, depth
        return datetime(self.chance.choice([1970, 2020, 2090, 9999]), 1, 1, tzinfo=UTC)

    def _blob(self, shape, name, depth):
        del shape, name, depth
        return b"hello"

    def _string(self, shape, name, depth):
        del depth
        if name == "Bucket" or (name in self.known and self.chance.random() < 0.9):
            return self.known[name]
        if shape.metadata.get("enum") and self.chance.random() < 0.9:
            return self.chance.choice(shape.metadata["enum"])
        return self._text(name)

    def _text(self, name):
        return self.chance.choice(
            ["a", "logs/", "x" * 20, name or "b", *self.chance.sample(ODD_VALUES, 2)]
        )

    def broken(self, body: bytes) -> bytes:
        """Return an XML document with one random corruption."""
        if self.chance.random() < 0.05:
            return body[: self.chance.randrange(len(body))]
        root = etree.fromstring(body)
        element = self.chance.choice(list(root.iter()))
        match self.chance.randrange(6):
            case 0 if element is not root:
                element.getparent().remove(element)
            case 1:
                element.append(etree.fromstring(etree.tostring(element)))
            case 2:
                element.tag += "s"
            case 3 if element is not root:
                element.getparent().append(etree.fromstring(etree.tostring(element)))
            case 4:
                for child in list(element):
                    element.remove(child)
            case _:
                element.text = self.chance.choice(ODD_VALUES)
        return etree.tostring(root)


def unknown_elements(element, shape) -> list[str]:
    """Return the response elements that the service model does not define."""
    if shape.type_name == "list":
        return [unknown for child in element for unknown in unknown_elements(child, shape.member)]
    if shape.type_name != "structure":
        return [f"{element.tag} has children"] if len(element) else []
    shapes_by_tag = {}
    for name, member in shape.members.items():
        is_flat = member.type_name == "list" and member.serialization.get("flattened")
        inner = member.member.serialization.get("name") if is_flat else None
        shapes_by_tag[member.serialization.get("name") or inner or name] = (
            member.member if is_flat else member
        )
    unknown = []
    for child in element:
        tag = etree.QName(child).localname
        unknown += (
            unknown_elements(child, shapes_by_tag[tag])
            if tag in shapes_by_tag
            else [f"{shape.name}.{tag}"]
        )
    return unknown


@pytest.fixture(scope="module")
def harness():
    """Yield a test server with an encrypting store, overriding the package fixture."""
    env = RealEnv()
    running = S3Harness(encrypted(MemoryStore(env.wall_us, POLICIES), env))
    yield running
    running.stop()


@pytest.fixture(scope="module")
def s3(harness):
    return harness.client()


@pytest.fixture(scope="module")
def lax(harness):
    """Return a client without parameter validation."""
    return harness.client(parameter_validation=False, request_checksum_calculation="when_required")


@pytest.fixture
def known(s3, bucket):
    """Return parameter values that name existing resources."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"hello")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    return {
        "Bucket": bucket,
        "Key": "k",
        "UploadId": upload,
        "CopySource": f"{bucket}/k",
        "VersionId": "null",
        "ExpectedBucketOwner": "admin",
        "ExpectedSourceBucketOwner": "admin",
        "Policy": "{}",
    }


@contextmanager
def corrupt_requests(
    client, name: str, corrupt: Callable[[bytes], bytes]
) -> Iterator[tuple[list, list]]:
    """Corrupt XML request bodies, and yield the recorded requests and response bodies."""
    sent: list = []
    response_bodies: list = []

    def on_request(params, **_) -> None:
        body = params["body"]
        if isinstance(body, bytes) and body.startswith(b"<"):
            params["body"] = corrupt(body)
        sent.append([params[part] for part in ("url_path", "query_string", "headers", "body")])

    def on_response(response_dict, **_) -> None:
        response_bodies.append(response_dict["body"])

    events = {f"before-call.s3.{name}": on_request, f"before-parse.s3.{name}": on_response}
    for event, handler in events.items():
        client.meta.events.register_first(event, handler)
    try:
        yield sent, response_bodies
    finally:
        for event, handler in events.items():
            client.meta.events.unregister(event, handler)


def check_error(name: str, response: dict, *, built: bool) -> None:
    """Assert that an error response has a documented status and code."""
    status = response["ResponseMetadata"]["HTTPStatusCode"]
    assert status < 500 or status == 501, response
    assert response["Error"]["Code"] in (HEAD_ERROR_CODES if name.startswith("Head") else MESSAGES)
    assert built or status in {400, 403, 501}, response


@pytest.mark.parametrize("name", NAMES)
def test_every_response_is_a_documented_one(lax, known, name):
    """No response is a 500, and unsupported operations never succeed.

    Error codes and XML elements must be known ones.
    """
    entry = OPERATIONS.get(ALIASES.get(name, name))
    built = entry is not None and entry.built
    operation = MODEL.operation_model(name)
    method = getattr(lax, re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower())
    for number in range(ROUNDS):
        generator = ParameterGenerator(f"{name}-{number}", known)
        parameters = generator.value(operation.input_shape) if operation.input_shape else {}
        corrupt = generator.broken if number % 3 else bytes
        with corrupt_requests(lax, name, corrupt) as (sent, response_bodies):
            try:
                method(**parameters)
            except ClientError as error:
                check_error(name, error.response, built=built)
                continue
            except (BotoCoreError, ValueError, TypeError, AttributeError):
                # Only a failure to build the request is acceptable here.
                assert not response_bodies, sent
                continue
        assert built, sent
        shape = operation.output_shape
        if shape and not operation.has_streaming_output and response_bodies[0].startswith(b"<"):
            payload = shape.serialization.get("payload")
            root = etree.fromstring(response_bodies[0])
            assert unknown_elements(root, shape.members[payload] if payload else shape) == []
