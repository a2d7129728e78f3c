"""Requests from the compute service to a host agent, served only over node links.

- `GET /log/SERVER`, `GET /diagnostics/SERVER` and `GET /screenshot/SERVER` inspect a guest.
- `GET /problems/` returns the host's `HostProblems`.
- `POST /password/SERVER` sets a password in the guest.
- `POST /vnc/SERVER` and `POST /serial/SERVER` open a console and return its name. GET, POST and
  DELETE on `/line/NAME` read, write and close it.
- `POST /freeze/SERVER` and `POST /thaw/SERVER` take a lease ID as their body. See `freezer`.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec

from computed.agent.console_relay import ConsoleConnections
from computed.agent.freezer import Freezer
from computed.contract import Hypervisor
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import NotFound, Refused, RingstackError
from core.http.message import Request, Response
from core.installation import Installation
from core.rpc import service_wire as wire
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, ServerConnection
from core.rpc.service_server import ServiceCalls

PASSWORD_BYTES_MAX = 4096
LEASE_BYTES_MAX = 64
CONSOLE_INPUT_BYTES_MAX = 1 << 20


class Password(msgspec.Struct, frozen=True):
    """A guest user name and its new password."""

    user: str
    password: str


class AgentRpc:
    """Request handler for the guests of this process.

    `hypervisor_of` returns the hypervisor of a server or raises NotFound.
    """

    def __init__(
        self, env: Env, hypervisor_of: Callable[[str], Hypervisor], freezer: Freezer | None = None
    ) -> None:
        self._hypervisor_of = hypervisor_of
        self._freezer = freezer or Freezer(hypervisor_of)
        self._consoles = ConsoleConnections(env)

    async def handle(self, request: Request) -> Response:
        """Handle one request and convert errors to HTTP statuses."""
        try:
            return await self._dispatch(request)
        except NotFound as error:
            return _error_response(404, error)
        except Refused as error:
            return _error_response(400, error)
        except RingstackError as error:
            return _error_response(503, error)

    async def _dispatch(self, request: Request) -> Response:
        kind, _, server_id = request.path.removeprefix("/").partition("/")
        if kind == "line":
            return await self._handle_console(request, server_id)
        hypervisor = self._hypervisor_of(server_id)
        match request.method, kind:
            case "GET", "problems":
                return _json(200, hypervisor.problems())
            case "GET", "log":
                return Response(200, (), await hypervisor.console_log(server_id))
            case "GET", "screenshot":
                return Response(200, (), await hypervisor.screenshot(server_id))
            case "GET", "diagnostics":
                return _json(200, await hypervisor.diagnostics(server_id))
            case "POST", "password":
                credentials = _decode_password(await request.body.read_all(PASSWORD_BYTES_MAX))
                await hypervisor.set_password(server_id, credentials.user, credentials.password)
                return _json(200, {})
            case "POST", ("freeze" | "thaw"):
                return await self._quiesce(request, kind, server_id)
            case "POST", ("vnc" | "serial"):
                console_name = await self._consoles.open(await hypervisor.console(server_id, kind))
                return _json(200, {"line": console_name})
        raise NotFound("NoQuestion", "the agent does not support this request")

    async def _quiesce(self, request: Request, verb: str, server_id: str) -> Response:
        lease_id = bytes(await request.body.read_all(LEASE_BYTES_MAX)).decode("latin-1")
        if not lease_id:
            raise Refused("NoLease", f"the {verb} request has no lease id")
        if verb == "thaw":
            return _json(200, {"stayed_frozen": await self._freezer.thaw(server_id, lease_id)})
        await self._freezer.freeze(server_id, lease_id)
        return _json(200, {})

    async def _handle_console(self, request: Request, name: str) -> Response:
        """Read from, write to or close an open console."""
        if request.method == "GET":
            return Response(200, (), await self._consoles.read(name))
        if request.method == "POST":
            await self._consoles.write(name, await request.body.read_all(CONSOLE_INPUT_BYTES_MAX))
        else:
            self._consoles.close(name)
        return Response(204)


async def listen(
    env: Env, installation: Installation, hosts: list[str], rpc: AgentRpc
) -> FrameServer:
    """Serve agent requests on the socket of each given host."""
    calls = ServiceCalls(rpc.handle)

    def handle(connection: ServerConnection, frame: Frame) -> None:
        if frame.operation == wire.HOST:
            calls.handle(connection, frame)
        else:
            connection.reply(frame, wire.BAD)

    server = FrameServer(env, installation.secrets().cluster_key, handle)
    for host in hosts:
        address = installation.host_socket(host)
        await server.listen(address)
        # If root runs the agents separately, the API process connects through the socket's group.
        Path(address.removeprefix("unix:")).chmod(0o660)  # noqa: ASYNC240
    return server


def _decode_password(raw: bytes) -> Password:
    try:
        return msgspec.json.decode(raw, type=Password)
    except DECODE_ERRORS:
        raise Refused(
            "BadSecret", "the request does not contain a valid user and password"
        ) from None


def _json(status: int, value: object) -> Response:
    return Response(status, [("Content-Type", "application/json")], msgspec.json.encode(value))


def _error_response(status: int, error: RingstackError) -> Response:
    return _json(status, {"message": error.message})
