"""Tests of HTTPS on the HTTP port, certificate reloading and trusted proxy headers."""

from __future__ import annotations

import asyncio
import contextlib
import datetime as dt
import os
import socket
import ssl

import pytest

from core.errors import Refused
from core.http.forwarded import TrustedProxies
from core.http.server import Request, Response
from core.http.server_certificate import ServerCertificate
from core.http.tls_transport import EMPTY_RECORDS_MAX, PIECE_BYTES, TlsTransport
from ringstack.machine.listener import listener_at
from tests.support.servers.http_servers import each_server, is_engine, new_server  # noqa: F401 - a fixture
from tests.unit.core.certificates import NOW, create_certificate
from tests.unit.core.http_exchange import read_response, run

REMOTE_ADDRESS = "127.0.0.2"  # A source address other than the server's 127.0.0.1.


@pytest.fixture
def files(tmp_path):
    return create_certificate(tmp_path, "cloud.example.org", "127.0.0.1")


async def describe_request(request):
    """Respond with the request's site, peer address and body size."""
    size = 0
    while piece := await request.body.read():
        size += len(piece)
    return Response(200, body=f"{request.site} {request.peer} {size}".encode())


@contextlib.asynccontextmanager
async def serving(files, *, proxies=(), handler=describe_request):
    server = new_server(
        handler, tls=ServerCertificate(*files).context, proxies=TrustedProxies(proxies)
    )
    yield await server.listen("127.0.0.1", 0)
    await server.stop(0.05)


def trusting_context(files):
    return ssl.create_default_context(cafile=str(files[0]))


async def send_request(port, message, *, tls=None, name=None, source=None):
    local_address = None if source is None else (source, 0)
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", port, ssl=tls, server_hostname=name, local_addr=local_address
    )
    try:
        writer.write(message)
        return await read_response(reader)
    finally:
        writer.close()


def get_request(*lines, host="cloud.example.org", target="/a?b=c"):
    return "\r\n".join([f"GET {target} HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode()


def test_one_port_serves_http_and_https(files):
    async def work():
        async with serving(files) as port:
            for name in ("cloud.example.org", "127.0.0.1"):
                _, _, body = await send_request(
                    port, get_request(), tls=trusting_context(files), name=name
                )
                assert body == b"https://cloud.example.org 127.0.0.1 0"
            assert (await send_request(port, get_request()))[
                2
            ] == b"http://cloud.example.org 127.0.0.1 0"

    run(work())


def test_large_bodies_in_both_directions(files):
    size = 9_000_001

    async def echo(request):
        return Response(200, body=await request.body.read_all(size))

    async def work():
        sent = os.urandom(size)
        async with serving(files, handler=echo) as port:
            reader, writer = await asyncio.open_connection(
                "127.0.0.1", port, ssl=trusting_context(files), server_hostname="127.0.0.1"
            )
            for _ in range(2):  # Both requests use one connection.
                head = (
                    "PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: "
                    f"{size}\r\n\r\n"
                )
                writer.write(head.encode())
                assert (await read_response(reader))[0] == 100
                writer.write(sent)
                assert (await read_response(reader))[2] == sent
            writer.close()

    run(work())


def test_certificate_is_reloaded_while_serving(files, tmp_path):
    other = tmp_path / "other"

    async def work():
        async with serving(files) as port:
            old, new = (
                trusting_context(files),
                trusting_context(create_certificate(other, "cloud.example.org")),
            )
            name = "cloud.example.org"
            # With only one of the two files replaced, the old certificate stays in use.
            (other / "own.crt").replace(files[0])
            assert (await send_request(port, get_request(), tls=old, name=name))[0] == 200
            (other / "own.key").replace(files[1])
            assert (await send_request(port, get_request(), tls=new, name=name))[0] == 200
            with pytest.raises(ssl.SSLCertVerificationError):
                await send_request(port, get_request(), tls=old, name=name)

    run(work())


def test_a_request_has_the_tls_version_of_its_client(files):
    async def version(request):
        return Response(200, body=request.tls_version.encode())

    async def work():
        async with serving(files, handler=version, proxies=("127.0.0.1",)) as port:
            client = trusting_context(files)
            secure = {"tls": client, "name": "127.0.0.1"}
            assert (await send_request(port, get_request(), **secure))[2] == b"1.3"
            client.maximum_version = ssl.TLSVersion.TLSv1_2
            assert (await send_request(port, get_request(), **secure))[2] == b"1.2"
            assert (await send_request(port, get_request()))[2] == b""
            forwarded = get_request().replace(b"\r\n", b"\r\nX-Forwarded-Proto: https\r\n", 1)
            assert (await send_request(port, forwarded, **secure))[2] == b""

    run(work())


def test_remote_clients_are_redirected_to_https(files):
    async def work():
        async with serving(files) as port:
            status, headers, _ = await send_request(port, get_request(), source=REMOTE_ADDRESS)
            assert (status, headers["location"]) == (308, "https://cloud.example.org/a?b=c")
            encrypted = {"tls": trusting_context(files), "name": "127.0.0.1"}
            assert (await send_request(port, get_request(), source=REMOTE_ADDRESS, **encrypted))[
                0
            ] == 200

    run(work())


FORWARDED = [
    (
        ["X-Forwarded-Proto: https", "X-Forwarded-For: 10.0.0.1, 192.0.2.7"],
        "https://inside 192.0.2.7 0",
    ),
    (["X-Forwarded-For: 192.0.2.7, 127.0.0.2"], "http://inside 192.0.2.7 0"),
    (["X-Forwarded-For: 192.0.2.7, nonsense"], "http://inside 127.0.0.2 0"),
    (
        ["X-Forwarded-Proto: gopher", "X-Forwarded-Host: cloud.example.org"],
        "http://cloud.example.org 127.0.0.2 0",
    ),
]  # fmt: skip


@pytest.mark.parametrize(("lines", "seen"), FORWARDED)
def test_forwarded_headers_of_a_trusted_proxy_are_used(files, lines, seen):
    async def work():
        async with serving(files, proxies=["127.0.0.2/32"]) as port:
            response = await send_request(
                port, get_request(*lines, host="inside"), source=REMOTE_ADDRESS
            )
            assert response[2].decode() == seen

    run(work())


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
def test_dual_stack_listener_reports_ipv4_peers_as_ipv4(files):
    """A policy that denies an IPv4 network would not match IPv4-mapped addresses."""

    async def work():
        server = new_server(describe_request, tls=ServerCertificate(*files).context)
        port = await server.listen(listener=listener_at("::", 0))
        assert (await send_request(port, get_request(host="a")))[2] == b"http://a 127.0.0.1 0"
        assert (await send_request(port, get_request(), source=REMOTE_ADDRESS))[0] == 308
        await server.stop(0.05)

    run(work())


def test_forwarded_headers_of_untrusted_peers_are_ignored(files):
    async def work():
        async with serving(files) as port:
            lines = [line for lines, _ in FORWARDED for line in lines]
            response = await send_request(port, get_request(*lines, host="inside"))
            assert response[2] == b"http://inside 127.0.0.1 0"

    run(work())


@pytest.mark.parametrize("noise", [b"\x16", b"\x16\x03\x01\x00\x05hello", b"\x16" + bytes(5000)])
def test_invalid_tls_handshake_is_disconnected(files, noise):
    async def work():
        async with serving(files) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(noise)
            writer.write_eof()
            assert b"HTTP" not in await reader.read()
            writer.close()
            assert (await send_request(port, get_request()))[0] == 200

    run(work())


class TlsClient:
    """A TLS client that gives the test control over every byte."""

    def __init__(self, files, port):
        self._port = port
        self._coming, self._leaving = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = trusting_context(files).wrap_bio(
            self._coming, self._leaving, server_hostname="127.0.0.1"
        )

    async def connect(self, first=b""):
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        self._writer.write(first)

    async def shake_hands(self):
        while self.tls.version() is None:
            with contextlib.suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
                break
            self.send()
            self._coming.write(await self._reader.read(1 << 16))
        self.send()

    def send(self):
        self._writer.write(self._leaving.read())

    async def read_to_end(self):
        async with asyncio.timeout(30):
            self._coming.write(await self._reader.read())
        self._writer.close()
        return self.tls.read(1 << 16)


class RecordingTransport(asyncio.Transport):
    """A transport that records the data written to it."""

    def __init__(self):
        super().__init__()
        self.pieces = []

    def write(self, data):
        self.pieces.append(data)

    def is_closing(self):
        return False


def test_large_responses_are_encrypted_in_pieces(files):
    """OpenSSL never shrinks its buffer.

    It used to hold 4 MiB for each client that had read an object.
    """
    transport = RecordingTransport()
    server = TlsTransport(transport, ServerCertificate(*files).context)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting_context(files).wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
    for _ in range(2):
        with contextlib.suppress(ssl.SSLWantReadError):
            client.do_handshake()
        server.receive(outgoing.read())
        incoming.write(b"".join(transport.pieces))
        transport.pieces.clear()
    sent = os.urandom(1_000_001)
    server.write(sent)
    assert max(map(len, transport.pieces)) < 2 * PIECE_BYTES
    incoming.write(b"".join(transport.pieces))
    assert b"".join(iter(lambda: client.read(1 << 14) if incoming.pending else b"", b"")) == sent


def test_tls_is_accepted_only_at_the_start_of_a_connection(files):
    """An attacker sends a plain request and then relays a client's handshake.

    The client must not receive the attacker's response as its own.
    """

    async def work():
        planted, release = asyncio.Event(), asyncio.Event()

        async def handler(request):
            if request.path == "/planted":
                planted.set()
                await release.wait()
            return Response(200, [("Connection", "close")], body=request.path.encode())

        async with serving(files, handler=handler) as port:
            client = TlsClient(files, port)
            await client.connect(get_request(target="/planted"))
            await planted.wait()
            asyncio.get_running_loop().call_later(0.1, release.set)
            with pytest.raises(ssl.SSLError, match="WRONG_VERSION"):
                await client.shake_hands()

    run(work())


def client_hello(context):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(incoming, outgoing, server_hostname="a").do_handshake()
    return outgoing.read()


@pytest.mark.parametrize("protocols", [1, 60])
def test_tls_records_without_data_are_limited(files, protocols):
    """Each such record costs the server more than the sender.

    A fragmented ClientHello stands in for repeated key updates.
    """

    async def work():
        context = trusting_context(files)
        context.set_alpn_protocols(["http/1.1", *(f"{n:020}" for n in range(protocols))])
        greeting = client_hello(context)
        tiny_records = [
            greeting[:3] + b"\0\1" + greeting[at : at + 1] for at in range(5, len(greeting))
        ]
        async with serving(files) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"".join(tiny_records))
            first_byte = await reader.read(1)
            assert first_byte == (b"\x16" if len(tiny_records) < EMPTY_RECORDS_MAX else b"")
            writer.close()

    run(work())


def test_request_followed_by_close_notify_is_answered(files):
    """The server then ends the connection, even if the client's socket stays open."""

    async def work():
        async with serving(files) as port:
            client = TlsClient(files, port)
            await client.connect()
            await client.shake_hands()
            client.tls.write(get_request())
            with contextlib.suppress(ssl.SSLError):
                client.tls.unwrap()
            client.send()
            assert b"https://cloud.example.org 127.0.0.1 0" in await client.read_to_end()

    run(work())


def test_tls_handshake_is_rejected_without_a_certificate():
    async def work():
        server = new_server(describe_request)
        port = await server.listen("127.0.0.1", 0)
        assert (await send_request(port, b"\x16\x03\x01\r\n\r\n"))[0] == (
            405 if is_engine() else 400
        )
        await server.stop(0.05)

    run(work())


def test_invalid_certificate_files_are_rejected(files, tmp_path):
    broken = tmp_path / "broken"
    broken.write_text("no certificate")
    for pair in ((broken, files[1]), (files[0], tmp_path / "missing")):
        with pytest.raises(Refused, match="are not a valid certificate and matching key"):
            ServerCertificate(*pair)


def test_self_signed_certificate_is_reused_while_suitable(tmp_path):
    def read(*names, days=0):
        now = NOW + dt.timedelta(days=days)
        return create_certificate(tmp_path, *names, now=now)[0].read_bytes()

    first = read("a.example.org")
    assert read("a.example.org", days=300) == first
    assert read("a.example.org", days=500) != first
    assert read("b.example.org", "a.example.org") != read("a.example.org")
    assert (tmp_path / "own.key").stat().st_mode & 0o077 == 0


def test_trusted_proxy_addresses_are_validated():
    with pytest.raises(Refused, match="not an address or a network"):
        TrustedProxies(["example.org"])
    assert not TrustedProxies(["10.0.0.0/8"]).trusts("local")
    assert TrustedProxies(["10.0.0.0/8"]).trusts("::ffff:10.1.2.3")
    assert Request("GET", "/", "", {}).site == "http://localhost"
