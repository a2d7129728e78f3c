"""Object ownership: whether ACLs apply, and the owner of cross-account writes. Pure.

Reference: Amazon S3 User Guide, "Controlling ownership of objects and disabling ACLs for your
bucket".
"""

from __future__ import annotations

from collections.abc import Mapping

from core.aws.principal import Principal

ATTRIBUTE = "s3:ownership"
OWNER_ATTRIBUTE = "s3:owner"  # On objects: the owning account, if it is not the bucket's.
# On multipart uploads: the account that started the upload.
INITIATOR_ATTRIBUTE = "s3:upload-initiator"
FOREIGN_ATTRIBUTE = (
    # On buckets: set permanently once another account may have written objects.
    "s3:foreign-writes"
)
ENFORCED = "BucketOwnerEnforced"
PREFERRED = "BucketOwnerPreferred"
WRITER = "ObjectWriter"
SETTINGS = frozenset({ENFORCED, PREFERRED, WRITER})


def setting_of(bucket: Mapping[str, str]) -> str:
    """Return a bucket's ownership setting, or BucketOwnerEnforced if the value is unknown."""
    setting = bucket.get(ATTRIBUTE, WRITER)
    return setting if setting in SETTINGS else ENFORCED


def has_acls(bucket: Mapping[str, str]) -> bool:
    """Return True if ACLs are enabled for a bucket."""
    return setting_of(bucket) != ENFORCED


def owner_of(bucket: Mapping[str, str], owner: str, object_: Mapping[str, str]) -> str:
    """Return the account that owns an object in a bucket of account `owner`."""
    return object_.get(OWNER_ATTRIBUTE, owner) if has_acls(bucket) else owner


def initiator_of(owner: str, upload: Mapping[str, str]) -> str:
    """Return the account that started a multipart upload in a bucket of `owner`.

    Anonymous uploads and uploads from earlier releases record no initiator, so their owner is
    returned.
    """
    return upload.get(INITIATOR_ATTRIBUTE) or upload.get(OWNER_ATTRIBUTE, owner)


def owner_of_new_object(
    principal: Principal, bucket: Mapping[str, str], owner: str, *, full_control: bool = False
) -> str:
    """Return the account that will own an object written to a bucket of `owner`.

    `full_control` means that the request sets `bucket-owner-full-control`. Anonymous and
    administrator writes belong to the bucket's owner.
    """
    if not principal.account or principal.administrator or not has_acls(bucket):
        return owner
    if full_control and setting_of(bucket) == PREFERRED:
        return owner
    return principal.account
