"""RPC server of the node daemon, for other nodes and for joining nodes.

It listens on `cluster_listen` over TLS, and on a Unix socket for local commands.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine

import msgspec

from blockd.agent import wire as block_wire
from core.auth import identity_wire
from core.backup_status import read_status
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Forbidden, Refused, RingstackError, Unavailable, describe
from core.installation import Installation, has_queues
from core.rpc import queue_wire, service_wire
from core.rpc.frame import Frame
from core.rpc.link import LOST, FrameServer, Link, ServerConnection
from core.rpc.membership import Member
from core.rpc.mtls import AUTHORITY, AUTHORITY_KEY, MEMBERSHIP_FILE, Trust
from core.rpc.queue_client import DAEMON, NotSent, QueueClient
from core.rpc.queue_server import QueueCalls
from ring.file import encode_epoch
from ring.store import RingStore
from ringstack.noded import controllers, key_rotation, wire
from ringstack.noded.cluster_state.settings import catch_up, joining, primary_rows
from ringstack.noded.format_agreement import promise
from ringstack.noded.gossip import accept_membership
from ringstack.noded.node_report import build_report
from ringstack.noded.reachability import NodeProber
from ringstack.noded.shared_keys import KINDS, SharedKeys

log = logging.getLogger("ringstack.noded")

JOINS_MAX = 4  # Maximum number of concurrent join requests.
BLOCK_S = 5.0  # Long enough for a killed block daemon to restart.
REQUEST_S = 3.0  # Time to wait for the API process or an agent. The caller retries.


class NodeServer:
    """Frame handler of the node daemon. Slow operations run in tasks."""

    def __init__(
        self,
        env: Env,
        installation: Installation,
        trust: Trust,
        repair_now: Callable[[], None],
    ) -> None:
        self._env = env
        self._repair_now = repair_now
        self._installation = installation
        self._trust = trust
        self._config = installation.config()
        self._store = RingStore(installation.ring)
        self._keys = SharedKeys(installation)
        self._tasks: set[asyncio.Task[None]] = set()
        self._relays: set[asyncio.Task[None]] = set()
        self._operation_lock = asyncio.Lock()
        self._database_lock = asyncio.Lock()
        key = installation.secrets().cluster_key
        self._identity = Link(env, installation.api_socket, key)
        self._block = Link(env, installation.block_socket, key)
        self._queues = QueueClient(Link(env, installation.socket(DAEMON), key), REQUEST_S)
        self._queue_calls = QueueCalls(self._relay_queue_call)
        self._queries: dict[int, Callable[[], bytes]] = {
            wire.KEYS: lambda: wire.encode(self._keys.read()),
            wire.HTTPS_CERTIFICATE: self._https_certificate,
            wire.REPORT: lambda: wire.encode(build_report(installation, env.wall_us())),
            wire.BACKUP_STATUS: lambda: wire.encode(read_status(installation)),
            wire.PROTECTIONS: lambda: wire.encode(catch_up.synchronized_protections(installation)),
        }
        self.frames = FrameServer(
            env,
            key,
            self.handle,
            trust=trust,
            joining_handler=self.handle_joining_node,
        )

    async def listen(self) -> None:
        """Listen on the Unix socket and on the cluster address."""
        assert self._config.cluster_listen is not None
        await self.frames.listen(self._installation.socket("noded"))
        await self.frames.listen(f"tls:{self._config.cluster_listen}")

    def status(self) -> wire.NodeStatus:
        """Return this node's current status."""
        numbers = self._store.numbers()
        is_controller = self._config.node in self._trust.membership().controllers
        return wire.NodeStatus(
            self._config.node,
            numbers[-1] if numbers else 0,
            self._trust.membership().version,
            self._store.throttle(),
            self._keys.digest(),
            controllers.has_authority_key(self._installation),
            self._env.wall_us(),
            read_status(self._installation).stamp if is_controller else 0,
        )

    def handle(self, connection: ServerConnection, call: Frame) -> None:
        """Handle a call from another node or from a local command."""
        if call.operation == wire.STATUS:
            self._reply(connection, call, lambda: wire.encode(self.status()))
        elif call.operation == wire.EPOCH:
            number = wire.decode(call.body, int)
            self._reply(connection, call, lambda: encode_epoch(self._store.load(number)))
        elif call.operation == wire.MEMBERSHIP:
            path = self._trust.directory / MEMBERSHIP_FILE
            self._reply(connection, call, path.read_bytes)
        elif call.operation in self._queries:
            self._reply(connection, call, self._queries[call.operation])
        elif call.operation in {wire.READ_SETTINGS, wire.WRITE_SETTINGS}:
            self._reply(connection, call, lambda: self._shared_settings(call))
        elif call.operation == wire.FORMATS:
            self._reply(connection, call, lambda: self._formats(connection.peer, call))
        elif call.operation in wire.DATABASE_OPERATIONS:
            _spawn(self._serve_database_cluster(connection, call), self._relays)
        elif call.operation in identity_wire.OPERATIONS:
            self._identity.start()
            self._relay(connection, call, self._identity, identity_wire.FAILED)
        elif call.operation in service_wire.OPERATIONS:
            _spawn(self._relay_request(connection, call), self._relays)
        elif call.operation in block_wire.OPERATIONS:
            _spawn(self._relay_block(connection, call), self._relays)
        elif call.operation in queue_wire.OPERATIONS:
            self._queue_calls.handle(connection, call)
        elif call.operation == wire.PROBE:
            _spawn(self._probe(connection, call), self._relays)
        elif call.operation == wire.REPAIR:
            self._repair_now()
            connection.reply(call, wire.OK)
        elif call.operation == wire.READDRESS and connection.peer is not None:
            name = connection.peer
            self._start(connection, call, lambda: self._readdress(name, call))
        elif call.operation == wire.TOKEN:
            self._start(connection, call, lambda: self._token(call))
        else:
            self._handle_as_controller(connection, call)

    def _handle_as_controller(self, connection: ServerConnection, call: Frame) -> None:
        """Handle the calls that other nodes may make only if high availability is enabled."""
        peer = connection.peer
        if peer is None or not self._trust.membership().controllers:
            connection.reply(call, wire.BAD)
        elif call.operation == wire.AUTHORITY_KEY:
            self._start(connection, call, lambda: self._authority_key(peer))
        elif call.operation == wire.REMOVE_NODE:
            self._start(connection, call, lambda: self._remove_node(peer, call))
        elif call.operation == wire.ROTATE_KEYS:
            self._start(connection, call, lambda: self._rotate_keys(peer, call))
        else:
            connection.reply(call, wire.BAD)

    async def _serve_database_cluster(self, connection: ServerConnection, call: Frame) -> None:
        from ringstack.noded.database_cluster.server import DatabaseServer  # Few clouds need this.

        def drop_connections() -> None:
            for other in list(self.frames.connections):
                if other.peer not in {None, self._config.node}:
                    other.abort()

        server = DatabaseServer(
            self._env, self._installation, self._config, self._trust, self._database_lock
        )
        try:
            body = bytes(call.body)
            reply = await server.handle(call.operation, connection.peer, body, drop_connections)
        except RingstackError as error:
            reply_error(connection, call, error)
        except Exception as error:
            log.exception("operation %d failed", call.operation)
            reply_error(connection, call, Unavailable("Failed", describe(error)))
        else:
            connection.reply(call, wire.OK, body=wire.encode(reply))

    @staticmethod
    def _relay(connection: ServerConnection, call: Frame, link: Link, failed: int) -> None:
        """Relay a call to a local daemon, replying with `failed` if the link is lost."""

        def on_reply(frame: Frame) -> None:
            status = failed if frame.status == LOST else frame.status
            connection.reply(call, status, frame.head, frame.body)

        link.call(call.operation, call.device, call.head, call.body, on_reply)

    async def _probe(self, connection: ServerConnection, call: Frame) -> None:
        try:
            name = wire.decode(call.body, str)
            is_reachable = await NodeProber(self._env, self._installation).reaches(name)
        except RingstackError as error:
            reply_error(connection, call, error)
        else:
            connection.reply(call, wire.OK, body=wire.encode(is_reachable))

    async def _relay_block(self, connection: ServerConnection, call: Frame) -> None:
        """Relay a call to the block daemon, first waiting in case it is starting."""
        await self._block.wait_up(BLOCK_S)
        self._relay(connection, call, self._block, LOST)

    async def _relay_queue_call(
        self, head: queue_wire.CallHead, body: bytes
    ) -> tuple[queue_wire.ReplyHead, bytes]:
        """Relay another node's call to the local queue daemon, which must not forward it again."""
        if not has_queues(self._config):
            raise NotSent
        return await self._queues.exchange(msgspec.structs.replace(head, is_forwarded=True), body)

    async def _relay_request(self, connection: ServerConnection, call: Frame) -> None:
        """Relay a request to the local API process or a host agent.

        This node sets the caller's identity in the request.
        """
        try:
            head = service_wire.call_of(call.head)
        except DECODE_ERRORS:
            connection.reply(call, service_wire.BAD)
            return
        caller_node = connection.peer or self._config.node
        relayed_head = service_wire.encode(msgspec.structs.replace(head, node=caller_node))
        if call.operation == service_wire.CALL:
            link = self._identity
        else:
            address = self._installation.host_socket(head.host)
            link = Link(self._env, address, self._installation.secrets().cluster_key)
        try:
            frame = None
            if await link.wait_up(REQUEST_S):
                frame = await link.request(call.operation, call.device, relayed_head, call.body)
        finally:
            if link is not self._identity:
                link.close()
        if frame is None or frame.status == LOST:
            connection.reply(call, service_wire.FAILED)
        else:
            connection.reply(call, frame.status, frame.head, frame.body)

    def handle_joining_node(self, connection: ServerConnection, call: Frame) -> None:
        """Handle a call from a peer that has no certificate."""
        if call.operation == wire.AUTHORITY:
            self._reply(connection, call, (self._trust.directory / AUTHORITY).read_bytes)
        elif call.operation == wire.JOIN and len(self._tasks) < JOINS_MAX:
            self._start(connection, call, lambda: self._join(call))
        elif call.operation == wire.PUSH_MEMBERSHIP and len(self._tasks) < JOINS_MAX:
            self._start(connection, call, lambda: self._accept_membership(call), anywhere=True)
        else:
            connection.reply(call, wire.BAD)

    def _start(
        self,
        connection: ServerConnection,
        call: Frame,
        function: Callable[[], bytes],
        *,
        anywhere: bool = False,
    ) -> None:
        """Run blocking work in a thread, one job at a time, and always send a reply.

        Unless `anywhere` is true, a node that cannot sign the membership list redirects the caller
        to one that can.
        """

        async def run_and_reply() -> None:
            try:
                if not anywhere and (signer := await self._find_signer()) is not None:
                    connection.reply(call, wire.REDIRECT, body=signer.address.encode())
                    return
                async with self._operation_lock:
                    body = await asyncio.to_thread(function)
            except RingstackError as error:
                reply_error(connection, call, error)
            except Exception:
                log.exception("operation %d failed", call.operation)
                reply_error(
                    connection,
                    call,
                    Unavailable(
                        "Failed", "internal error: see the log of node " + self._config.node
                    ),
                )
            else:
                connection.reply(call, wire.OK, body=body)

        _spawn(run_and_reply(), self._tasks)

    async def _find_signer(self) -> Member | None:
        """Return the node to redirect a call to, or None if this node can sign."""
        membership = self._trust.membership()
        if controllers.can_sign(self._installation, membership):
            return None
        if membership.controllers:
            return await controllers.find_controller(self._env, self._installation)
        return membership.member(membership.keeper)

    @staticmethod
    def _reply(connection: ServerConnection, call: Frame, function: Callable[[], bytes]) -> None:
        try:
            connection.reply(call, wire.OK, body=function())
        except RingstackError as error:
            reply_error(connection, call, error)
        except OSError as error:
            reply_error(connection, call, Unavailable("Failed", describe(error)))

    def _shared_settings(self, call: Frame) -> bytes:
        membership = self._trust.membership()
        if membership.controllers or membership.keeper != self._config.node:
            raise Refused("NotKeeper", f"node {self._config.node} does not store the settings")
        if call.operation == wire.READ_SETTINGS:
            digest = wire.decode(call.body, bytes)
            return wire.encode(primary_rows.snapshot(self._installation, digest))
        values, base = wire.decode(call.body, tuple[dict[str, bytes | None], primary_rows.Entries])
        return wire.encode(primary_rows.write_rows(self._installation, values, base))

    def _https_certificate(self) -> bytes:
        path = self._installation.generated_certificate[0]
        is_used = self._config.certificate == str(path) and path.exists()
        return path.read_bytes() if is_used else b""

    def _formats(self, peer: str | None, call: Frame) -> bytes:
        version = wire.decode(call.body, int) if peer == self._trust.membership().keeper else 0
        try:
            return wire.encode(promise(self._installation, version))
        except OSError as error:
            log.warning("cannot store the promise of shared format %d: %s", version, error)
            raise Unavailable("NotStored", f"cannot store the promise: {error}") from None

    def _token(self, call: Frame) -> bytes:
        # Imports the certificate library, which is rarely needed.
        from ringstack.noded import primary

        valid_s = wire.decode(call.body, int)
        return primary.create_token(self._installation, self._env.wall_us(), valid_s).encode()

    def _readdress(self, name: str, call: Frame) -> bytes:
        from ringstack.noded import primary

        address = wire.decode(call.body, str)
        readdressed = primary.readdress(self._installation, name, address)
        log.info("node %s now has address %s", name, address)
        return wire.encode(readdressed)

    def _authority_key(self, peer: str) -> bytes:
        if peer not in self._trust.membership().controllers:
            raise Forbidden("NotController", f"node {peer} is not a controller")
        log.info("sending the cluster's CA key to controller %s", peer)
        return (self._trust.directory / AUTHORITY_KEY).read_bytes()

    def _remove_node(self, peer: str, call: Frame) -> bytes:
        from ringstack.noded import primary

        request = wire.decode(call.body, wire.RemoveRequest)
        staged = primary.remove(self._installation, **msgspec.structs.asdict(request))
        log.info("removed node %s at the request of node %s", request.name, peer)
        signed = (self._trust.directory / MEMBERSHIP_FILE).read_bytes()
        return wire.encode(wire.Removed(staged, signed))

    def _rotate_keys(self, peer: str, call: Frame) -> bytes:
        request = wire.decode(call.body, wire.RotateRequest)
        if request.kind not in KINDS:
            raise Refused("UnknownKeys", f"there are no {request.kind!r} keys")
        key_rotation.rotate(self._installation, request.kind, request.keep_count)
        log.info("rotated the %s keys at the request of node %s", request.kind, peer)
        return wire.encode(self._keys.read())

    def _accept_membership(self, call: Frame) -> bytes:
        accept_membership(self._trust, self._store, bytes(call.body))
        return b""

    def _join(self, call: Frame) -> bytes:
        from ringstack.noded import primary

        request = wire.decode(call.body, wire.JoinRequest)
        joining.wait_until_published(self._installation)
        response = primary.admit(self._installation, request, self._env.wall_us())
        log.info("node %s has joined with %d devices", request.member.name, len(request.devices))
        shared_items = joining.export_entries(self._installation)
        return wire.encode(msgspec.structs.replace(response, shared_items=shared_items))


def _spawn(coroutine: Coroutine[None, None, None], tasks: set[asyncio.Task[None]]) -> None:
    """Start a task and hold a reference to it in `tasks` until it finishes."""
    task = asyncio.ensure_future(coroutine)
    tasks.add(task)
    task.add_done_callback(tasks.discard)


def reply_error(connection: ServerConnection, call: Frame, error: RingstackError) -> None:
    """Reply to a call with an error's code and message."""
    error_reply = wire.ErrorReply(error.code, error.message)
    connection.reply(call, wire.REFUSED, body=wire.encode(error_reply))
