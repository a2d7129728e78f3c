"""A service's line to the identity service: revocations as they happen, and the few look-ups a token cannot answer.

While the identity service is down, what is known goes on counting: tokens are verified, access keys that were
used lately sign. Before the first contact nothing counts, because a token may have been revoked.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from typing import NamedTuple

import msgspec

from core.auth import identity_wire as wire
from core.auth.access_rules import AccessRule
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring, follow
from core.auth.revocation import Revocation, RevocationList
from core.env import Env
from core.errors import Refused, Unavailable
from core.rpc.link import Link
from core.rpc.mtls import Trust

log = logging.getLogger("ringstack.identity")

ASK_TIMEOUT_S = 10.0
RETRY_S = 0.1
KEYS_MAX = 10_000
KEY_FRESH_US = 300_000_000  # asked for again after this, when there is somebody to ask
ABSENT_FRESH_US = 1_000_000
FORGET_EVERY_US = 600_000_000


class _Known(NamedTuple):
    key: wire.KeyReply | None
    asked_us: int


class IdentityLink:
    """Tokens, access keys and log-ins for one service process."""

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
        self._keys: dict[str, _Known] = {}
        self._rules: dict[str, tuple[AccessRule, ...]] = {}
        self._projects: dict[str, wire.ProjectReply] = {}
        self._keyring = keyring
        self._tasks: list[asyncio.Task[None]] = []
        self._synced = asyncio.Event()
        self._forgot_us = 0

    def start(self) -> None:
        """Begin following."""
        self._link.start()
        loop = asyncio.get_running_loop()
        self._tasks = [
            loop.create_task(self._follow()),
            loop.create_task(follow(self._keyring)),
        ]

    async def wait_synced(self, timeout_s: float) -> bool:
        """Wait until all revocations so far are known; False when that took too long."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._synced.wait()
        return self._synced.is_set()

    def close(self) -> None:
        """Stop following."""
        for task in self._tasks:
            task.cancel()
        self._link.close()

    def verify(self, token: str) -> Identity:
        """The identity of a token; if it is limited, its `access_rules` are the caller's to ask.

        Raises Refused, or Unavailable before the first contact.
        """
        self._need_contact()
        return self._authenticator.verify(token, limited=True)

    def _need_contact(self) -> None:
        if not self._synced.is_set():
            raise Unavailable("NoIdentityService", "the identity service has not been reached yet")

    async def access_key(self, access: str, token: str = "") -> wire.KeyReply | None:
        """An access key, with its session token if it is a temporary one; None when there is none. Raises Unavailable."""
        self._need_contact()
        name = f"{access}/{hashlib.sha256(token.encode()).hexdigest()}" if token else access
        known = self._keys.get(name)
        if known is not None and self._fresh(known):
            return known.key
        try:
            frame_status, head = await self._ask(wire.ACCESS_KEY, wire.KeyCall(access, token))
        except Unavailable:
            if known is not None and known.key and not self._withdrawn(known.key):
                return known.key
            raise
        key = None
        if frame_status == wire.OK:
            key = msgspec.msgpack.decode(head, type=wire.KeyReply)
        if len(self._keys) >= KEYS_MAX:
            self._keys.clear()
        self._keys[name] = _Known(key, self._env.wall_us())
        return key

    def _fresh(self, known: _Known) -> bool:
        age_us = abs(self._env.wall_us() - known.asked_us)
        if known.key is None:
            return age_us < ABSENT_FRESH_US
        changed = self.revoked.superseded(known.key.identity)
        return age_us < KEY_FRESH_US and not changed and not self._withdrawn(known.key)

    def _withdrawn(self, key: wire.KeyReply) -> bool:
        """Whether something that a key could do has ended. The session of a role ends with the key of who has assumed it.

        A change of an account's policies concerns nobody whose roles say what they may do.
        """
        known = self.revoked
        return (
            known.revoked(key.identity)
            or (key.parent is not None and known.revoked(key.parent))
            or (key.policies is not None and known.superseded(key.identity))
        )

    async def access_rules(self, credential: str) -> tuple[AccessRule, ...]:
        """The access rules of an application credential. They never change, so they are asked for once.

        Raises Refused("NotCovered") when the credential is not known, Unavailable.
        """
        rules = self._rules.get(credential)
        if rules is None:
            status, head = await self._ask(wire.ACCESS_RULES, wire.RulesCall(credential))
            if status != wire.OK:
                raise Refused("NotCovered", "the application credential is not known")
            reply = msgspec.msgpack.decode(head, type=wire.RulesReply)
            rules = tuple(AccessRule(*rule) for rule in reply.rules)
            if len(self._rules) >= KEYS_MAX:
                self._rules.clear()
            self._rules[credential] = rules
        return rules

    async def domain_of(self, project_id: str) -> str:
        """Id of the domain of a project, which never changes; "" when there is no such project. Raises Unavailable."""
        return (await self._project(project_id)).domain_id

    async def account_number(self, project_id: str) -> str:
        """The twelve digits of a project, which never change; "" when there is no such project. Raises Unavailable."""
        return (await self._project(project_id)).account_number

    async def _project(self, project_id: str) -> wire.ProjectReply:
        known = self._projects.get(project_id)
        if known is not None:
            return known
        status, head = await self._ask(wire.PROJECT, wire.ProjectCall(project_id))
        if status != wire.OK:
            return wire.ProjectReply("")
        found = msgspec.msgpack.decode(head, type=wire.ProjectReply)
        if len(self._projects) >= KEYS_MAX:
            self._projects.clear()
        self._projects[project_id] = found
        return found

    async def ids_of(self, named: tuple[wire.PrincipalName, ...]) -> dict[str, tuple[str, ...]]:
        """Ids of those whom a policy names, by its words; who is missing is nobody. Raises Unavailable."""
        _, head = await self._ask(wire.PEOPLE, wire.PeopleCall(named))
        return msgspec.msgpack.decode(head, type=wire.PeopleReply).ids

    async def login(self, user: str, key: str, source: str = "") -> wire.LoginReply | None:
        """Log in by name and password from an address; None when refused. Raises Unavailable."""
        frame_status, head = await self._ask(wire.LOGIN, wire.LoginCall(user, key, source))
        if frame_status != wire.OK:
            return None
        return msgspec.msgpack.decode(head, type=wire.LoginReply)

    async def _ask(self, operation: int, call: msgspec.Struct) -> tuple[int, bytes]:
        try:
            async with asyncio.timeout(ASK_TIMEOUT_S):
                if not self._link.up:
                    await self._link.wait_up(ASK_TIMEOUT_S / 2)
                frame = await self._link.ask(operation, 0, msgspec.msgpack.encode(call))
        except TimeoutError:
            raise Unavailable("NoIdentityService", "the identity service does not answer") from None
        if frame.status not in {wire.OK, wire.ABSENT}:
            raise Unavailable("NoIdentityService", "the identity service cannot be reached")
        return frame.status, frame.head

    async def _follow(self) -> None:
        """Apply revocations as they come, for ever."""
        while True:
            if not await self._link.wait_up(wire.POLL_S):
                continue
            call = msgspec.msgpack.encode(wire.EventsCall(self.revoked.last, self._synced.is_set()))
            frame = await self._link.ask(wire.EVENTS, 0, call)
            if frame.status != wire.OK:
                await asyncio.sleep(RETRY_S)
                continue
            reply = msgspec.msgpack.decode(frame.head, type=wire.EventsReply)
            for event in reply.events:
                self.revoked.add(Revocation(*event))
            if reply.synced:
                self._synced.set()
            self._forget()

    def _forget(self) -> None:
        now_us = self._env.wall_us()
        if now_us - self._forgot_us > FORGET_EVERY_US:
            self._forgot_us = now_us
            self.revoked.forget_before(now_us - wire.REVOCATION_KEPT_US)
