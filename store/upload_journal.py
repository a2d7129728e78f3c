"""Journals of the buckets in which the sessions of a service's grant have started uploads.

A service that must abort these multipart uploads later names its grant with `GRANT_PREFIX`. The
grant's journal is an empty container in a reserved account, with one attribute for each bucket.
The proxy adds the bucket before it creates an upload, and checks afterwards that the journal is
still open. The cleanup closes the journal before it lists uploads. Therefore either the cleanup
finds an upload, or the proxy aborts it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from core.aws.caller import Identity
from core.errors import Forbidden, NotFound
from store.contract import Store

ACCOUNT = ".upload-journals"
GRANT_PREFIX = "upload-journal-"
CLOSED = "closed"
BUCKET_PREFIX = "bucket:"  # Followed by `ACCOUNT/BUCKET`.
BUCKETS_MAX = 32


class UploadCleanup(Protocol):
    """The cleanup, which `proxy.s3.upload_cleanup` implements."""

    async def __call__(self, grant: str) -> bool:
        """Abort some of a grant's uploads, and return True if none remain."""
        ...


def grant_of(identity: Identity) -> str:
    """Return the grant of a role session that has a journal, or ""."""
    grant = identity.verified.access_key if identity.verified and identity.iam.role else ""
    return grant if grant.startswith(GRANT_PREFIX) else ""


async def create(store: Store, grant: str) -> None:
    """Create a grant's journal if it is missing. Its sessions cannot start uploads without it."""
    await store.create_container(ACCOUNT, grant, policy=None, change={})


async def read_open(store: Store, grant: str) -> Mapping[str, str] | None:
    """Return the attributes of a grant's journal, or None if it is closed or deleted."""
    try:
        attributes = (await store.get_container(ACCOUNT, grant)).attributes
    except NotFound:
        return None
    return None if CLOSED in attributes else attributes


def ended() -> Forbidden:
    """Return the error for an upload whose journal is closed."""
    return Forbidden("UploadNotJournaled", "The job to which this key belongs has ended.")


async def add_bucket(store: Store, grant: str, account: str, bucket: str) -> None:
    """Record a bucket. Raise Forbidden if the journal is closed or full."""
    if (attributes := await read_open(store, grant)) is None:
        raise ended()
    if (entry := f"{BUCKET_PREFIX}{account}/{bucket}") in attributes:
        return
    if sum(name.startswith(BUCKET_PREFIX) for name in attributes) >= BUCKETS_MAX:
        text = f"A job can start multipart uploads in at most {BUCKETS_MAX} buckets."
        raise Forbidden("UploadNotJournaled", text)
    try:
        await store.update_container(ACCOUNT, grant, {entry: "1"})
    except NotFound:
        raise ended() from None
