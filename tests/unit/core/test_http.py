"""Socket-level tests of HTTP streaming, back-pressure, keep-alive and closing."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import tracemalloc

import pytest

from core import limits
from core.errors import Conflict
from core.http.server import BodyTruncated, Request, Response
from tests.support.servers.http_servers import each_server, is_engine, new_server  # noqa: F401 - a fixture
from tests.unit.core.http_exchange import read_response, run


@contextlib.asynccontextmanager
async def serving(handler):
    """Run a server on a random port and yield a `connect` function."""
    server = new_server(handler)
    port = await server.listen("127.0.0.1", 0)
    writers = []

    async def connect():
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writers.append(writer)
        return reader, writer

    connect.server = server
    try:
        yield connect
    finally:
        for writer in writers:
            writer.close()
        await server.stop(0.05)


async def exchange(handler, *messages, method="GET"):
    """Send messages on one connection and return one response for each."""
    async with serving(handler) as connect:
        reader, writer = await connect()
        responses = []
        for message in messages:
            writer.write(message)
            responses.append(await read_response(reader, method))
        return responses


def request_head(method="GET", target="/", *lines, version="1.1"):
    return "\r\n".join([f"{method} {target} HTTP/{version}", "Host: h", *lines, "", ""]).encode()


async def echo(request: Request) -> Response:
    body = b"".join([chunk async for chunk in request.body])
    text = f"{request.method} {request.path}?{request.query} ".encode()
    return Response(200, [("X-Seen", "1")], text + body)


def test_request_reaches_the_handler_unchanged():
    responses = run(
        exchange(
            echo,
            request_head("GET", "/a%20b/%2e%2e//c?x=1&y=%00"),
            request_head("PUT", "/p", "Content-Length: 3") + b"abc",
            request_head("PUT", "/p", "Transfer-Encoding: chunked")
            + b"2\r\nab\r\n1;ext=1\r\nc\r\n0\r\n\r\n",
        )
    )
    assert [a[2] for a in responses] == [
        b"GET /a%20b/%2e%2e//c?x=1&y=%00 ",
        b"PUT /p? abc",
        b"PUT /p? abc",
    ]
    assert all(a[1]["date"].endswith("GMT") for a in responses)
    assert "connection" not in responses[0][1]


def test_raw_utf8_target_is_percent_encoded():
    """curl sends names as raw bytes, which must be treated like their encoded form."""
    raw = "GET /ü/%20?é HTTP/1.1\r\nHost: h\r\n\r\n".encode()
    put = "PUT /ü HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nü".encode()
    responses = run(exchange(echo, raw, put, request_head("GET", "/a"), raw))
    assert responses[0][2] == b"GET /%C3%BC/%20?%C3%A9 "
    assert responses[1][2] == b"PUT /%C3%BC? " + "ü".encode()
    assert responses[3][2] == responses[0][2]


def test_repeated_headers_are_joined_and_names_lowered():
    async def handler(request: Request) -> Response:
        return Response(200, [], repr(sorted(request.headers.items())).encode())

    message = request_head(
        "GET", "/", "X-A: 1", "x-a: 2", "X-Ü: 3".encode().decode("latin-1")[:0] + "Y: z"
    )
    [(_, _, body)] = run(exchange(handler, message))
    assert b"(b'x-a', b'1,2')" in body
    assert b"(b'y', b'z')" in body


def test_head_announces_a_length_and_sends_no_body():
    async def handler(request: Request) -> Response:
        return Response(200, [], length=123)

    async def body_handler(request: Request) -> Response:
        return Response(200, [], b"abc")

    for handle, size in ((handler, "123"), (body_handler, "3")):
        responses = run(exchange(handle, request_head("HEAD"), request_head("HEAD"), method="HEAD"))
        assert [a[1]["content-length"] for a in responses] == [size, size]


def test_204_and_304_carry_no_length():
    for status in (204, 304):

        async def handler(request: Request, status=status) -> Response:
            return Response(status, [], b"")

        responses = run(exchange(handler, request_head(), request_head()))
        assert [a[0] for a in responses] == [status, status]
        assert all("content-length" not in a[1] for a in responses)


def test_streamed_body_without_length_is_chunked():
    async def handler(request: Request) -> Response:
        async def body():
            yield b"ab"
            yield b""
            yield b"cde"

        return Response(200, [], body())

    responses = run(exchange(handler, request_head(), request_head()))
    assert [a[2] for a in responses] == [b"abcde", b"abcde"]
    [(_, headers, body)] = run(exchange(handler, request_head(version="1.0")))
    assert body == b"abcde"
    assert "transfer-encoding" not in headers


def test_http_10_closes_unless_keep_alive_is_requested():
    [(_, headers, _)] = run(exchange(echo, request_head(version="1.0")))
    assert headers["connection"] == "close"
    responses = run(
        exchange(
            echo, request_head("GET", "/", "Connection: keep-alive", version="1.0"), request_head()
        )
    )
    assert responses[0][1]["connection"] == "keep-alive"
    [(_, headers, _)] = run(exchange(echo, request_head("GET", "/", "Connection: close")))
    assert headers["connection"] == "close"


def test_absolute_target_is_reduced_to_its_path():
    responses = run(
        exchange(
            echo,
            request_head("GET", "http://other.example:80/p/q?r"),
            request_head("GET", "http://other.example"),
        )
    )
    assert [a[2] for a in responses] == [b"GET /p/q?r ", b"GET /? "]


def test_100_continue_is_sent_only_when_the_body_is_read():
    async def work():
        async with serving(echo) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 3", "Expect: 100-continue"))
            assert (await read_response(reader))[0] == 100
            writer.write(b"abc")
            assert (await read_response(reader))[2] == b"PUT /? abc"
            # A client that does not wait gets no 100 response and keeps its connection.
            writer.write(
                request_head("PUT", "/", "Content-Length: 3", "Expect: 100-continue") + b"abc"
            )
            status, headers, _ = await read_response(reader)
            assert (status, headers.get("connection")) == (200, None)
            # An empty body gets no 100 response. botocore sends Expect even for an empty file.
            writer.write(request_head("PUT", "/", "Content-Length: 0", "Expect: 100-continue"))
            status, headers, _ = await read_response(reader)
            assert (status, headers.get("connection")) == (200, None)

        async def refuse(request: Request) -> Response:
            return Response(413, [], b"no")

        async with serving(refuse) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 3", "Expect: 100-continue"))
            status, headers, _ = await read_response(reader)
            assert (status, headers["connection"]) == (413, "close")

    run(work())


def test_pipelined_requests_are_answered_in_order_one_at_a_time():
    active = 0

    async def handler(request: Request) -> Response:
        nonlocal active
        active += 1
        assert active == 1
        await asyncio.sleep(0)
        active -= 1
        return Response(200, [], request.path.encode())

    async def work():
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(b"".join(request_head("GET", f"/{i}") for i in range(200)))
            return [(await read_response(reader))[2] for _ in range(200)]

    assert run(work()) == [f"/{i}".encode() for i in range(200)]


def test_pipelined_bodies_are_not_buffered_without_bound():
    """A client that keeps pipelining during a slow request is paused or disconnected."""

    async def work():
        release = asyncio.Event()

        async def handler(request: Request) -> Response:
            await release.wait()
            return await echo(request)

        async with serving(handler) as connect:
            _, writer = await connect()
            message = request_head("PUT", "/", "Content-Length: 100000") + b"x" * 100_000
            tracemalloc.start()
            sent = 0
            with contextlib.suppress(TimeoutError, ConnectionError):
                async with asyncio.timeout(0.5):
                    for _ in range(1000):
                        writer.write(message)
                        await writer.drain()
                        sent += 1
            traced_bytes, _ = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert sent < 1000
            assert traced_bytes < 4 * limits.BODY_BUFFER_HIGH_BYTES
            release.set()

    run(work())


def test_upload_faster_than_its_handler_is_paused():
    async def work():
        release = asyncio.Event()
        got = 0

        async def handler(request: Request) -> Response:
            nonlocal got
            await release.wait()
            async for chunk in request.body:
                got += len(chunk)
            return Response(201)

        async with serving(handler) as connect:
            reader, writer = await connect()
            total = 40 << 20
            writer.write(request_head("PUT", "/", f"Content-Length: {total}"))

            async def send():
                for _ in range(40):
                    writer.write(b"x" * (1 << 20))
                    await writer.drain()

            tracemalloc.start()
            sender = asyncio.create_task(send())
            await asyncio.sleep(0.1)
            traced_bytes, _ = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            # One of these buffers belongs to the sender.
            assert traced_bytes < 4 * limits.BODY_BUFFER_HIGH_BYTES
            assert not sender.done()
            release.set()
            await sender
            assert (await read_response(reader))[0] == 201
            assert got == total

    run(work())


def test_slow_reader_applies_back_pressure_to_the_response():
    async def work():
        chunks_produced = 0

        async def handler(request: Request) -> Response:
            async def body():
                nonlocal chunks_produced
                for _ in range(200):
                    chunks_produced += 1
                    yield b"x" * (1 << 20)

            return Response(200, [], body(), length=200 << 20)

        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.transport.pause_reading()
            writer.write(request_head())
            await asyncio.sleep(0.2)
            assert chunks_produced < 30
            writer.transport.resume_reading()
            _, _, body = await read_response(reader)
            assert len(body) == 200 << 20

    run(work())


def test_unread_small_body_is_drained_and_connection_kept():
    async def ignore(request: Request) -> Response:
        return Response(403, [], b"no")

    big = request_head("PUT", "/", "Content-Length: 1000") + b"x" * 1000
    responses = run(exchange(ignore, big, request_head()))
    assert [a[0] for a in responses] == [403, 403]


@pytest.mark.parametrize(("bad", "expected"), [(b"x: " + b"a" * 70_000, 431), (b"no header", 400)])
def test_bad_headers_after_an_unread_body_get_a_response(bad, expected):
    """The previous response promised keep-alive, so the client is waiting for a reply."""

    async def refuse(request: Request) -> Response:
        return Response(403, [], b"no")

    async def work():
        async with serving(refuse) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 1"))
            first = await read_response(reader)
            writer.write(b"x" + b"GET / HTTP/1.1\r\nHost: h\r\n" + bad + b"\r\n\r\n")
            return first[0], (await asyncio.wait_for(read_response(reader), 30))[0]

    assert run(work()) == (403, expected if is_engine() else 400)


def test_client_can_read_the_rejection_of_a_large_body():
    """A reset must not discard the response while the client is still sending 20 MB."""

    async def refuse(request: Request) -> Response:
        return Response(413, [], b"too large")

    async def work():
        async with serving(refuse) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", f"Content-Length: {20 << 20}"))
            for _ in range(20):
                writer.write(b"x" * (1 << 20))
                await writer.drain()
            status, headers, body = await read_response(reader)
            assert (status, body, headers["connection"]) == (413, b"too large", "close")
            assert await reader.read() == b""

    run(work())


def test_disconnect_during_body_raises_body_truncated():
    async def work():
        truncated = asyncio.Event()

        async def handler(request: Request) -> Response:
            try:
                return await echo(request)
            except BodyTruncated:
                truncated.set()
                raise

        async with serving(handler) as connect:
            _, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 100") + b"half")
            await asyncio.sleep(0.02)
            writer.close()
            await asyncio.wait_for(truncated.wait(), 30)

    run(work())


def test_client_reset_cancels_the_handler():
    async def work():
        cancelled = asyncio.Event()

        async def handler(request: Request) -> Response:
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.set()

        async with serving(handler) as connect:
            _, writer = await connect()
            writer.write(request_head())
            await asyncio.sleep(0.02)
            # Use a reset, because after a half-close the client may still be waiting for the
            # response.
            linger = struct.pack("ii", 1, 0)
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            writer.transport.abort()
            await asyncio.wait_for(cancelled.wait(), 30)

    run(work())


def test_half_close_is_answered_and_truncated_body_detected():
    async def work():
        async with serving(echo) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 3") + b"abc")
            writer.write_eof()
            status, _, body = await read_response(reader)
            assert (status, body) == (200, b"PUT /? abc")
            assert await reader.read() == b""

        async def careful(request: Request) -> Response:
            try:
                return await echo(request)
            except BodyTruncated:
                return Response(400, [], b"cut")

        async with serving(careful) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 9") + b"abc")
            writer.write_eof()
            assert (await read_response(reader))[0] == 400

    run(work())


def test_failing_or_short_response_body_aborts_the_connection(caplog):
    async def failing(request: Request) -> Response:
        async def body():
            yield b"part"
            raise Conflict("SegmentChanged", "gone")

        return Response(200, [], body(), length=10)

    async def short(request: Request) -> Response:
        async def body():
            yield b"part"

        return Response(200, [], body(), length=10)

    async def work(handler):
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(request_head())
            with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                await read_response(reader)

    for handler in (failing, short):
        run(work(handler))
    assert "Traceback" not in caplog.text


def test_a_failing_handler_closes_the_connection(caplog):
    async def handler(request: Request) -> Response:
        raise ZeroDivisionError

    async def work():
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(request_head())
            assert await reader.read() == b""

    run(work())
    assert "request handler failed" in caplog.text


def test_a_line_break_in_a_response_header_is_never_sent():
    async def work(name, value):
        async def handler(request: Request) -> Response:
            return Response(200, [(name, value)], b"x")

        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(request_head())
            assert await reader.read() == b""

    for value in ("a\r\nX: y", "a\nb", "a\rb"):
        run(work("X-A", value))


def test_many_distinct_paths_do_not_leak_memory():
    """The server's memory use must not grow with the number of distinct requests."""

    async def handler(request: Request) -> Response:
        return Response(204)

    async def work():
        async with serving(handler) as connect:
            reader, writer = await connect()

            async def burst(start, count):
                for offset in range(start, start + count, 500):
                    writer.write(
                        b"".join(
                            request_head("GET", f"/v1/{i:x}?q={i}")
                            for i in range(offset, offset + 500)
                        )
                    )
                    for _ in range(500):
                        await reader.readuntil(b"\r\n\r\n")

            await burst(0, 5_000)
            tracemalloc.start()
            try:
                before = tracemalloc.get_traced_memory()[0]
                await burst(1_000_000, 10_000)
                after = tracemalloc.get_traced_memory()[0]
            finally:
                tracemalloc.stop()
            assert after - before < 200_000

    run(work(), timeout_s=600)


def test_stop_lets_running_requests_finish():
    async def work():
        release = asyncio.Event()

        async def handler(request: Request) -> Response:
            await release.wait()
            return Response(200, [], b"done")

        server = new_server(handler)
        port = await server.listen("127.0.0.1", 0)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(request_head())
        await asyncio.sleep(0.02)
        stopping = asyncio.create_task(server.stop(5))
        await asyncio.sleep(0.02)
        release.set()
        status, headers, _ = await read_response(reader)
        assert (status, headers["connection"]) == (200, "close")
        await stopping
        writer.close()

    run(work())


def test_a_body_limit_is_enforced():
    async def handler(request: Request) -> Response:
        try:
            return Response(200, [], await request.body.read_all(10))
        # The server normally closes the connection on this error, so return it to the test.
        except Exception as error:
            return Response(413, [], error.code.encode())

    responses = run(
        exchange(
            handler,
            request_head("PUT", "/", "Content-Length: 10") + b"x" * 10,
            request_head("PUT", "/", "Content-Length: 11") + b"x" * 11,
            request_head("PUT", "/", "Transfer-Encoding: chunked")
            + b"b\r\n"
            + b"x" * 11
            + b"\r\n0\r\n\r\n",
        )
    )
    assert [a[0] for a in responses] == [200, 413, 413]


def test_idle_connections_are_closed_and_busy_ones_kept():
    async def work():
        release = asyncio.Event()

        async def handler(request: Request) -> Response:
            await release.wait()
            return Response(200, [], b"done")

        async with serving(handler) as connect:
            idle, _ = await connect()
            half, half_writer = await connect()
            busy, busy_writer = await connect()
            half_writer.write(b"GET / HTTP/1.1\r\nHos")
            busy_writer.write(request_head())
            await asyncio.sleep(0.02)
            now = asyncio.get_running_loop().time()
            for connection in list(connect.server.connections):
                connection.sweep(now + limits.HEADER_TIMEOUT_S - 1)
            assert len(connect.server.connections) == 3
            for connection in list(connect.server.connections):
                connection.sweep(now + limits.HEADER_TIMEOUT_S + 1)
            assert await idle.read() == b""
            assert await half.read() == b""
            release.set()
            assert (await read_response(busy))[2] == b"done"
            for connection in list(connect.server.connections):
                connection.sweep(asyncio.get_running_loop().time() + limits.IDLE_TIMEOUT_S + 1)
            assert await busy.read() == b""

    run(work())


UPGRADE_HEADERS = (
    "Connection: Upgrade, HTTP2-Settings",
    "Upgrade: h2c",
    "HTTP2-Settings: AAEAAEAA",
)


@pytest.mark.parametrize("cut", [1, 60, 1000])
@pytest.mark.parametrize("first", [0, 1])
def test_body_after_an_upgrade_offer_is_read_completely(cut, first):
    """The server ignores the upgrade offer (RFC 9110, section 7.8).

    The offer affects neither the body, however it is split, nor any requests that may follow.
    """
    sized = request_head("PUT", "/a", *UPGRADE_HEADERS, "Content-Length: 5") + b"hello"
    chunked = (
        request_head("PUT", "/b", *UPGRADE_HEADERS, "Transfer-Encoding: chunked")
        + b"2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n"
    )
    rest = (
        request_head("GET", "/c", *UPGRADE_HEADERS)
        + request_head("POST", "/d", "Content-Length: 1")
        + b"x"
    )
    messages = [sized, chunked, rest][first:]
    data = b"".join(messages if is_engine() or cut == 1000 else messages[:1])

    async def work():
        async with serving(echo) as connect:
            reader, writer = await connect()
            for at in range(0, len(data), cut):
                writer.write(data[at : at + cut])
                await asyncio.sleep(0)
            responses = [await read_response(reader)]
            while len(responses) < 4 - first and responses[-1][1].get("connection") != "close":
                responses.append(await read_response(reader))
            return [response[2] for response in responses]

    expected = [b"PUT /a? hello", b"PUT /b? hello", b"GET /c? ", b"POST /d? x"][first:]
    assert run(work()) == (expected if is_engine() else expected[:1])


def test_truncated_body_after_an_upgrade_offer_is_detected():
    bodies = []

    async def handler(request: Request) -> Response:
        try:
            bodies.append(b"".join([chunk async for chunk in request.body]))
        except BodyTruncated:
            bodies.append(None)
        return Response(200, [], b"")

    async def work():
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/a", *UPGRADE_HEADERS, "Content-Length: 5") + b"hell")
            writer.write_eof()
            await reader.read()

    run(work())
    assert bodies == [None]


def test_late_malformed_chunk_is_rejected_immediately():
    async def handler(request: Request) -> Response:
        try:
            return await echo(request)
        except BodyTruncated:
            return Response(400)

    async def work():
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(
                request_head("PUT", "/", "Transfer-Encoding: chunked", "Expect: 100-continue")
            )
            assert (await read_response(reader))[0] == 100
            writer.write(b"nonsense\r\n")
            assert (await read_response(reader))[0] == 400

    run(work())


def test_compressed_body_is_passed_through_unchanged(caplog):
    """The test also checks that malformed requests are not logged, as they may hold tokens."""
    packed = request_head("PUT", "/", "Content-Encoding: gzip", "Content-Length: 3") + b"abc"
    responses = run(exchange(echo, packed, request_head("GET", "/", "X-Auth-Token : secret")))
    assert [(responses[0][0], responses[0][2]), responses[1][0]] == [(200, b"PUT /? abc"), 400]
    assert not caplog.text


def test_connect_method_is_rejected():
    [(status, headers, _)] = run(exchange(echo, b"CONNECT other:443 HTTP/1.1\r\nHost: h\r\n\r\n"))
    assert (status, headers["connection"]) == (405, "close")


def test_trailers_do_not_leak_into_the_next_request():
    """Behind a proxy, the next request may belong to another client."""
    header_names = []

    async def handler(request: Request) -> Response:
        await request.body.read_all(10)
        header_names.extend(request.headers)
        return Response(200)

    async def work():
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Transfer-Encoding: chunked"))
            writer.write(b"1\r\na\r\n0\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n")
            if (await read_response(reader))[1].get("connection") != "close":
                writer.write(request_head())
                await read_response(reader)

    run(work())
    assert set(header_names) == {b"host", b"transfer-encoding"}


@pytest.mark.parametrize("turns", range(6))
@pytest.mark.parametrize(
    ("begun", "rest"),
    [
        (request_head("PUT", "/b", "Content-Length: 7", "X: é"), "GET /é".encode()),
        (request_head("PUT", "/b", "Content-Length: 7", "X: ")[:-4], "é\r\n\r\nGET /é".encode()),
    ],
    ids=["body", "header"],
)
def test_data_between_responses_is_not_parsed_as_a_target(begun, rest, turns):
    async def work():
        async def later():
            for _ in range(turns):
                await asyncio.sleep(0)
            writer.write(rest)

        async def handler(request: Request) -> Response:
            if request.path == "/a":
                sending.append(asyncio.create_task(later()))
                return Response(200)
            return Response(200, [], request.headers[b"x"] + await request.body.read_all(10))

        sending = []
        async with serving(handler) as connect:
            reader, writer = await connect()
            writer.write(request_head("GET", "/a") + begun)
            await read_response(reader)
            return (await read_response(reader))[2]

    assert run(work()) == "éGET /é".encode()


def test_large_chunked_body_is_complete_before_a_pipelined_request():
    chunks = (b"2710\r\n" + bytes(10_000) + b"\r\n") * 16 + b"0\r\n\r\n"

    async def work():
        async with serving(echo) as connect:
            reader, writer = await connect()
            writer.write(request_head())
            await read_response(reader)
            # Deliver the data in one piece, which a socket cannot guarantee.
            (connection,) = connect.server.connections
            connection.data_received(
                request_head("PUT", "/", "Transfer-Encoding: chunked") + chunks + request_head()
            )
            return (await read_response(reader))[2]

    assert run(work()) == b"PUT /? " + bytes(160_000)


def test_all_requests_before_a_half_close_are_answered():
    async def work():
        async with serving(echo) as connect:
            reader, writer = await connect()
            writer.write(request_head() * 5)
            writer.write_eof()
            return await reader.read()

    assert run(work()).count(b" 200 OK") == 5


def test_unread_short_streams_do_not_accumulate():
    async def piece():
        yield bytes(60_000)

    async def handler(_: Request) -> Response:
        return Response(200, [], piece(), length=60_000)

    async def work():
        async with serving(handler) as connect:
            _, writer = await connect()
            writer.transport.pause_reading()
            writer.write(request_head() * 500)
            for _ in range(5000):
                await asyncio.sleep(0)
            (connection,) = connect.server.connections
            return connection._transport.get_write_buffer_size()

    assert 0 < run(work()) < 2 << 20


def test_disconnect_after_a_rejection_leaks_no_task():
    async def handler(_: Request) -> Response:
        return Response(401)

    async def work():
        async with serving(handler) as connect:
            before = asyncio.all_tasks()
            reader, writer = await connect()
            writer.write(request_head("PUT", "/", "Content-Length: 5"))
            await read_response(reader)
            writer.close()
            for _ in range(100):
                await asyncio.sleep(0)
            return asyncio.all_tasks() - before

    assert run(work()) == set()


@pytest.mark.parametrize(
    ("message", "status"),
    [
        (request_head("GET", "http://xn--a/x"), 200),
        (request_head("CONNECT", "xn--a:1"), 405),
        (request_head("PUT", "/", f"Content-Length: {1:05000}") + b"a", 400),
    ],
    ids=["host", "tunnel", "length"],
)
def test_undecodable_request_is_answered_and_not_logged(message, status, caplog):
    assert run(exchange(echo, message))[0][0] == status
    assert not caplog.records
