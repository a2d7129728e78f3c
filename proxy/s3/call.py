"""The context of a verified S3 request, and response helpers for handlers."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from email.utils import formatdate
from functools import lru_cache, partial

from core.aws.accounts import Accounts, NullAccounts
from core.aws.caller import Identity
from core.aws.principal import canonical_id, project_of
from core.env import Env
from core.http.server import Body, Headers, Response, header_text
from core.limits import MIB
from proxy.authorization import AuthorizationResult
from proxy.bucket_directory import BucketDirectory, BucketLocation
from proxy.long_computation import compute
from proxy.notification.notifier import Notifier
from proxy.quota import Quotas
from proxy.replication.targets import ReplicationService
from proxy.s3.payload import Payload
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import Target
from proxy.s3.protocol.xml import ELEMENTS_MAX, Node, parse
from proxy.s3.sigv4 import Verified, iso_time
from proxy.s3.storage_class import PolicyByClass
from proxy.snapshot import Snapshot
from store.contract import Store
from store.record import OBJECTS, ObjectName

DOCUMENT_BYTES_MAX = 2 * MIB
SHORT_DOCUMENT_BYTES = 64 * 1024  # A longer document is parsed in a thread.
XML_TYPE = ("Content-Type", "application/xml")
_ACCOUNT_NUMBER = re.compile(r"[0-9]{12}\Z")


class Call:
    """The input of an S3 handler: request data, caller, bucket and store."""

    __slots__ = (
        "_snapshot",
        "accounts",
        "authorizations",
        "base_url",
        "body",
        "bucket",
        "condition_values",
        "directory",
        "env",
        "headers",
        "identity",
        "is_format_active",
        "key",
        "location",
        "method",
        "notifier",
        "peer",
        "query",
        "quotas",
        "region",
        "replicator",
        "storage_classes",
        "store",
        "tls_version",
        "verified",
    )  # fmt: skip

    def __init__(
        self,
        store: Store,
        env: Env,
        target: Target,
        *,
        identity: Identity,
        verified: Verified,
        quotas: Quotas,
        directory: BucketDirectory | None = None,
    ) -> None:
        self.store = store
        self.directory = directory or BucketDirectory(env, store)
        self.accounts: Accounts = NullAccounts()
        self.notifier: Notifier | None = None
        self.replicator: ReplicationService | None = None
        self.is_format_active: Callable[[int], bool] = bool
        self.quotas = quotas
        self.env = env
        self.bucket, self.key = target
        self.identity = identity
        self.verified = verified
        self.location = BucketLocation(identity.account, {})
        self.authorizations: list[
            AuthorizationResult
        ] = []  # The permissions granted on the addressed object.
        self._snapshot: Snapshot | None = None
        self.tls_version = ""
        self.method = ""
        self.peer = ""  # The client's address.
        self.region = ""
        self.storage_classes: PolicyByClass = {}
        self.base_url = ""  # The base URL by which the client reached the store.
        self.query: Mapping[str, str] = {}
        self.headers: Mapping[bytes, bytes] = {}
        self.condition_values: Mapping[
            str, Sequence[str]
        ] = {}  # Condition values that do not come from headers.
        self.body = Body(None, 0)

    @property
    def account(self) -> str:
        """The storage account that owns the bucket, or the caller's if there is no bucket."""
        return self.location.account

    @property
    def bucket_attributes(self) -> Mapping[str, str]:
        """Attributes of the bucket, at most a second old."""
        return self.location.attributes

    @property
    def where(self) -> ObjectName:
        """The name of the addressed object."""
        return ObjectName(self.location.account, self.bucket, self.key)

    def snapshot(self, version_id: bytes | None = None) -> Snapshot:
        """Return a `Snapshot` of the object or version that the request addresses.

        The snapshot is cached, so that authorization and the handler see the same record.
        """
        if self._snapshot is None or self._snapshot.version_id != version_id:
            self._snapshot = Snapshot(self.store, self.where, version_id)
        return self._snapshot

    def name_of(self, name: str, space: str = OBJECTS) -> ObjectName:
        """Return the full `ObjectName` for `name` in the request's bucket.

        `space` selects the namespace, such as objects or multipart upload parts.
        """
        return ObjectName(self.location.account, self.bucket, name, space)

    async def remaining_quota(self, size: int | None, *, part: bool = False) -> int | None:
        """Return the bytes that quotas still allow in the bucket, or None if unlimited.

        `size` is the size of the upload, if known.

        Raises:
            QuotaExceeded: The upload exceeds a quota.
            NotFound: The bucket is missing.
        """
        return await self.quotas.remaining_bytes(
            self.account, self.bucket, size, now_us=self.env.wall_us(), part=part
        )

    def header(self, name: bytes) -> str | None:
        """Return a header as a string, by lower-case name, or None if it is absent."""
        value = self.headers.get(name)
        return None if value is None else header_text(value)

    async def check_owner(self, expected: bytes) -> None:
        """Check x-amz-expected-bucket-owner, raising as `check_owner_of` does."""
        await self.check_owner_of(self.account, expected)

    async def check_owner_of(self, account: str, expected: bytes) -> None:
        """Raise AccessDenied unless `expected` is one of the account's identifiers.

        Raise Unavailable if the account number cannot be looked up.
        """
        name = expected.decode("latin-1")
        if name in {account, canonical_id(account), project_of(account)}:
            return
        if not _ACCOUNT_NUMBER.match(name) or name != await self.accounts.number_of(account):
            raise S3Error("AccessDenied")

    async def read_document(
        self,
        root: str,
        *,
        size_max: int = DOCUMENT_BYTES_MAX,
        elements_max: int = ELEMENTS_MAX,
        use_checksum_headers: bool = True,
    ) -> Node:
        """Read and parse the request's XML body.

        `use_checksum_headers` means that the checksums in the headers describe this body.

        Raises:
            S3Error: The XML is missing or malformed, or a digest does not match.
        """
        data = await self.read_body(size_max=size_max, use_checksum_headers=use_checksum_headers)
        if not data.strip():
            raise S3Error("MissingRequestBodyError")
        parse_data = partial(parse, data, root, elements_max=elements_max)
        is_long = len(data) > SHORT_DOCUMENT_BYTES
        return await compute(self.env, self.identity.account, parse_data, is_long=is_long)

    async def read_body(
        self, *, size_max: int = DOCUMENT_BYTES_MAX, use_checksum_headers: bool = True
    ) -> bytes:
        """Read the raw request body, checking its digests as `read_document` does."""
        payload = Payload(
            self.body,
            self.headers,
            self.verified,
            size_max=size_max,
            use_checksum_headers=use_checksum_headers,
        )
        return await payload.read_document()


def xml_response(body: bytes, headers: Headers = (), status: int = 200) -> Response:
    """Return a response with an XML body."""
    return Response(status, [XML_TYPE, *headers], body)


@lru_cache(maxsize=1024)
def _http_date(seconds: int) -> str:
    return formatdate(seconds, usegmt=True)


def http_date(microseconds: int) -> str:
    """Format a time for Last-Modified, rounded down to whole seconds."""
    return _http_date(microseconds // 1_000_000)


def xml_date(microseconds: int) -> str:
    """Format a time for XML, rounded like `http_date` so that listings and HEAD agree."""
    return iso_time(microseconds // 1_000_000)
