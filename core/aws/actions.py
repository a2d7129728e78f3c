"""The actions used in permissions, and the resource type of each. Pure.

Reference: Service Authorization Reference, "Actions, resources, and condition keys for Amazon S3",
and the same pages for Amazon SQS and Amazon SNS.
"""

from __future__ import annotations

from functools import lru_cache

from core.aws.pattern import matches, wildcards

SERVICE = "service"
BUCKET = "bucket"
OBJECT = "object"
ROLE = "role"
QUEUE = "sqs"
TOPIC = "sns"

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
_QUEUE_ACTIONS = """
    AddPermission CancelMessageMoveTask ChangeMessageVisibility ChangeMessageVisibilityBatch
    CreateQueue DeleteMessage DeleteMessageBatch DeleteQueue GetQueueAttributes GetQueueUrl
    ListDeadLetterSourceQueues ListMessageMoveTasks ListQueues ListQueueTags PurgeQueue
    ReceiveMessage RemovePermission SendMessage SendMessageBatch SetQueueAttributes
    StartMessageMoveTask TagQueue UntagQueue
"""
_TOPIC_ACTIONS = """
    AddPermission ConfirmSubscription CreateTopic DeleteTopic GetDataProtectionPolicy
    GetSubscriptionAttributes GetTopicAttributes ListSubscriptions ListSubscriptionsByTopic
    ListTagsForResource ListTopics Publish PutDataProtectionPolicy Receive RemovePermission
    SetSubscriptionAttributes SetTopicAttributes Subscribe TagResource Unsubscribe UntagResource
"""

ACTIONS = (
    {"s3:ListAllMyBuckets": SERVICE}
    | {"s3:" + name: BUCKET for name in _BUCKET_ACTIONS.split()}
    | {"s3:" + name: OBJECT for name in _OBJECT_ACTIONS.split()}
)
ASSUME_ROLE = "sts:AssumeRole"
MESSAGING_ACTIONS = {
    f"{service}:{name}": service
    for service, names in ((QUEUE, _QUEUE_ACTIONS), (TOPIC, _TOPIC_ACTIONS))
    for name in names.split()
}
# All actions that a policy can name.
ALL_ACTIONS = ACTIONS | MESSAGING_ACTIONS | {ASSUME_ROLE: ROLE}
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
