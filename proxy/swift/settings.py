"""Mapping of container PUT and POST headers to S3 policy actions. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

# As in S3, only users of the container's account may perform this action.
GRANT_ACCESS_ACTION = "s3:PutBucketPolicy"
_ACTIONS = (
    (re.compile(rb"x-(remove-)?container-(read|write)"), "s3:PutBucketAcl"),
    (re.compile(rb"x-(remove-)?container-meta-temp-url-key(-2)?"), GRANT_ACCESS_ACTION),
    (re.compile(rb"x-(remove-)?container-meta-access-control-.*"), "s3:PutBucketCORS"),
    (re.compile(rb"x-(remove-)?container-meta-web-.*"), "s3:PutBucketWebsite"),
    (re.compile(rb"x-(remove-)?container-meta-.*"), "s3:PutBucketTagging"),
    (
        re.compile(rb"x-versions-enabled|x-(remove-)?(versions|history)-location"),
        "s3:PutBucketVersioning",
    ),
)

# These name another container of the account, which receives replaced objects and restores them.
_ARCHIVES = frozenset({b"x-versions-location", b"x-history-location"})


def actions_of(headers: Iterable[bytes]) -> frozenset[str]:
    """Return the policy actions needed to set these container headers (lower-case names)."""
    required = set()
    for name in headers:
        for pattern, action in _ACTIONS:
            if pattern.fullmatch(name):
                required.add(action)
                break
        if name in _ARCHIVES:
            required.add(GRANT_ACCESS_ACTION)
    return frozenset(required)
