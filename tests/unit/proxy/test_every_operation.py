"""Tests for the permission that each S3 operation needs on another account's resources.

The table was written by hand from Amazon's "Required permissions for Amazon S3 API operations" and
"Access control list overview".
"""

from __future__ import annotations

import pytest

from core.aws.principal import canonical_id
from proxy.s3.protocol.route import OBJECT, OPERATIONS
from tests.unit.proxy.callers import create_store, policy

PARTNER = canonical_id("AUTH_partner")
# Columns: the operation, the required policy actions, and the equivalent bucket or object ACL
# permission.
TABLE = """
HeadBucket ListBucket bucket:READ
ListObjects ListBucket bucket:READ
ListObjectsV2 ListBucket bucket:READ
ListObjectVersions ListBucketVersions bucket:READ
ListMultipartUploads ListBucketMultipartUploads bucket:READ
DeleteBucket DeleteBucket -
GetBucketLocation GetBucketLocation -
GetBucketVersioning GetBucketVersioning -
PutBucketVersioning PutBucketVersioning -
GetBucketAcl GetBucketAcl bucket:READ_ACP
PutBucketAcl PutBucketAcl bucket:WRITE_ACP
GetBucketTagging GetBucketTagging -
PutBucketTagging PutBucketTagging -
DeleteBucketTagging PutBucketTagging -
GetBucketCors GetBucketCORS -
PutBucketCors PutBucketCORS -
DeleteBucketCors PutBucketCORS -
GetBucketWebsite GetBucketWebsite -
PutBucketWebsite PutBucketWebsite -
DeleteBucketWebsite DeleteBucketWebsite -
GetBucketLifecycleConfiguration GetLifecycleConfiguration -
PutBucketLifecycleConfiguration PutLifecycleConfiguration -
DeleteBucketLifecycle PutLifecycleConfiguration -
GetBucketEncryption GetEncryptionConfiguration -
PutBucketEncryption PutEncryptionConfiguration -
DeleteBucketEncryption PutEncryptionConfiguration -
GetBucketOwnershipControls GetBucketOwnershipControls -
PutBucketOwnershipControls PutBucketOwnershipControls -
DeleteBucketOwnershipControls PutBucketOwnershipControls -
GetPublicAccessBlock GetBucketPublicAccessBlock -
PutPublicAccessBlock PutBucketPublicAccessBlock -
DeletePublicAccessBlock PutBucketPublicAccessBlock -
GetBucketPolicyStatus GetBucketPolicyStatus -
GetBucketAccelerateConfiguration GetAccelerateConfiguration -
GetBucketLogging GetBucketLogging -
PutBucketLogging PutBucketLogging -
GetBucketNotificationConfiguration GetBucketNotification -
PutBucketNotificationConfiguration PutBucketNotification -
GetBucketRequestPayment GetBucketRequestPayment -
PutBucketRequestPayment PutBucketRequestPayment -
GetBucketReplication GetReplicationConfiguration -
PutBucketReplication PutReplicationConfiguration -
DeleteBucketReplication PutReplicationConfiguration -
GetObjectLockConfiguration GetBucketObjectLockConfiguration -
PutObjectLockConfiguration PutBucketObjectLockConfiguration -
GetObject GetObject object:READ
HeadObject GetObject object:READ
PutObject PutObject bucket:WRITE
DeleteObject DeleteObject -
CopyObject PutObject,GetObject both
GetObjectAcl GetObjectAcl object:READ_ACP
PutObjectAcl PutObjectAcl object:WRITE_ACP
GetObjectTagging GetObjectTagging -
PutObjectTagging PutObjectTagging -
DeleteObjectTagging DeleteObjectTagging -
GetObjectAttributes GetObject,GetObjectAttributes -
GetObjectRetention GetObjectRetention -
PutObjectRetention PutObjectRetention -
GetObjectLegalHold GetObjectLegalHold -
PutObjectLegalHold PutObjectLegalHold -
CreateMultipartUpload PutObject bucket:WRITE
UploadPart PutObject bucket:WRITE
UploadPartCopy PutObject,GetObject both
CompleteMultipartUpload PutObject bucket:WRITE
ListParts ListMultipartUploadParts -
AbortMultipartUpload AbortMultipartUpload -
"""
ROWS = [line.split() for line in TABLE.strip().splitlines()]
# `OWNER_ACCOUNT_ONLY` operations return 405 for other accounts, regardless of policy.
# `NOT_APPLICABLE` operations address no other account's resource, or are authorized from their
# body.
OWNER_ACCOUNT_ONLY = {"GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"}
NOT_APPLICABLE = {
    "ListBuckets",
    "CreateBucket",
    "DeleteObjects",
    "PostObject",
    "UpdateObjectEncryption",
}
CREATES_OBJECT = {
    "PutObject",
    "CopyObject",
    "CreateMultipartUpload",
    "UploadPart",
    "UploadPartCopy",
    "CompleteMultipartUpload",
}


def statuses_by_caller(
    operation: str, attributes: dict[str, str], object_attributes: dict[str, str]
) -> dict[str, int]:
    """Return each caller's status. An authorized caller may still get another error."""
    statuses = {}
    entry = OPERATIONS[operation]
    flag, _, header = entry.selector.partition(":")
    name = ("new" if operation in CREATES_OBJECT else "k") if entry.level == OBJECT else ""
    for caller in ("owner", "other", "namesake", "anonymous"):
        store = create_store(attributes, object_attributes)
        headers = {header: "/b/k"} if header else {}
        query_suffix = {"uploadId": "=none&partNumber=1", "list-type": "=2"}.get(
            flag, "=" if flag else ""
        )
        statuses[caller] = store.status(
            "s3", caller, entry.method, name, flag + query_suffix, **headers
        )
    return statuses


def allowed_callers(statuses: dict[str, int]) -> list[str]:
    assert not {500, 503}.intersection(statuses.values()), statuses
    return [caller for caller, status in statuses.items() if status not in {401, 403, 405}]


def policy_granting(*actions: str) -> dict[str, str]:
    return policy(principal={"AWS": "partner"}, action=[f"s3:{action}" for action in actions])


def acl_granting(permission: str) -> dict[str, str]:
    return {"s3:acl": f"{permission}={PARTNER}"}


def test_table_covers_every_implemented_operation() -> None:
    """The operations in `OWNER_ACCOUNT_ONLY` and `NOT_APPLICABLE` are excluded."""
    implemented = {name for name, entry in OPERATIONS.items() if entry.built}
    assert {row[0] for row in ROWS} == implemented - OWNER_ACCOUNT_ONLY - NOT_APPLICABLE


@pytest.mark.parametrize(("operation", "actions", "permission"), ROWS)
def test_each_operation_requires_its_own_permission(
    operation: str, actions: str, permission: str
) -> None:
    """No other grant allows the operation, and only the grantee gains access."""
    owner_only, owner_and_grantee = ["owner"], ["owner", "other"]
    assert allowed_callers(statuses_by_caller(operation, {}, {})) == owner_only
    policy_grant = policy_granting(*actions.split(","))
    assert allowed_callers(statuses_by_caller(operation, policy_grant, {})) == owner_and_grantee
    acls = {
        "bucket": acl_granting(
            permission.partition(":")[2] if ":" in permission else "FULL_CONTROL"
        ),
        "object": acl_granting(
            permission.partition(":")[2] if ":" in permission else "FULL_CONTROL"
        ),
    }
    expected = owner_only if permission == "-" else owner_and_grantee
    assert (
        allowed_callers(statuses_by_caller(operation, acls["bucket"], acls["object"])) == expected
    )
    if ":" in permission:  # The same grant on the other resource's ACL must not count.
        acl_resource = permission.partition(":")[0]
        full = acl_granting("FULL_CONTROL")
        wrong = ({}, full) if acl_resource == "bucket" else (full, {})
        assert allowed_callers(statuses_by_caller(operation, *wrong)) == owner_only
    assert (
        allowed_callers(
            statuses_by_caller(operation, policy_grant | acls["bucket"], acls["object"])
        )
        == owner_and_grantee
    )


@pytest.mark.parametrize("operation", sorted(OWNER_ACCOUNT_ONLY))
def test_bucket_policy_operations_are_limited_to_owner_account(operation: str) -> None:
    """Another account gets 405 even if the policy grants the action."""
    assert statuses_by_caller(operation, {}, {})["other"] == 403
    statuses = statuses_by_caller(operation, policy_granting(operation), {})
    assert statuses["other"] == 405
    assert allowed_callers(statuses) == ["owner"]
