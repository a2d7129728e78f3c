"""Robustness of outgoing HTTP requests against hostile servers.

A truncated body never looks complete, no request hangs forever, and every failure becomes a
Ringstack error.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import itertools
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

import pytest
import uvloop

from core.errors import Refused, Unavailable
from core.http import external_client
from core.http.download import Fetcher
from core.http.external_client import ExternalClient, GuardedClient
from core.http.server import HttpServer, Request, Response
from tests.unit.core.certificates import create_certificate

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"
FETCHER = Fetcher(GuardedClient([ipaddress.ip_network("127.0.0.0/8")], []))


async def yield_to_loop(count: int = 20) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def scripted_server(
    pieces: Iterable[bytes], *, reset: bool = False, tls: ssl.SSLContext | None = None
) -> AsyncIterator[str]:
    """Yield the host and port of a server that sends `pieces` and then closes."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            for piece in itertools.takewhile(lambda _: not writer.is_closing(), pieces):
                writer.write(piece)
                await yield_to_loop()
            if reset:
                raw_socket = writer.get_extra_info("socket")
                raw_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            if tls:  # Imitate servers that do not wait for the client's TLS close_notify.
                writer.transport.abort()

    async with (
        await asyncio.start_server(respond, "127.0.0.1", 0, ssl=tls) as server,
        asyncio.timeout(30),
    ):
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def fetch_body(pieces: Iterable[bytes], *, reset: bool = False, late: bool = False) -> bytes:
    async with (
        scripted_server(pieces, reset=reset) as host,
        FETCHER.open(f"http://{host}/") as download,
    ):
        await yield_to_loop(200 if late else 0)
        return b"".join([chunk async for chunk in download.chunks])


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external_client, "IDLE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(external_client, "CONNECT_TIMEOUT_S", 0.2)


@pytest.mark.parametrize("late", [False, True])
def test_close_ends_body_without_length_but_reset_is_an_error(late: bool) -> None:
    assert uvloop.run(fetch_body([OK + b"\r\nabc", b"d"], late=late)) == b"abcd"
    with pytest.raises(Unavailable, match="too early"):
        uvloop.run(fetch_body([OK + b"\r\nabc", b"d"], reset=True, late=late))


@pytest.mark.parametrize(
    "line",
    [b"Content-Length: %d" % (2**64 - 1), b"Content-Length: %05000d" % 3, b"Transfer-Encoding: x"],
    ids=["largest", "zeros", "encoding"],
)
def test_response_with_unusable_framing_is_rejected(line: bytes) -> None:
    with pytest.raises(Unavailable):
        uvloop.run(fetch_body([OK + line + b"\r\n\r\nabc"]))


@pytest.mark.parametrize("late", [False, True])
def test_bad_chunk_fails_the_download(late: bool) -> None:
    with pytest.raises(Unavailable):
        uvloop.run(fetch_body([CHUNKED, b"zz\r\n"], late=late))


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize(
    ("first", "again"),
    [(CHUNKED + b"1;", b"a"), (b"", b"HTTP/1.1 102 Processing\r\n\r\n")],
    ids=["extension", "heads"],
)
def test_server_that_sends_no_payload_times_out(first: bytes, again: bytes) -> None:
    with pytest.raises(Unavailable):
        uvloop.run(fetch_body(itertools.chain([first], itertools.repeat(again))))


@pytest.mark.parametrize("chunked", [False, True])
def test_slow_reader_gets_all_data_sent_before_tls_closed(tmp_path: Path, chunked: bool) -> None:
    certificate, key = create_certificate(tmp_path, "127.0.0.1")
    client_context, server_context = (
        ssl.create_default_context(cafile=certificate),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
    )
    server_context.load_cert_chain(certificate, key)
    pieces = [OK + b"\r\n", *[bytes(50_000)] * 13]  # Slightly more than aiohttp buffers.
    if chunked:
        head = OK + b"Transfer-Encoding: chunked\r\n\r\n"
        pieces = [head, *[(b"1388\r\n" + bytes(5000) + b"\r\n") * 10] * 13, b"0\r\n\r\n"]

    async def work() -> int:
        async with (
            scripted_server(pieces, tls=server_context) as host,
            external_client._request(
                "GET", f"https://{host}/", {}, None, ssl=client_context
            ) as response,
        ):
            await yield_to_loop(1000)
            return sum([len(chunk) async for chunk in external_client.chunks_of(response)])

    assert uvloop.run(work()) == 650_000


def test_url_with_control_character_is_rejected() -> None:
    async def work() -> None:
        async with scripted_server([OK + b"\r\n"]) as host, FETCHER.open(f"http://{host}/\x7f"):
            pass

    with pytest.raises(Refused):
        uvloop.run(work())


def test_host_header_is_sent_exactly_as_signed() -> None:
    """By default, aiohttp normalizes the port and omits 80 and 443."""

    async def echo_host(request: Request) -> Response:
        return Response(200, [], request.headers[b"host"])

    async def work() -> None:
        server = HttpServer(echo_host)
        host = f"127.0.0.1:0{await server.listen('127.0.0.1', 0)}"
        reply = await ExternalClient(f"http://{host}").call("GET", "/", headers={})
        await server.stop(0)
        assert reply.body == host.encode()

    uvloop.run(work())


def test_proxy_may_be_configured_without_a_scheme(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> bytes:
        async with scripted_server([OK + b"Content-Length: 2\r\n\r\nok"]) as host:
            monkeypatch.setenv("http_proxy", host)
            monkeypatch.setenv("no_proxy", "")
            client = ExternalClient("http://provider.invalid", use_proxy=True)
            return (await client.call("GET", "/", headers={})).body

    assert uvloop.run(work()) == b"ok"
