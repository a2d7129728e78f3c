"""The public access block: four settings that override public policies and ACLs. Pure.

Reference: Amazon S3 User Guide, "Blocking public access to your Amazon S3 storage".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

ATTRIBUTE = "s3:public-access-block"


class PublicAccessBlock(NamedTuple):
    """The four settings, in the order of Amazon's configuration document."""

    block_acls: bool = False  # Reject requests that set a public ACL.
    ignore_acls: bool = False  # Ignore public ACL grants.
    block_policy: bool = False  # Reject public policies.
    restrict_buckets: bool = False  # If the policy is public, admit only the owner's account.

    def encoded(self) -> str:
        """Encode the settings as an attribute value."""
        return "".join("1" if enabled else "0" for enabled in self)


OFF = PublicAccessBlock()
ALL = PublicAccessBlock(block_acls=True, ignore_acls=True, block_policy=True, restrict_buckets=True)


def public_access_block_of(bucket: Mapping[str, str]) -> PublicAccessBlock:
    """Return a bucket's settings. If the attribute is unreadable, all are enabled."""
    text = bucket.get(ATTRIBUTE)
    if text is None:
        return OFF
    if len(text) != len(OFF) or text.strip("01"):
        return ALL
    return PublicAccessBlock(*(digit == "1" for digit in text))
