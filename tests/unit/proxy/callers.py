"""The callers and the store of the authorization tests."""

from __future__ import annotations

import asyncio
import json
from typing import NamedTuple
from urllib.parse import parse_qsl

from core.auth.identity import Identity as Verified
from core.aws.caller import AccessKey, Identity
from core.http.server import Request
from core.real import RealEnv
from proxy.archiving_store import ArchivingStore
from proxy.bucket_directory import BucketDirectory
from proxy.s3.app import S3Api
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from store.record import Draft, ObjectName
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator
from tests.unit.proxy.s3.signer import Signer

OWNER_ACCOUNT = "AUTH_own"
HOST = "store.example"
# Twelve-digit account numbers.
NUMBERS = {OWNER_ACCOUNT: "210987654321", "AUTH_partner": "123456789012"}


def make_identity(name: str, project: str, domain: str = "default") -> Identity:
    verified = Verified(
        user_id=f"id-{name}-{domain}",
        user_name=name,
        user_domain_id=domain,
        project_id=f"{project}-{domain}" if domain != "default" else project,
        project_name=project,
        project_domain_id=domain,
        roles=("member",),
    )
    return Identity(name, f"AUTH_{verified.project_id}", verified=verified)


CALLERS = {
    "owner": make_identity("olga", "own"),
    "other": make_identity("sam", "partner"),
    "namesake": make_identity("sam", "partner", "elsewhere"),
    "anonymous": None,
}


def policy(effect="Allow", principal="*", action="s3:*", **more):
    statement = {"Effect": effect, "Principal": principal, "Action": action, **more}
    resources = ["arn:aws:s3:::b", "arn:aws:s3:::b/*"]
    text = {"Version": "2012-10-17", "Statement": [{"Resource": resources, **statement}]}
    return {"s3:policy": json.dumps(text)}


class Store(NamedTuple):
    """Both APIs over one store, without a network."""

    store: MemoryStore
    fronts: dict[str, S3Api | SwiftApi]

    def status(
        self, api: str, caller: str, method: str, name: str = "", query: str = "", **more: str
    ) -> int:
        """Return the status of a request for an object or the container."""
        headers = {"content-length": "0", **more}
        if api == "s3":
            path = f"/b/{name}" if name else "/b"
            if CALLERS[caller] is not None:
                signer = Signer(HOST, access_key=f"KEY{caller}", secret="secret")
                headers = signer.sign(method, path, parse_qsl(query, True), headers).headers
        else:
            path = "/".join(filter(None, ("/v1", OWNER_ACCOUNT, "b", name)))
            if CALLERS[caller] is not None:
                headers["x-auth-token"] = caller
        raw = {key.encode(): value.encode() for key, value in headers.items()}
        request = Request(method, path, query, {b"host": HOST.encode(), **raw})
        request.peer = "10.1.2.3"
        request.body.complete = True
        return asyncio.run(self.fronts[api].handle(request)).status


def create_store(
    attributes: dict[str, str], object_attributes: dict[str, str] | None = None
) -> Store:
    """Return a store with a container that has these attributes and one object."""
    env = RealEnv()
    store = MemoryStore(env.wall_us, (Policy(0, "default", "replicated", replicas=3),))

    async def fill() -> None:
        await store.create_container(OWNER_ACCOUNT, "b", policy=None, change=attributes)
        await BucketDirectory(env, store).claim("b", OWNER_ACCOUNT)
        await store.put_bytes(
            ObjectName(OWNER_ACCOUNT, "b", "k"),
            b"x",
            Draft("a/b", object_attributes or {}, etag="e" * 32),
        )

    asyncio.run(fill())
    authenticator = StaticAuthenticator(
        env, RootCredentials("A", "S", "root", "key", "AUTH_root", b"k" * 32)
    )
    for name, identity in CALLERS.items():
        if identity is not None:
            authenticator.callers[name] = identity
            authenticator.keys[f"KEY{name}"] = AccessKey("secret", identity)
    authenticator.domains["AUTH_partner-elsewhere"] = "elsewhere"
    authenticator.numbers |= NUMBERS
    archiving = ArchivingStore(store, env)
    return Store(
        store,
        {
            "s3": S3Api(archiving, env, authenticator),
            "swift": SwiftApi(archiving, env, authenticator),
        },
    )
