"""The public access block: four switches that keep a bucket from becoming public, whatever policies and lists say. Pure.

Reference: Amazon S3 User Guide, "Blocking public access to your Amazon S3 storage".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

ATTRIBUTE = "s3:public-access-block"


class PublicBlock(NamedTuple):
    """The switches, in the order of Amazon's document."""

    block_acls: bool = False  # a request that brings a public list is refused
    ignore_acls: bool = False  # grants to everybody count for nothing
    block_policy: bool = False  # a public policy is refused
    restrict_buckets: bool = False  # with a public policy, only the owner's account gets in

    def encoded(self) -> str:
        """The switches as one attribute."""
        return "".join("1" if switch else "0" for switch in self)


OFF = PublicBlock()
ALL = PublicBlock(block_acls=True, ignore_acls=True, block_policy=True, restrict_buckets=True)


def block_of(bucket: Mapping[str, str]) -> PublicBlock:
    """The switches of a bucket by its attributes; all are on when they cannot be read."""
    text = bucket.get(ATTRIBUTE)
    if text is None:
        return OFF
    if len(text) != len(OFF) or text.strip("01"):
        return ALL
    return PublicBlock(*(digit == "1" for digit in text))
