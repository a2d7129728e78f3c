"""Object store for console tests: the S3 and Swift APIs on the in-memory model.

Callers are authenticated by the identity service.
"""

from __future__ import annotations

from typing import cast

from msgspec import msgpack

from authd.service import Service
from authd.token.lookups import Lookups
from core.auth import identity_wire as wire
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.identity_client import IdentityLink
from core.auth.issuer import Issuer
from core.aws.authenticator import RpcAuthenticator
from core.env import Env
from core.errors import Unavailable
from core.http.client import Reply
from core.http.server import Request
from core.observability.metrics import Metrics
from core.rpc.service_server import read_response_body
from proxy.encryption.store import EncryptedStore
from proxy.replication import targets
from proxy.router import Router
from proxy.s3.app import S3Api
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from sim.plane.sim_cloud import SilentLog
from store.master_keys import FixedMasterKeys, StoredKeys
from tests.model.memory_store import MemoryStore
from tests.support.services.idle_replicator import IdleReplicator

POLICIES = (
    Policy(0, "gold", "replicated", replicas=3, is_default=True),
    Policy(1, "erasure-2-1", "erasure", data=2, parity=1, codec="zfec"),
)


class DirectLink:
    """An in-process replacement for `core.auth.identity_client.IdentityLink`.

    It has the methods that `core.aws.authenticator.RpcAuthenticator` uses.
    """

    def __init__(self, identity_service: Service) -> None:
        self._verifier = Authenticator(
            identity_service.env, identity_service.keyring, identity_service.revoked
        )
        self._lookups = Lookups(identity_service)

    def verify(self, token: str) -> Identity:
        return self._verifier.verify(token)

    async def domain_of(self, project_id: str) -> str:
        project = await self._lookups.project(msgpack.encode(wire.ProjectCall(project_id)))
        return project.domain_id if project else ""

    async def account_number(self, project_id: str) -> str:
        project = await self._lookups.project(msgpack.encode(wire.ProjectCall(project_id)))
        return project.account_number if project else ""

    async def ids_of(
        self, principals: tuple[wire.PrincipalName, ...]
    ) -> dict[str, tuple[str, ...]]:
        return (
            await self._lookups.resolve_principals(msgpack.encode(wire.PrincipalsCall(principals)))
        ).ids

    async def issuer(self, issuer: Issuer) -> wire.KeyReply | None:
        return await self._lookups.issuer(msgpack.encode(issuer))

    async def access_key(self, access: str, token: str = "") -> wire.KeyReply | None:
        return await self._lookups.access_key(msgpack.encode(wire.KeyCall(access, token)))


class ConsoleObjectStore:
    """An object store with the `call` method of `core.http.client.Client`.

    `calls` lists the requests since it was last cleared.
    """

    def __init__(self, env: Env, identity_service: Service, region: str) -> None:
        masters = FixedMasterKeys(b"m" * 32)
        model = MemoryStore(env.wall_us, POLICIES)
        store = EncryptedStore(model, env, masters, StoredKeys(model, env, masters))
        authenticator = RpcAuthenticator(cast("IdentityLink", DirectLink(identity_service)))
        apis = S3Api(store, env, authenticator, region=region), SwiftApi(store, env, authenticator)
        apis[0].replicator = cast("targets.ReplicationService", IdleReplicator(store, masters))
        self._front = Router(env, *apis, metrics=Metrics(), access=SilentLog())
        self.authenticator = authenticator
        self.model, self.traffic = model, self._front.traffic
        self.calls: list[str] = []
        self.cut_off = ""  # Requests with this header raise Unavailable.

    async def call(
        self, method: str, path: str, body: bytes = b"", *, headers: dict[str, str]
    ) -> Reply:
        """Send one request to the object store."""
        self.calls.append(f"{method} {path.partition('&X-Amz-')[0]}")
        if self.cut_off in headers:
            raise Unavailable("NoAnswer", "the object store does not answer")
        path, _, query = path.partition("?")
        request_headers = {
            name.lower().encode(): header_value.encode("latin-1")
            for name, header_value in headers.items()
        }
        request_headers.setdefault(b"host", b"localhost")
        request_headers[b"content-length"] = str(len(body)).encode()
        request = Request(method, path, query, request_headers)
        request.body.length = len(body)
        if body:
            request.body.feed(body)
        request.body.finish()
        response = await self._front.handle(request)
        response_headers = {name.lower(): value for name, value in response.headers}
        if response.length is not None:
            response_headers["content-length"] = str(response.length)
        return Reply(response.status, response_headers, await read_response_body(response))
