"""Creation of the initial users and buckets through the cloud's own APIs.

A record lists the names that have been handled. A later start therefore neither changes a resource
nor recreates one that the operator has deleted, but it completes an interrupted creation.
"""

from __future__ import annotations

import asyncio
import hmac
import html
import json
import re
import time
from urllib.parse import urlencode, urlsplit

import click
import msgspec

from core.aws.s3_signature import Account, headers_for
from core.errors import Conflict, Refused, Unavailable
from core.http.client import Client, Reply
from core.installation import INITIAL_RECORD, Installation, local_url
from core.real import write_durably
from core.rpc.mtls import Trust
from ringstack.cli.api_client import Body, OpenStack, ensure_access_key
from ringstack.settings.initial import Bucket, Initial, User

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
READ = ("GetObject*", "ListBucket*", "GetBucketLocation", "GetBucketVersioning")
WRITE = (
    *READ,
    *("PutObject", "PutObjectTagging", "DeleteObject", "DeleteObjectTagging"),
    *("AbortMultipartUpload", "ListMultipartUploadParts"),
)


def _warn(text: str) -> None:
    click.echo(f"warning: {text}", err=True)


class InitialResources:
    """The requested users and buckets of an existing data directory.

    `pending` holds those that remain to be created, by label. The constructor warns about the
    requests that have no effect.
    """

    def __init__(self, installation: Installation, initial: Initial) -> None:
        self._installation, self._path = installation, installation.data / INITIAL_RECORD
        self._admin, self._secrets = initial.admin, installation.secrets()
        document = self._path.read_bytes() if self._path.exists() else b"{}"
        # The digest of each handled entry. It is empty while the creation is incomplete.
        self._digests = msgspec.json.decode(document, type=dict[str, str])
        # Users come first, because a bucket policy may name them.
        requested: dict[str, User | Bucket] = {f"user {user.name}": user for user in initial.users}
        requested |= {f"bucket {bucket.name}": bucket for bucket in initial.buckets}
        for label, digest in list(self._digests.items()):
            if label not in requested and not digest:
                self._record(label, None)
            elif label in requested and digest not in {"", self._digest(requested[label])}:
                _warn(f"the initial {label} exists, so its changed entry is ignored: use the API")
        if initial.admin.password not in {None, self._secrets.key}:
            _warn("the initial password applies only to a new cloud: use `ringstack password`")
        self.pending = {
            label: item for label, item in requested.items() if not self._digests.get(label)
        }
        # Each node has its own record, so another node would recreate a user that was deleted.
        is_member = self.pending and installation.config().cluster_listen
        if is_member and len(Trust(installation.identity).membership().members) > 1:
            _warn(f"a cloud with several nodes ignores the initial {', '.join(self.pending)}")
            self.pending = {}

    def _digest(self, resource: User | Bucket) -> str:
        return hmac.digest(self._secrets.cluster_key, msgspec.json.encode(resource), "sha256").hex()

    def create(self) -> None:
        """Create the pending resources in the running cloud.

        Raises:
            Refused: The cloud rejected an entry, or the chosen keys are not the administrator's.
            Unavailable: An API is down.
        """
        chosen = self._admin.access_key, self._admin.secret_key
        stored = self._secrets.access_key, self._secrets.secret_key
        has_other_keys = chosen not in {(None, None), stored}
        if self.pending or has_other_keys:
            asyncio.run(self._create_all(has_other_keys=has_other_keys))

    async def _create_all(self, *, has_other_keys: bool) -> None:
        self._cloud, config = OpenStack(self._installation), self._installation.config()
        await self._cloud.log_in()
        keys = await ensure_access_key(
            self._cloud, self._admin.access_key or self._secrets.access_key
        )
        if has_other_keys and keys != (self._admin.access_key, self._admin.secret_key):
            raise Conflict(
                "OtherKeys",
                f"the cloud in {self._installation.data} has other administrator keys: restore or "
                "remove the chosen keys. To change a key, first create the new one in the console",
            )
        self._account = Account(*keys, config.region)
        self._url = local_url(config, config.object_port)
        for label, resource in self.pending.items():
            try:
                if label not in self._digests and await self._exists(resource):
                    _warn(f"the initial {label} exists already, and stays unchanged")
                elif isinstance(resource, User):
                    self._record(label, "")
                    await self._create_user(resource)
                else:
                    self._record(label, "")
                    await self._create_bucket(resource)
            except Refused as error:
                text = f"cannot create the initial {label}: {error.message}"
                raise Refused("BadInitial", text) from None
            self._record(label, self._digest(resource))

    def _record(self, label: str, digest: str | None) -> None:
        if digest is None:
            del self._digests[label]
        else:
            self._digests[label] = digest
        write_durably(self._path, msgspec.json.encode(self._digests))

    async def _exists(self, resource: User | Bucket) -> bool:
        if isinstance(resource, User):
            reply = await self._iam("GetUser", UserName=resource.name)
        else:  # Without the project, the name could resolve to the bucket of another project.
            name = f"{self._cloud.project_id}%3A{resource.name}"
            reply = await self._send("GET", name, "max-keys=1")
        return reply.status != 404 and bool(_checked(reply))

    async def _create_bucket(self, bucket: Bucket) -> None:
        if not await self._exists(bucket):
            _checked(await self._send("PUT", bucket.name))
        if bucket.versioned:
            _checked(await self._send("PUT", bucket.name, "versioning=", VERSIONING))
        policy = bucket.policy
        if bucket.public:
            _checked(await self._send("DELETE", bucket.name, "publicAccessBlock="))
            policy = _policy(("GetObject",), [f"{bucket.name}/*"], Principal="*")
        if policy:
            _checked(await self._send("PUT", bucket.name, "policy=", policy.encode()))

    async def _create_user(self, user: User) -> None:
        action = "GetUser" if await self._exists(user) else "CreateUser"
        user_id = _element(_checked(await self._iam(action, UserName=user.name)), "UserId")
        policies = {"initial": user.policy} if user.policy else {}
        for name, actions, buckets in (("read", READ, user.read), ("write", WRITE, user.write)):
            if buckets:
                paths = [bucket + suffix for bucket in buckets for suffix in ("", "/*")]
                policies[f"initial-{name}"] = _policy(actions, paths)
        for name in {"initial", "initial-read", "initial-write"} - policies.keys():
            # A failed attempt with another entry may have left this policy.
            reply = await self._iam("DeleteUserPolicy", UserName=user.name, PolicyName=name)
            if reply.status != 404:
                _checked(reply)
        for name, policy in policies.items():
            _checked(
                await self._iam(
                    "PutUserPolicy", UserName=user.name, PolicyName=name, PolicyDocument=policy
                )
            )
        listing = await self._cloud.call("GET", f"/identity/v3/users/{user_id}/credentials/OS-EC2")
        if all(key["access"] != user.access_key for key in listing["credentials"]):
            await add_access_key(self._cloud, user_id, user.access_key, user.secret_key)

    async def _iam(self, action: str, **parameters: str) -> Reply:
        form = urlencode({"Action": action, "Version": "2010-05-08", **parameters})
        return await self._send("POST", "", body=form.encode())

    async def _send(self, method: str, bucket: str, query: str = "", body: bytes = b"") -> Reply:
        """Send a signed request to a bucket, or to IAM if `bucket` is empty."""
        account = self._account._replace(service="s3" if bucket else "iam")
        host, path, now_us = urlsplit(self._url).netloc, f"/{bucket}", time.time_ns() // 1000
        headers = headers_for(account, method, host, path, query=query, body=body, now_us=now_us)
        if not bucket:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        return await Client(self._url).call(method, f"{path}?{query}", body, headers=headers)


async def add_access_key(cloud: OpenStack, user_id: str, access_key: str, secret_key: str) -> None:
    """Give a user a chosen key for the administrator's project, or raise Conflict if it exists."""
    credential: Body = {"type": "ec2", "user_id": user_id, "project_id": cloud.project_id}
    credential["blob"] = json.dumps({"access": access_key, "secret": secret_key})
    credential["created_us"] = time.time_ns() // 1000
    try:
        await cloud.call("POST", "/identity/v3/credentials", {"credential": credential})
    except Conflict:
        raise Conflict(
            "KeyInUse", f"the access key {access_key} is in use: choose another"
        ) from None


def _policy(actions: tuple[str, ...], paths: list[str], **members: str) -> str:
    statement = {
        "Effect": "Allow",
        "Action": [f"s3:{action}" for action in actions],
        "Resource": [f"arn:aws:s3:::{path}" for path in paths],
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | members]})


def _element(reply: Reply, name: str) -> str:
    match = re.search(f"<{name}>([^<]*)<", reply.body.decode(errors="replace"))
    return html.unescape(match[1]) if match else ""


def _checked(reply: Reply) -> Reply:
    if reply.status >= 300:
        error = Unavailable if reply.status >= 500 else Refused
        raise error("BadInitial", _element(reply, "Message") or f"HTTP status {reply.status}")
    return reply
