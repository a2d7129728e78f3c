from __future__ import annotations

import asyncio
import socket
from unittest.mock import Mock

import pytest

from ringstack.object_client.clients import Failed, S3Client, SwiftClient
from ringstack.object_client.connection import Connection, Pool
from tests.unit.bench.serving import raw_response, read_head, serving


def test_only_a_partial_response_is_acknowledged_immediately():
    connection, transport, response = Connection(), Mock(), raw_response(b"body")
    connection.connection_made(transport)
    connection.parser.start(bodyless=False)
    for part in (response[:-4], response[-4:]):
        connection.data_received(part)
        set_option = transport.get_extra_info("socket").setsockopt
        set_option.assert_called_once_with(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


def test_connections_are_reused():
    """Twenty sequential requests need one connection; four concurrent ones need four."""
    connected = 0

    async def script(reader, writer):
        nonlocal connected
        connected += 1
        while True:
            await read_head(reader)
            writer.write(raw_response(b"body"))

    async def main():
        async with serving(script) as url, S3Client(url, "a", "s") as client:
            for _ in range(20):
                assert (await client.get("b", "n")).body == b"body"
            assert connected == 1
            await asyncio.gather(*(client.get("b", "n") for _ in range(4)))
            assert connected == 4
            client.disconnect()
            await client.get("b", "n")
            assert connected == 5

    asyncio.run(main())


def test_request_on_closed_idle_connection_is_retried():
    """A server may close an idle connection at any time.

    Only that case is retried, and only once.
    """
    served = 0

    async def script(reader, writer):
        nonlocal served
        await read_head(reader)
        served += 1
        writer.write(raw_response(b"%d" % served))
        await writer.drain()
        await read_head(reader)  # Read the next request, then close without responding.

    async def main():
        async with serving(script) as url:
            pool = Pool(url)
            assert (await pool.exchange(b"GET / HTTP/1.1\r\n\r\n")).body == b"1"
            assert (await pool.exchange(b"GET / HTTP/1.1\r\n\r\n")).body == b"2"
            pool.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    "wire", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort", b"nonsense\r\n\r\n"]
)
def test_truncated_response_fails_without_retry(wire):
    """An empty, partial or malformed response raises Failed."""
    requests = 0

    async def script(reader, writer):
        nonlocal requests
        await read_head(reader)
        requests += 1
        writer.write(wire)

    async def main():
        async with serving(script) as url, S3Client(url, "a", "s") as client:
            with pytest.raises(Failed) as caught:
                await client.get("b", "n")
            assert caught.value.code == "ConnectionFailed"

    asyncio.run(main())
    assert requests == 1


def test_unreachable_server_error_names_the_address():

    async def main():
        async with S3Client("http://127.0.0.1:1", "a", "s") as client:
            with pytest.raises(Failed, match=r"127\.0\.0\.1:1"):
                await client.get("b", "n")

    asyncio.run(main())


def test_only_http_endpoints_are_accepted():
    """Endpoints without a scheme or with HTTPS are rejected."""
    for endpoint in ("127.0.0.1:8080", "https://127.0.0.1"):
        with pytest.raises(Failed):
            S3Client(endpoint, "a", "s")


@pytest.mark.parametrize("size", [None, 3_000_000])
def test_streamed_upload_with_content_length_or_chunked(size):
    """Three chunks from an async iterator arrive unchanged."""
    received = []

    async def script(reader, writer):
        head = await read_head(reader)
        if size is None:
            assert b"transfer-encoding: chunked" in head
            while length := int(await reader.readline(), 16):
                received.append(await reader.readexactly(length))
                await reader.readexactly(2)
            await reader.readline()
        else:
            assert b"content-length: 3000000" in head
            received.append(await reader.readexactly(size))
        writer.write(raw_response(b"", "201 Created"))

    async def pieces():
        for byte in (b"a", b"b", b"c"):
            yield byte * 1_000_000

    async def main():
        async with serving(script) as url:
            pool = Pool(url)
            framing = "transfer-encoding: chunked" if size is None else f"content-length: {size}"
            head = f"PUT / HTTP/1.1\r\nhost: x\r\n{framing}\r\n\r\n".encode()
            assert (await pool.exchange(head, pieces())).status == 201
            pool.close()

    asyncio.run(main())
    assert b"".join(received) == b"a" * 1_000_000 + b"b" * 1_000_000 + b"c" * 1_000_000


def test_early_response_ends_upload():
    """The client receives the server's rejection even though the body is endless."""

    async def script(reader, writer):
        await read_head(reader)
        writer.write(raw_response(b"no", "413 Too Large", "Connection: close"))
        await writer.drain()
        while await reader.read(1 << 20):
            pass

    async def endless():
        while True:
            yield b"x" * 65536
            await asyncio.sleep(0)

    async def main():
        async with serving(script) as url, S3Client(url, "a", "s") as client:
            rejected = await client.put("b", "n", endless(), size=1 << 40)
            assert (rejected.status, rejected.body) == (413, b"no")
            with pytest.raises(Failed, match="413 Too Large: no"):
                rejected.expect()

    asyncio.run(main())


def test_streamed_download_reuses_its_connection():
    """A fully read 20 MB download keeps its connection; an abandoned one closes it."""
    connected = 0
    body = bytes(range(256)) * 78125

    async def script(reader, writer):
        nonlocal connected
        connected += 1
        while True:
            await read_head(reader)
            writer.write(raw_response(body))
            await writer.drain()

    async def main():
        async with serving(script) as url, S3Client(url, "a", "s") as client:
            async with client.stream("b", "n") as download:
                assert (download.status, download.length) == (200, len(body))
                received = bytearray()
                async for piece in download:
                    received += piece
                    await asyncio.sleep(0)
            assert bytes(received) == body
            await client.get("b", "n")
            assert connected == 1
            async with client.stream("b", "n") as download:
                async for _ in download:
                    break
            await client.get("b", "n")
            assert connected == 2

    asyncio.run(main())


def test_swift_client_authenticates_and_uses_storage_url():
    """Requests carry the token, and names are percent-encoded."""
    heads = []

    async def script(reader, writer):
        while True:
            head = (await read_head(reader)).decode()
            heads.append(head)
            host = head.partition("host: ")[2].partition("\r\n")[0]
            if head.startswith("GET /auth"):
                storage = f"X-Storage-Url: http://{host}/v1/AUTH_a"
                writer.write(raw_response(b"", "200 OK", storage, "X-Auth-Token: tk1"))
            else:
                writer.write(raw_response(b'[{"name": "x", "bytes": 5}]'))

    async def main():
        async with serving(script) as url, SwiftClient(f"{url}/auth/v1.0", "u", "k") as client:
            await client.get("c", "a b/ü")
            assert [tuple(entry) for entry in await client.list("c", prefix="p&")] == [("x", 5)]

    asyncio.run(main())
    assert "x-auth-user: u\r\nx-auth-key: k" in heads[0]
    assert heads[1].startswith("GET /v1/AUTH_a/c/a%20b/%C3%BC HTTP/1.1")
    assert "x-auth-token: tk1" in heads[1]
    assert heads[2].startswith("GET /v1/AUTH_a/c?format=json&prefix=p%26 HTTP/1.1")


def test_s3_client_paginates_listings():
    """After a full page, the client requests the keys after its last name."""
    namespace = 'xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'
    heads = []

    def page(names):
        rows = "".join(f"<Contents><Key>{name}</Key><Size>1</Size></Contents>" for name in names)
        return f"<ListBucketResult {namespace}>{rows}</ListBucketResult>".encode()

    names = [f"{number:04}" for number in range(1000)]

    async def script(reader, writer):
        while True:
            head = (await read_head(reader)).decode()
            heads.append(head)
            writer.write(raw_response(page(["a&amp;b"] if "start-after" in head else names)))

    async def main():
        async with serving(script) as url, S3Client(url, "a", "s") as client:
            listed_names = [entry.name for entry in await client.list("b")]
            assert listed_names == [*names, "a&b"]

    asyncio.run(main())
    assert "start-after=0999" in heads[1]
