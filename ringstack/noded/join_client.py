"""TLS calls without a client certificate, with one call per connection.

They are used by a joining node, and to reach a node that does not yet know this one.
"""

from __future__ import annotations

import asyncio
import ssl

from core.errors import Conflict, Corrupt, Refused, Unavailable, describe
from core.rpc import frame as framing
from core.rpc.frame import Frame
from core.rpc.link import split_host
from ringstack.noded import wire

CALL_S = 30.0
RETRY_S = 0.3
REDIRECTS_MAX = 2


async def fetch_authority(address: str, fingerprint: bytes, *, wait_s: float = 0.0) -> bytes:
    """Fetch the authority's PEM certificate and check it against a token's fingerprint.

    An unreachable node may still be starting, so the call is retried for `wait_s` seconds.

    Raises:
        Refused: The fingerprint does not match.
        Unavailable: The node did not answer.
    """
    # Imports the certificate library, which is rarely needed.
    from ringstack.noded import certificate_authority

    context = _context()
    # No secret is sent before the fingerprint has been compared.
    context.verify_mode = ssl.CERT_NONE
    deadline = asyncio.get_running_loop().time() + wait_s
    while True:
        try:
            reply = await _call(address, wire.AUTHORITY, b"", context)
            break
        except Unavailable:
            if asyncio.get_running_loop().time() >= deadline:
                raise
        await asyncio.sleep(RETRY_S)
    pem = _body(reply)
    if certificate_authority.fingerprint(pem) != fingerprint:
        raise Refused("OtherCluster", f"the cloud at {address} does not match the join token")
    return pem


async def join(address: str, pem: bytes, request: wire.JoinRequest) -> wire.JoinResponse:
    """Send a join request, following any node's redirect to the primary node.

    Raises:
        Refused: The server belongs to another cluster.
        Conflict: The primary node rejected the request.
        Unavailable: No primary node answered.
        Corrupt: The reply is malformed.
    """
    context = _context()
    context.load_verify_locations(cadata=pem.decode("ascii"))
    context.verify_mode = ssl.CERT_REQUIRED
    for _ in range(REDIRECTS_MAX):
        reply = await _call(address, wire.JOIN, wire.encode(request), context)
        if reply.status != wire.REDIRECT:
            return wire.decode(_body(reply), wire.JoinResponse)
        address = bytes(reply.body).decode().removeprefix("tls:")
    raise Unavailable("NoKeeper", "the nodes disagree on the primary node; try again")


async def push_membership(address: str, pem: bytes, signed: bytes) -> None:
    """Send a node a signed membership list that may be newer than its own.

    Raises:
        Refused: The node belongs to another cluster.
        Conflict: The node rejected the list.
        Unavailable: The node did not answer.
    """
    context = _context()
    context.load_verify_locations(cadata=pem.decode("ascii"))
    context.verify_mode = ssl.CERT_REQUIRED
    _body(await _call(address.removeprefix("tls:"), wire.PUSH_MEMBERSHIP, signed, context))


def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # Certificates identify nodes, not host names.
    return context


def _body(reply: Frame) -> bytes:
    if reply.status == wire.OK:
        return bytes(reply.body)
    if reply.status == wire.REFUSED:
        error_reply = wire.decode(reply.body, wire.ErrorReply)
        raise Conflict(error_reply.code, error_reply.message)
    raise Unavailable("NoAnswer", "the node is not accepting join requests; try again")


async def _call(address: str, operation: int, body: bytes, context: ssl.SSLContext) -> Frame:
    host, port = split_host(address)
    try:
        async with asyncio.timeout(CALL_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=context)
            try:
                writer.write(framing.encode_header(Frame(1, operation, 0, 0, 0, b"", body)) + body)
                head = framing.decode_header(await reader.readexactly(framing.HEADER_BYTES))
                data = await reader.readexactly(head.head_bytes + head.body_bytes)
            finally:
                writer.close()
    except ssl.SSLCertVerificationError as error:
        raise Refused("OtherCluster", f"{address}: {error.verify_message}") from None
    except (OSError, TimeoutError, asyncio.IncompleteReadError, Corrupt) as error:
        raise Unavailable("NoAnswer", f"no response from {address}: {describe(error)}") from None
    return Frame(
        head.call,
        head.operation,
        head.status,
        head.device,
        head.epoch,
        data[: head.head_bytes],
        data[head.head_bytes :],
    )
