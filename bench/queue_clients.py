"""Lightweight clients of SQS and NATS JetStream, for a server on the same machine.

Both have the methods of `QueueClient`, and raise `Failed` for every unexpected response.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import time
from collections.abc import Mapping
from typing import Any, Protocol

import msgspec

from core.aws import sigv4
from ringstack.object_client.connection import TIMEOUT_S, Failed, Pool

SIGNED_HEADERS = b"content-type;host;x-amz-date;x-amz-target"


class QueueClient(Protocol):
    """A client that allows concurrent calls. `queue` is a result of `create`."""

    async def create(self, name: str) -> str: ...
    async def send(self, queue: str, body: str) -> None: ...
    async def consume(self, queue: str) -> str:
        """Receive one waiting message, delete it and return its body."""
        ...

    async def remove(self, queue: str) -> None: ...
    def close(self) -> None: ...


class SqsClient:
    """A client of the JSON protocol of SQS, with Signature Version 4 and no retries."""

    def __init__(self, endpoint: str, access_key: str, secret_key: str, region: str) -> None:
        self._pool = Pool(endpoint, resend=False)
        self._access_key, self._secret_key, self._region = access_key, secret_key, region
        self._signing_keys: dict[str, bytes] = {}  # By date.

    @classmethod
    def from_variables(cls, values: Mapping[str, str]) -> SqsClient:
        """Create a client from the variables of `ringstack env`."""
        keys = values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"]
        return cls(values["AWS_ENDPOINT_URL"], *keys, values["AWS_DEFAULT_REGION"])

    async def call(self, action: str, **parameters: object) -> Any:
        """Run an SQS action and return its decoded result."""
        body = msgspec.json.encode(parameters)
        response = (await self._pool.exchange(self._head(action, body), body)).expect()
        return msgspec.json.decode(response.body or b"{}")

    async def create(self, name: str) -> str:
        return str((await self.call("CreateQueue", QueueName=name))["QueueUrl"])

    async def send(self, queue: str, body: str) -> None:
        await self.call("SendMessage", QueueUrl=queue, MessageBody=body)

    async def consume(self, queue: str) -> str:
        received = (await self.call("ReceiveMessage", QueueUrl=queue)).get("Messages")
        if not received:
            raise Failed("NoMessage", f"the queue {queue} returned no message")
        await self.call("DeleteMessage", QueueUrl=queue, ReceiptHandle=received[0]["ReceiptHandle"])
        return str(received[0]["Body"])

    async def remove(self, queue: str) -> None:
        await self.call("DeleteQueue", QueueUrl=queue)

    def close(self) -> None:
        self._pool.close()

    def _head(self, action: str, body: bytes) -> bytes:
        timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        date = timestamp[:8]
        if date not in self._signing_keys:
            key = sigv4.signing_key(self._secret_key, date, self._region, "sqs")
            self._signing_keys[date] = key
        headers = {
            b"content-type": b"application/x-amz-json-1.0",
            b"host": self._pool.host.encode(),
            b"x-amz-date": timestamp.encode(),
            b"x-amz-target": f"AmazonSQS.{action}".encode(),
        }
        digest = hashlib.sha256(body).hexdigest()
        canonical = sigv4.canonical_request("POST", b"/", "", headers, SIGNED_HEADERS, digest)
        scope = f"{date}/{self._region}/sqs/aws4_request"
        to_sign = sigv4.string_to_sign(canonical, timestamp, scope)
        headers[b"authorization"] = (
            f"{sigv4.ALGORITHM} Credential={self._access_key}/{scope}, "
            f"SignedHeaders={SIGNED_HEADERS.decode()}, "
            f"Signature={sigv4.sign(self._signing_keys[date], to_sign)}"
        ).encode()
        headers[b"content-length"] = b"%d" % len(body)
        return b"POST / HTTP/1.1\r\n%b\r\n" % b"".join(b"%b: %b\r\n" % h for h in headers.items())


class JetStreamClient:
    """A client of the NATS text protocol. A queue is a work-queue stream with a pull consumer.

    Like the SQS client, it uses one connection for each concurrent request.
    """

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._free: list[tuple[asyncio.StreamReader, asyncio.StreamWriter, str]] = []

    async def create(self, name: str) -> str:
        stream = {"name": name, "subjects": [name], "retention": "workqueue", "storage": "file"}
        await self._call(f"$JS.API.STREAM.CREATE.{name}", msgspec.json.encode(stream))
        consumer = {
            "stream_name": name,
            "config": {"durable_name": "all", "ack_policy": "explicit"},
        }
        subject = f"$JS.API.CONSUMER.DURABLE.CREATE.{name}.all"
        await self._call(subject, msgspec.json.encode(consumer))
        return name

    async def send(self, queue: str, body: str) -> None:
        await self._call(queue, body.encode())

    async def consume(self, queue: str) -> str:
        body, ack_subject = await self._request(f"$JS.API.CONSUMER.MSG.NEXT.{queue}.all", b"1")
        await self._request(ack_subject, b"+ACK")
        return body.decode()

    async def remove(self, queue: str) -> None:
        await self._call(f"$JS.API.STREAM.DELETE.{queue}", b"")

    def close(self) -> None:
        while self._free:
            self._free.pop()[1].close()

    async def _call(self, subject: str, body: bytes) -> None:
        reply, _ = await self._request(subject, body)
        if error := msgspec.json.decode(reply).get("error"):
            raise Failed("JetStreamError", f"{subject}: {error}")

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, str]:
        reader, writer = await asyncio.open_connection(*self._address)
        inbox = f"_INBOX.{secrets.token_hex(8)}"
        writer.write(f'CONNECT {{"verbose":false}}\r\nSUB {inbox} 1\r\n'.encode())
        return reader, writer, inbox

    async def _request(self, subject: str, body: bytes) -> tuple[bytes, str]:
        """Publish a message, and return the body and the reply subject of the response."""
        try:
            reader, writer, inbox = self._free.pop() if self._free else await self._connect()
            writer.write(f"PUB {subject} {inbox} {len(body)}\r\n".encode() + body + b"\r\n")
            async with asyncio.timeout(TIMEOUT_S):
                while (words := (await reader.readuntil(b"\r\n")).split())[0] != b"MSG":
                    if words[0] == b"PING":
                        writer.write(b"PONG\r\n")
                    elif words[0] == b"-ERR":
                        raise Failed("NatsError", b" ".join(words).decode())
                reply = await reader.readexactly(int(words[-1]) + 2)
        except (OSError, EOFError) as error:
            raise Failed("ConnectionFailed", f"the NATS request failed: {error!r}") from None
        self._free.append((reader, writer, inbox))
        return reply[:-2], words[-2].decode()
