"""Gossip of rings, throttles, membership lists and keys between nodes.

Every node regularly polls a few others for newer versions (`ringstack.noded.peer_rotation`).
Polling is sufficient: a node that was offline catches up on its next poll, and no node tracks the
others' needs. Fetched data is verified before it is stored, using the ring file's checksum and the
primary node's signature on the list. Keys come only from the primary node, so a node also polls the
primary node whenever a peer has different keys. With high availability, keys come from any
controller.

A node whose membership list was restored from an older copy does not know the newer nodes and
rejects their connections. Those nodes push the newer list to it, and it trusts the list's
signature.

Daemons that communicate also exchange rings whenever a frame reveals a difference. Gossip covers
nodes that receive no traffic, and the membership list.

Each reply carries the peer's clock, so that a node notices when its own is wrong. Controllers also
copy each other's record of backups, because any of them can become the primary node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence

from core.backup_status import BackupStatus, adopt_copies
from core.clock_skew import skews_s
from core.env import Env
from core.errors import Conflict, RingstackError, Unavailable
from core.installation import Installation
from core.node_health import record_clock_skew
from core.real import write_durably
from core.rpc.link import LOST, Link
from core.rpc.membership import Member, decode_signed
from core.rpc.mtls import AUTHORITY, MEMBERSHIP_FILE, Trust
from ring.epoch import Epoch
from ring.file import decode_epoch
from ring.store import RingStore
from ringstack.noded import join_client, ring_lock, wire
from ringstack.noded.peer_rotation import PeerRotation, peers_per_round
from ringstack.noded.shared_keys import SharedKeys

log = logging.getLogger("ringstack.noded")

EVERY_S = 1.0
PUSH_INTERVAL_S = 5.0
CALL_S = 5.0
PUSH_TIMEOUT_S = 2.0
LOCK_WAIT_S = 0.5
DOWN_AFTER_S = 15.0  # Longer than a restart of a node daemon.


class Gossip:
    """Poller that fetches newer cluster state from other nodes.

    `on_return` is called in a thread with the names of nodes that have become reachable again. The
    call is repeated until it returns True.

    `load_committed_keys` is called in a thread on a controller. It installs the keyrings from the
    database, and returns False if it cannot.
    """

    def __init__(
        self,
        env: Env,
        installation: Installation,
        trust: Trust,
        on_epoch: Callable[[Epoch], object],
        on_return: Callable[[set[str]], bool] = bool,
        load_committed_keys: Callable[[], bool] = bool,
    ) -> None:
        self._env = env
        self._installation = installation
        self._on_epoch = on_epoch
        self._on_return = on_return
        self._load_committed_keys = load_committed_keys
        self._responding: set[str] = set()  # Nodes that responded to their latest poll.
        # Nodes whose latest poll failed, with the loop time of the first failure.
        self._failing: dict[str, float] = {}
        self._is_isolated = True  # No node responded in the latest round.
        self._has_other_keys = False  # A peer had different keys in this round.
        self._rotation = PeerRotation(int.from_bytes(env.random_bytes(8), "big"))
        self._trust = trust
        self._node = installation.config().node
        self._key = installation.secrets().cluster_key
        self._store = RingStore(installation.ring)
        self._keys = SharedKeys(installation)
        # Key digests at the last comparison, by node: remote and local, and the list's version.
        self._compared: dict[str, tuple[bytes, bytes, int]] = {}
        # Each peer's clock minus the loop time, which a jump of this node's clock does not affect.
        self._clocks_s: dict[str, float] = {}
        self._backup_stamps: dict[str, int] = {}  # Of the last copied record of each controller.
        self._links: dict[Member, Link] = {}
        self._pushing: dict[str, asyncio.Task[None]] = {}

    async def run_forever(self) -> None:
        """Run a round about once a second, forever."""
        while True:
            await asyncio.sleep(EVERY_S * (0.75 + 0.5 * self._env.random()))
            await self.poll_once()

    async def poll_once(self) -> None:
        """Poll the next few nodes. Unreachable nodes are retried in their next turn."""
        others = self._others()
        count = peers_per_round(
            len(others), is_primary=self._trust.membership().keeper == self._node
        )
        names = self._rotation.take(list(others), count)
        primary_name = self._trust.membership().keeper
        self._keep_links([*names, *self._rotation.peek(count), primary_name])
        # This node was offline, so update the membership list before trusting any other data.
        if self._is_isolated:
            sources = self._members(list(dict.fromkeys([*names, primary_name])))
            await asyncio.gather(*map(self._poll_membership, sources), return_exceptions=True)
        self._has_other_keys = False
        self._is_isolated = not await self._poll_nodes(self._members(names))
        if self._has_other_keys and primary_name not in names:
            await self._poll_nodes(self._members([primary_name]))
        self._judge_clock()

    def _judge_clock(self) -> None:
        """Record whether this node's clock is wrong. Nodes that are down vote with old readings."""
        others, arbiter = self._others(), self._trust.membership().clock_arbiter
        self._clocks_s = {name: self._clocks_s[name] for name in self._clocks_s.keys() & others}
        if self._clocks_s:
            own_s = self._env.wall_us() / 1e6 - asyncio.get_running_loop().time()
            clocks_s = self._clocks_s | {self._node: own_s}
            skews = skews_s(clocks_s, "" if arbiter in self._failing else arbiter)
            try:
                record_clock_skew(self._installation, skews.get(self._node, 0.0))
            except OSError as error:
                log.warning("cannot record that this node's clock is wrong: %s", error)

    async def _copy_backups(self, link: Link, name: str, stamp: int) -> None:
        is_controller = self._node in self._trust.membership().controllers
        if is_controller and stamp not in {0, self._backup_stamps.get(name)}:
            status = wire.decode(await call_node(link, wire.BACKUP_STATUS), BackupStatus)
            now_us = self._env.wall_us()
            await self._env.offload(lambda: adopt_copies(self._installation, status, now_us))
            self._backup_stamps[name] = stamp

    def peer_counts(self) -> tuple[int, int]:
        """Return the numbers of reachable and of unreachable nodes, as of their latest polls."""
        names = self._others().keys()
        return len(names - self._failing.keys()), len(names & self._failing.keys())

    def is_reachable(self, name: str) -> bool:
        """Return True for a member whose polls have not been failing for `DOWN_AFTER_S`."""
        now_s = asyncio.get_running_loop().time()
        is_down = name in self._failing and now_s - self._failing[name] >= DOWN_AFTER_S
        return self._trust.admits(name) and not is_down

    def _keep_links(self, names: Iterable[str]) -> None:
        """Connect to the named nodes. Close links to former members and other unreachable nodes."""
        needed, members = set(self._members(names)), set(self._others().values())
        for member, link in list(self._links.items()):
            if member not in members or not (link.up or member in needed):
                self._links.pop(member).close()
        for member in needed:
            self._link_to(member)

    def _link_to(self, member: Member) -> Link:
        link = self._links.get(member)
        if link is None:
            link = Link(self._env, member.address, self._key, trust=self._trust, node=member.name)
            self._links[member] = link
        link.start()
        return link

    async def _poll_nodes(self, peers: Sequence[Member]) -> bool:
        """Poll nodes concurrently, and return True if any poll succeeded."""
        results = await asyncio.gather(*map(self._poll_node, peers), return_exceptions=True)
        responding = {
            peer.name for peer, outcome in zip(peers, results, strict=True) if outcome is None
        }
        for peer in peers:
            if peer.name in responding:
                self._failing.pop(peer.name, None)
            else:
                self._failing.setdefault(peer.name, asyncio.get_running_loop().time())
        returned = responding - self._responding
        self._responding &= self._others().keys() - {peer.name for peer in peers}
        is_handled = not returned or await asyncio.to_thread(self._on_return, returned)
        self._responding |= responding if is_handled else responding - returned
        for member, result in zip(peers, results, strict=True):
            if isinstance(result, RingstackError):
                log.debug("node %s: %s", member.name, result.message)
                self._start_membership_push(member)
            # For example a full disk, which must not stop repair.
            elif isinstance(result, OSError):
                log.warning("cannot store the state received from node %s: %s", member.name, result)
            elif result is not None:
                raise result
        return bool(responding)

    def _others(self) -> dict[str, Member]:
        members = self._trust.membership().members
        return {member.name: member for member in members if member.name != self._node}

    def _members(self, names: Iterable[str]) -> list[Member]:
        """Return the current entries of the named nodes, omitting this node and former members."""
        others = self._others()
        return [others[name] for name in names if name in others]

    async def _poll_membership(self, member: Member) -> tuple[Link, wire.NodeStatus]:
        """Return a node's link and status, and adopt its membership list if it is newer."""
        link = self._link_to(member)
        status = wire.decode(await call_node(link, wire.STATUS), wire.NodeStatus)
        if status.wall_us:
            self._clocks_s[member.name] = status.wall_us / 1e6 - asyncio.get_running_loop().time()
        if status.roster > self._trust.membership().version:
            await self._accept_membership(await call_node(link, wire.MEMBERSHIP))
        return link, status

    async def _poll_node(self, member: Member) -> None:
        link, status = await self._poll_membership(member)
        if status.throttle.version > self._store.throttle().version:
            self._store.write_throttle(status.throttle)
        numbers = self._store.numbers()
        if status.ring > (numbers[-1] if numbers else 0):
            body = await call_node(link, wire.EPOCH, wire.encode(status.ring))
            self._accept_epoch(body, member.name)
        await self._copy_backups(link, member.name, status.backup_stamp)
        if status.keys in {b"", self._keys.digest()}:
            return
        membership = self._trust.membership()
        if {membership.keeper, *membership.controllers} & {member.name, self._node}:
            await self._compare_keys(link, member.name, status.keys)
        else:
            self._has_other_keys = True

    async def _compare_keys(self, link: Link, name: str, remote_digest: bytes) -> None:
        """Fetch another node's shared keys and merge them into the local keyrings.

        Do nothing if neither node's key digest has changed since the last exchange with that node.
        """
        membership = self._trust.membership()
        if self._compared.get(name) == (remote_digest, self._keys.digest(), membership.version):
            return
        keys = wire.decode(await call_node(link, wire.KEYS), dict[str, dict[int, bytes]])
        is_source = self._node in {membership.keeper, *membership.controllers}
        # `merge` gives the local active key the highest number. On a controller that has missed
        # rotations, that would make a retired key active again on every node.
        if (
            self._node in membership.controllers
            and name not in membership.controllers
            and self._keys.lacks_any(keys)
            and not await asyncio.to_thread(self._load_committed_keys)
        ):
            return

        def merge() -> list[str]:
            if name in membership.controllers:
                return self._keys.adopt_newest(keys, prefer_remote=not is_source)
            return self._keys.merge(keys, is_primary=is_source)

        if changed := await self._env.offload(merge):
            log.info("received %s keys from node %s", ", ".join(changed), name)
        self._compared[name] = remote_digest, self._keys.digest(), membership.version

    async def _accept_membership(self, data: bytes) -> None:
        await self._env.offload(lambda: accept_membership(self._trust, self._store, data))

    def _start_membership_push(self, member: Member) -> None:
        """Push the membership list to an unreachable node in the background.

        The node may be running with an older list and rejecting this node's connections.
        """
        if member.name not in self._pushing:
            task = asyncio.create_task(self._push_membership(member))
            self._pushing[member.name] = task
            task.add_done_callback(lambda _: self._pushing.pop(member.name, None))

    async def _push_membership(self, member: Member) -> None:
        directory = self._trust.directory
        pem, signed = (
            (directory / AUTHORITY).read_bytes(),
            (directory / MEMBERSHIP_FILE).read_bytes(),
        )
        try:
            async with asyncio.timeout(PUSH_TIMEOUT_S):
                await join_client.push_membership(member.address, pem, signed)
        except (RingstackError, TimeoutError) as error:
            log.debug("failed to send the membership list to node %s: %s", member.name, error)
        await asyncio.sleep(PUSH_INTERVAL_S)

    def _accept_epoch(self, data: bytes, name: str) -> None:
        epoch = decode_epoch(data, f"ring of node {name}")
        try:
            self._store.store(epoch)
        except Conflict as error:
            log.error("%s", error.message)
            return
        self._on_epoch(epoch)
        log.info("ring epoch %d from node %s", epoch.number, name)

    def close(self) -> None:
        """Cancel pending pushes and close all links."""
        for task in self._pushing.values():
            task.cancel()
        for link in self._links.values():
            link.close()


def accept_membership(trust: Trust, store: RingStore, data: bytes) -> None:
    """Store a membership list if it is newer than the local one and correctly signed.

    Raises:
        Corrupt: The list or its signature is invalid.
        Conflict: The local list is being changed.
    """
    if decode_signed(data).roster.version <= trust.membership().version:
        return
    # Imports the certificate library, which is rarely needed.
    from ringstack.noded import certificate_authority

    signed = certificate_authority.verify((trust.directory / AUTHORITY).read_bytes(), data)
    with ring_lock.locked(store, LOCK_WAIT_S):
        if signed.roster.version > trust.membership().version:
            write_durably(trust.directory / MEMBERSHIP_FILE, data)
            log.info(
                "membership list version %d: %d nodes",
                signed.roster.version,
                len(signed.roster.members),
            )


async def call_node(
    link: Link, operation: int, body: bytes = b"", *, timeout_s: float = CALL_S
) -> bytes:
    """Send a request to a node and return the body of its reply.

    Raises:
        Unavailable: The node is unreachable or failed.
        Conflict: The node rejected the request.
    """
    try:
        async with asyncio.timeout(timeout_s):
            reply = await link.request(operation, 0, b"", body)
    except TimeoutError:
        raise Unavailable("NoAnswer", f"{link.address} did not respond") from None
    if reply.status == wire.OK:
        return bytes(reply.body)
    if reply.status == wire.REFUSED:
        error_reply = wire.decode(reply.body, wire.ErrorReply)
        raise Conflict(error_reply.code, error_reply.message)
    problem = "cannot be reached" if reply.status == LOST else f"returned status {reply.status}"
    raise Unavailable("NoAnswer", f"{link.address} {problem}")
