"""Client of the identity service, for revocations and lookups that tokens lack.

While the identity service is down, cached state stays in effect: tokens are verified and recently
used access keys still work. Before the first contact nothing is accepted, because any token might
have been revoked.
"""

from __future__ import annotations

import asyncio
import contextlib

import msgspec

from core.auth import identity_wire as wire
from core.auth.access_rules import AccessRule
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.identity_address import follow_identity_service
from core.auth.issuer import Issuer
from core.auth.key_cache import KeyCache
from core.auth.keyring import Keyring, follow
from core.auth.revocation import Revocation, RevocationList
from core.env import Env
from core.errors import Refused, Unavailable
from core.installation import Installation
from core.rpc.link import Link
from core.rpc.mtls import Trust

CALL_TIMEOUT_S = 10.0
RETRY_S = 0.1
CACHE_ENTRIES_MAX = 10_000
PURGE_INTERVAL_US = 600_000_000
# After a longer gap between two polls, the service may have purged events that this process lacks.
# The margin allows for clock differences.
POLL_GAP_US_MAX = wire.REVOCATION_RETENTION_US // 2


class IdentityLink:
    """A service process's client for tokens, access keys and logins."""

    def __init__(
        self,
        env: Env,
        address: str,
        cluster_key: bytes,
        keyring: Keyring,
        *,
        trust: Trust | None = None,
    ) -> None:
        self._env = env
        self._link = Link(env, address, cluster_key, trust=trust)
        self.revoked = RevocationList()
        self._authenticator = Authenticator(env, keyring, self.revoked)
        self._keys = KeyCache(env.wall_us, self.revoked, self._fetch_key)
        self._issuers = KeyCache(env.wall_us, self.revoked, self._fetch_issuer)
        self._rules: dict[str, tuple[AccessRule, ...]] = {}
        self._projects: dict[str, wire.ProjectReply] = {}
        self._keyring = keyring
        self._tasks: list[asyncio.Task[None]] = []
        self._synced = asyncio.Event()
        self._purged_us = 0

    def follow_service(self, installation: Installation) -> None:
        """Connect to this node's own identity service, if the node later starts one."""
        follow_identity_service(self._link, installation)

    def start(self) -> None:
        """Connect and start following revocations and key rotations."""
        self._link.start()
        loop = asyncio.get_running_loop()
        self._tasks = [
            loop.create_task(self._follow()),
            loop.create_task(follow(self._keyring)),
        ]

    async def wait_synced(self, timeout_s: float) -> bool:
        """Wait until all revocations so far are loaded; return False on timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._synced.wait()
        return self._synced.is_set()

    def close(self) -> None:
        """Stop the background tasks and close the link."""
        for task in self._tasks:
            task.cancel()
        self._link.close()

    def verify(self, token: str) -> Identity:
        """Return a token's identity; the caller must enforce any `access_rules`.

        Raises:
            Refused: The token is invalid.
            Unavailable: The identity service has not been reached yet.
        """
        self._require_contact()
        return self._authenticator.verify(token, limited=True)

    def _require_contact(self) -> None:
        if not self._synced.is_set():
            raise Unavailable("NoIdentityService", "the identity service has not been reached yet")

    async def access_key(self, access: str, token: str = "") -> wire.KeyReply | None:
        """Look up an access key, or return None if it does not exist.

        A temporary key also requires its session `token`.

        Raises:
            Unavailable: The identity service is unreachable and no usable entry is cached.
        """
        self._require_contact()
        return await self._keys.get(access, token, allow_stale=True)

    def cached_access_key(self, access: str) -> wire.KeyReply | None:
        """Return a permanent access key if it is valid and needs no lookup, otherwise None."""
        return self._keys.peek(access)

    async def _fetch_key(self, access: str, token: str) -> wire.KeyReply | None:
        status, head = await self._call(wire.ACCESS_KEY, wire.KeyCall(access, token))
        return msgspec.msgpack.decode(head, type=wire.KeyReply) if status == wire.OK else None

    async def issuer(self, issuer: Issuer) -> wire.KeyReply | None:
        """Look up the issuer of a bearer grant, or return None if its grants have ended.

        The result is cached like an access key.

        Raises:
            Unavailable: The identity service is unreachable and no usable entry is cached.
        """
        self._require_contact()
        key = await self._issuers.get(issuer.encode(), "", allow_stale=True)
        return None if key is None or 0 < key.ends_us <= self._env.wall_us() else key

    async def _fetch_issuer(self, text: str, _token: str) -> wire.KeyReply | None:
        status, head = await self._call(wire.ISSUER, Issuer.decode(text))
        return msgspec.msgpack.decode(head, type=wire.KeyReply) if status == wire.OK else None

    async def access_rules(self, credential: str) -> tuple[AccessRule, ...]:
        """Return an application credential's access rules, which are immutable and cached.

        Raises:
            Refused: With code NotCovered, if the credential is unknown.
            Unavailable: The identity service is unreachable.
        """
        rules = self._rules.get(credential)
        if rules is None:
            status, head = await self._call(wire.ACCESS_RULES, wire.RulesCall(credential))
            if status != wire.OK:
                raise Refused("NotCovered", "the application credential is not known")
            reply = msgspec.msgpack.decode(head, type=wire.RulesReply)
            rules = tuple(AccessRule(*rule) for rule in reply.rules)
            if len(self._rules) >= CACHE_ENTRIES_MAX:
                self._rules.clear()
            self._rules[credential] = rules
        return rules

    async def domain_of(self, project_id: str) -> str:
        """Return a project's immutable domain ID, or an empty string if it is unknown.

        Raises:
            Unavailable: The identity service is unreachable.
        """
        return (await self._project(project_id)).domain_id

    async def account_number(self, project_id: str) -> str:
        """Return a project's immutable 12-digit account number, or an empty string if unknown.

        Raises:
            Unavailable: The identity service is unreachable.
        """
        return (await self._project(project_id)).account_number

    async def _project(self, project_id: str) -> wire.ProjectReply:
        cached = self._projects.get(project_id)
        if cached is not None:
            return cached
        status, head = await self._call(wire.PROJECT, wire.ProjectCall(project_id))
        if status != wire.OK:
            return wire.ProjectReply("")
        reply = msgspec.msgpack.decode(head, type=wire.ProjectReply)
        if len(self._projects) >= CACHE_ENTRIES_MAX:
            self._projects.clear()
        self._projects[project_id] = reply
        return reply

    async def ids_of(
        self, principals: tuple[wire.PrincipalName, ...]
    ) -> dict[str, tuple[str, ...]]:
        """Resolve a policy's principals to IDs, keyed by their text in the policy.

        Unknown principals are omitted.

        Raises:
            Unavailable: The identity service is unreachable.
        """
        _, head = await self._call(wire.PRINCIPALS, wire.PrincipalsCall(principals))
        return msgspec.msgpack.decode(head, type=wire.PrincipalsReply).ids

    async def login(self, user: str, key: str, source: str = "") -> wire.LoginReply | None:
        """Log in with a user name and password; return None if the login is rejected.

        `source` is the client's address.

        Raises:
            Unavailable: The identity service is unreachable.
        """
        frame_status, head = await self._call(wire.LOGIN, wire.LoginCall(user, key, source))
        if frame_status != wire.OK:
            return None
        return msgspec.msgpack.decode(head, type=wire.LoginReply)

    async def _call(self, operation: int, call: msgspec.Struct) -> tuple[int, bytes]:
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                if not self._link.up:
                    await self._link.wait_up(CALL_TIMEOUT_S / 2)
                frame = await self._link.request(operation, 0, msgspec.msgpack.encode(call))
        except TimeoutError:
            raise Unavailable(
                "NoIdentityService", "the identity service does not respond"
            ) from None
        if frame.status not in {wire.OK, wire.ABSENT}:
            raise Unavailable("NoIdentityService", "the identity service cannot be reached")
        return frame.status, frame.head

    async def _follow(self) -> None:
        """Long-poll for revocations and apply them, until cancelled."""
        synced_us = self._env.wall_us()
        while True:
            if not await self._link.wait_up(wire.POLL_S):
                continue
            wait = self._synced.is_set() and self._env.wall_us() - synced_us <= POLL_GAP_US_MAX
            call = msgspec.msgpack.encode(wire.EventsCall(self.revoked.last, wait))
            frame = await self._link.request(wire.EVENTS, 0, call)
            if frame.status != wire.OK:
                await asyncio.sleep(RETRY_S)
                continue
            reply = msgspec.msgpack.decode(frame.head, type=wire.EventsReply)
            for event in reply.events:
                self.revoked.add(Revocation(*event))
            if self._env.wall_us() - synced_us > POLL_GAP_US_MAX:
                self._keys.clear()
                self._issuers.clear()
            if reply.synced:
                synced_us = self._env.wall_us()
                self._synced.set()
            self._purge()

    def _purge(self) -> None:
        now_us = self._env.wall_us()
        if now_us - self._purged_us > PURGE_INTERVAL_US:
            self._purged_us = now_us
            self.revoked.purge_before(now_us - wire.REVOCATION_RETENTION_US)
