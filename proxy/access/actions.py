"""The S3 actions used in permissions, and the resource type of each. Pure.

Reference: Service Authorization Reference, "Actions, resources, and condition keys for Amazon S3".
"""

from __future__ import annotations

from functools import lru_cache

from proxy.access.pattern import matches, wildcards

SERVICE = "service"
BUCKET = "bucket"
OBJECT = "object"
ROLE = "role"

_BUCKET_ACTIONS = """
    CreateBucket CreateBucketMetadataTableConfiguration DeleteBucket
    DeleteBucketMetadataTableConfiguration DeleteBucketPolicy DeleteBucketWebsite
    GetAccelerateConfiguration GetAnalyticsConfiguration GetBucketAbac GetBucketAcl GetBucketCORS
    GetBucketLocation GetBucketLogging GetBucketMetadataTableConfiguration GetBucketNotification
    GetBucketObjectLockConfiguration GetBucketOwnershipControls GetBucketPolicy
    GetBucketPolicyStatus GetBucketPublicAccessBlock GetBucketRequestPayment GetBucketTagging
    GetBucketVersioning GetBucketWebsite GetEncryptionConfiguration
    GetIntelligentTieringConfiguration GetInventoryConfiguration GetLifecycleConfiguration
    GetMetricsConfiguration GetReplicationConfiguration ListBucket ListBucketMultipartUploads
    ListBucketVersions PutAccelerateConfiguration PutAnalyticsConfiguration PutBucketAbac
    PutBucketAcl PutBucketCORS PutBucketLogging PutBucketNotification
    PutBucketObjectLockConfiguration PutBucketOwnershipControls PutBucketPolicy
    PutBucketPublicAccessBlock PutBucketRequestPayment PutBucketTagging PutBucketVersioning
    PutBucketWebsite PutEncryptionConfiguration PutIntelligentTieringConfiguration
    PutInventoryConfiguration PutLifecycleConfiguration PutMetricsConfiguration
    PutReplicationConfiguration UpdateBucketMetadataInventoryTableConfiguration
    UpdateBucketMetadataJournalTableConfiguration
"""
_OBJECT_ACTIONS = """
    AbortMultipartUpload BypassGovernanceRetention DeleteObject DeleteObjectTagging
    DeleteObjectVersion DeleteObjectVersionTagging GetObject GetObjectAcl GetObjectAttributes
    GetObjectLegalHold GetObjectRetention GetObjectTagging GetObjectTorrent GetObjectVersion
    GetObjectVersionAcl GetObjectVersionAttributes GetObjectVersionForReplication
    GetObjectVersionTagging GetObjectVersionTorrent InitiateReplication ListMultipartUploadParts
    ObjectOwnerOverrideToBucketOwner PutObject PutObjectAcl PutObjectLegalHold PutObjectRetention
    PutObjectTagging PutObjectVersionAcl PutObjectVersionTagging ReplicateDelete ReplicateObject
    ReplicateTags RestoreObject UpdateObjectEncryption
"""

ACTIONS = (
    {"s3:ListAllMyBuckets": SERVICE}
    | {"s3:" + name: BUCKET for name in _BUCKET_ACTIONS.split()}
    | {"s3:" + name: OBJECT for name in _OBJECT_ACTIONS.split()}
)
ASSUME_ROLE = "sts:AssumeRole"
ALL_ACTIONS = ACTIONS | {ASSUME_ROLE: ROLE}  # All actions that a policy can name.
_BY_LOWER_NAME = {action.lower(): action for action in ALL_ACTIONS}


def is_read_only(action: str) -> bool:
    """Return True if the action is read-only."""
    return action.startswith(("s3:Get", "s3:List"))


@lru_cache(maxsize=1024)
def matching_actions(pattern: str) -> frozenset[str]:
    """Return the actions that match a policy's `Action` pattern, ignoring case.

    The set is empty if no action matches.
    """
    action_pattern = wildcards(pattern.lower())
    return frozenset(
        action for lower, action in _BY_LOWER_NAME.items() if matches(action_pattern, lower)
    )
