"""The IAM policy of a scoped S3 access key, and the roles that limit it. Pure.

The identity service writes the policy, and the object store evaluates it like any IAM policy.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

# Keystone roles that may write, and that may read, the buckets of their project.
OPERATOR_ROLES = frozenset({"admin", "manager", "member", "swiftoperator"})
READER_ROLES = frozenset({"reader"})
MEMBER_ROLES = OPERATOR_ROLES - {"swiftoperator"}  # These may also use queues and topics.
STACK_USER_ROLE = "heat_stack_user"  # See `authd.stack_users`.
STACK_USER_DOMAIN_ID = "ringstack-stack-users"

_ARN_PREFIX = "arn:aws:s3:::"
_READ_ACTIONS = ("s3:Get*", "s3:List*")
# None of these actions changes a policy, an ACL or a bucket setting. DeleteBucket is missing,
# because it deletes the bucket's policy. rclone calls CreateBucket even for an existing bucket.
_WRITE_ACTIONS = (
    "s3:AbortMultipartUpload",
    "s3:CreateBucket",
    "s3:DeleteObject",
    "s3:DeleteObjectTagging",
    "s3:DeleteObjectVersion",
    "s3:DeleteObjectVersionTagging",
    "s3:PutObject",
    "s3:PutObjectTagging",
    "s3:PutObjectVersionTagging",
    "s3:RestoreObject",
)


def scope_policy(project_id: str, buckets: Sequence[str] | None, *, may_write: bool) -> str:
    """Return the policy that allows access to `buckets` of a project, or to all for None.

    The bucket names must contain no wildcards or policy variables.
    """
    resources = ["*"]
    if buckets is not None:
        resources = [f"{_ARN_PREFIX}{name}{suffix}" for name in buckets for suffix in ("", "/*")]
    statement = {
        "Effect": "Allow",
        "Action": _READ_ACTIONS + _WRITE_ACTIONS if may_write else _READ_ACTIONS,
        "Resource": resources,
        "Condition": {"StringEquals": {"s3:ResourceAccount": project_id}},
    }
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statement}).decode()


def buckets_in(policy: str) -> tuple[str, ...] | None:
    """Return the sorted bucket names in a result of `scope_policy`, or None for all buckets."""
    resources = msgspec.json.decode(policy)["Statement"]["Resource"]
    if resources == ["*"]:
        return None
    return tuple(sorted(arn.removeprefix(_ARN_PREFIX) for arn in resources if "/" not in arn))
