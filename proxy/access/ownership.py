"""Object ownership: whether a bucket has access control lists, and whose an object is that another account writes. Pure.

Reference: Amazon S3 User Guide, "Controlling ownership of objects and disabling ACLs for your bucket".
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.access.principal import Principal

ATTRIBUTE = "s3:ownership"
OWNER_ATTRIBUTE = "s3:owner"  # of objects: the account that has it, when that is not the bucket's
INITIATOR_ATTRIBUTE = "s3:upload-initiator"  # of multipart uploads: the account that started it
FOREIGN_ATTRIBUTE = (
    "s3:foreign-writes"  # of buckets: set for good once another account may have written into it
)
ENFORCED = "BucketOwnerEnforced"
PREFERRED = "BucketOwnerPreferred"
WRITER = "ObjectWriter"
SETTINGS = frozenset({ENFORCED, PREFERRED, WRITER})


def setting_of(bucket: Mapping[str, str]) -> str:
    """The setting of a bucket by its attributes; one that nobody knows is the strictest."""
    setting = bucket.get(ATTRIBUTE, WRITER)
    return setting if setting in SETTINGS else ENFORCED


def has_acls(bucket: Mapping[str, str]) -> bool:
    """Whether access control lists count in a bucket."""
    return setting_of(bucket) != ENFORCED


def owner_of(bucket: Mapping[str, str], owner: str, object_: Mapping[str, str]) -> str:
    """The account that an object belongs to, `owner` being the bucket's."""
    return object_.get(OWNER_ATTRIBUTE, owner) if has_acls(bucket) else owner


def initiator_of(owner: str, upload: Mapping[str, str]) -> str:
    """Return the account that started a multipart upload in a bucket of the account `owner`.

    Anonymous uploads and those from earlier releases name no initiator; their owner is returned.
    """
    return upload.get(INITIATOR_ATTRIBUTE) or upload.get(OWNER_ATTRIBUTE, owner)


def owner_of_new(
    principal: Principal, bucket: Mapping[str, str], owner: str, *, full_control: bool = False
) -> str:
    """The account that will have what somebody writes into a bucket of `owner`.

    `full_control`: the request asks for `bucket-owner-full-control`. What nobody signed for belongs to the bucket's owner, and so
    does what an administrator writes.
    """
    if not principal.account or principal.administrator or not has_acls(bucket):
        return owner
    if full_control and setting_of(bucket) == PREFERRED:
        return owner
    return principal.account
