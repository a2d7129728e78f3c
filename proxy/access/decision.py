"""Authorization of requests on buckets and objects. Pure.

The rules apply in this order:

- An explicit deny in the bucket policy wins, except that operators of the bucket's account can
  always read and replace the policy.
- Users of the bucket's account have the permissions of their roles.
- Other callers need a policy statement or an ACL grant.

An object written by another account belongs to that account. The bucket owner may delete it, but
needs a grant to read it. Unreadable or undecidable rules deny access.

IAM users and roles have identity policies instead of Keystone roles. A deny in those policies wins.
An allow is sufficient in the account's own buckets; another account's bucket must allow the request
as well.

Reference: Amazon S3 User Guide, "How Amazon S3 authorizes a request".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import parse_qsl

from core.aws import identity_policy, policy
from core.aws.actions import ACTIONS, OBJECT, is_read_only
from core.aws.condition import OBJECT_TAG, tag_conditions
from core.aws.condition_values import principal_context
from core.aws.policy import Policy
from core.aws.principal import Principal, project_of
from core.errors import RingstackError
from proxy.access import acl, ownership
from proxy.access.ownership import FOREIGN_ATTRIBUTE
from proxy.access.public_access_block import public_access_block_of
from proxy.access.public_policy import is_public

TAGS_ATTRIBUTE = "s3:tags"
POLICY_ACTIONS = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})
# Actions that the object's owner controls. The bucket's owner controls all others.
OBJECT_OWNER_ACTIONS = frozenset(acl.OBJECT_PERMISSIONS) | {
    "s3:GetObjectAttributes",
    "s3:GetObjectTorrent",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectVersionTorrent",
}
INITIATOR_ACTIONS = frozenset({"s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"})


class AccessRequest(NamedTuple):
    """A request by `principal` to perform `action` on `key` in a bucket of `owner`.

    `action` is a name such as `s3:GetObject`. `context` holds the request's other values, by
    lower-case condition key. `owner_number` is the owner's twelve-digit account number.
    """

    principal: Principal
    action: str
    owner: str
    bucket: str
    key: str = ""
    context: Mapping[str, Sequence[str]] = {}
    # Whether the principal's identity policies, if any, allow the request.
    permitted: bool = False
    owner_number: str = ""

    @property
    def owns_bucket(self) -> bool:
        """Whether the principal's account owns the bucket. Always True for an administrator."""
        return self.principal.administrator or (
            bool(self.owner) and self.principal.account == self.owner
        )

    @property
    def uses_account_grants(self) -> bool:
        """Whether a permission granted to the principal's account extends to the principal.

        For an IAM user or role, its identity policies must allow the action. A Keystone user must
        be an administrator or an operator, or a reader if the action is read-only.
        """
        principal = self.principal
        if principal.policies is not None:
            return self.permitted
        return (
            principal.administrator
            or principal.operator
            or (principal.reader and is_read_only(self.action))
        )


class AccessDecision(NamedTuple):
    """The result of an authorization check.

    `reason` names the deciding statement, grant or rule, and is shown only to operators. `final`
    means that no other mechanism may allow the request.
    """

    allowed: bool
    reason: str
    final: bool = False


class _Finding(NamedTuple):
    """An access decision. `conclusive` is False if the object's attributes could change it."""

    decision: AccessDecision
    conclusive: bool = True


def decide(
    request: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None = None
) -> AccessDecision:
    """Decide a request from the attributes of the bucket and the object.

    `object_` is None if the object does not exist or the request involves none.

    An upload with an ACL needs two decisions: `s3:PutObject` with the replaced object, and
    `s3:PutObjectAcl` with the new object's attributes.
    """
    return _evaluate(request, bucket, object_).decision


def needs_object(request: AccessRequest, bucket: Mapping[str, str]) -> bool:
    """Return True if the object's ACL, owner or tags can change the decision.

    The object must then be read first. This is never needed for users of the bucket's account,
    unless another account was ever allowed to write or a policy uses tags.
    """
    return ACTIONS.get(request.action) == OBJECT and not _evaluate(request, bucket, None).conclusive


def _evaluate(
    request: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    action = request.action
    if action not in ACTIONS:
        return _Finding(AccessDecision(False, f"{action} is not a known action"))
    try:
        if request.principal.policies is not None:
            return _by_identity(request, bucket, object_)
        return _by_bucket(request, bucket, object_)
    except RingstackError as error:
        if _can_manage_policy(request):
            return _Finding(
                AccessDecision(True, "the bucket's operators can always replace its policy")
            )
        return _Finding(
            AccessDecision(
                False, f"the bucket's access settings are unreadable: {error}", final=True
            )
        )


def _by_identity(
    request: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    """Evaluate the principal's identity policies, then the bucket's rules."""
    context = _context(request, object_)
    result = identity_policy.evaluate(
        request.principal, request.action, _resource_name(request), context
    )
    if result.denying:
        text = f"{result.denying} of the caller's identity policies denies it"
        return _Finding(AccessDecision(False, text, final=True), not result.reads_tags)
    if not result.permitted and (
        not request.owns_bucket or len(request.principal.policies or ()) > 1
    ):
        text = "none of the caller's identity policies allows it"
        return _Finding(AccessDecision(False, text, final=True), not result.reads_tags)
    finding = _by_bucket(request._replace(permitted=result.permitted), bucket, object_)
    return finding._replace(conclusive=finding.conclusive and not result.reads_tags)


def _by_bucket(
    request: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    """Evaluate the bucket's policy, ownership and ACLs."""
    text = bucket.get(policy.ATTRIBUTE)
    if text is None:
        return _by_owner_or_grant(request, bucket, object_, None)
    bucket_policy = policy.parse(
        text, request.bucket, bucket.get(policy.PRINCIPAL_IDS_ATTRIBUTE, "{}")
    )
    finding = _by_policy(request, bucket, object_, bucket_policy)
    return finding._replace(
        conclusive=finding.conclusive and not bucket_policy.reads_tags(request.action)
    )


def _resource_name(request: AccessRequest) -> str:
    """Return the resource name that follows `arn:aws:s3:::`."""
    is_object_action = ACTIONS[request.action] == OBJECT
    return f"{request.bucket}/{request.key}" if is_object_action else request.bucket


def _can_manage_policy(request: AccessRequest) -> bool:
    principal = request.principal
    return (
        request.owns_bucket
        and (principal.operator or principal.administrator)
        and request.action in POLICY_ACTIONS
    )


def _by_policy(
    request: AccessRequest,
    bucket: Mapping[str, str],
    object_: Mapping[str, str] | None,
    bucket_policy: Policy,
) -> _Finding:
    """Evaluate a bucket policy, checking explicit denies first."""
    context = _context(request, object_)
    target = _resource_name(request)
    denying = bucket_policy.denying(request.principal, request.action, target, context)
    if denying is not None and not _can_manage_policy(request):
        return _Finding(
            AccessDecision(False, f"{denying.label} of the policy denies it", final=True)
        )
    allowing = bucket_policy.allowing(
        request.principal,
        request.action,
        target,
        context,
        uses_account_grants=request.uses_account_grants,
    )
    if (
        not request.owns_bucket
        and public_access_block_of(bucket).restrict_buckets
        and is_public(bucket_policy)
    ):
        text = (
            "the public access block denies other accounts access to a bucket with a public policy"
        )
        return _Finding(AccessDecision(False, text, final=True))
    label = None if allowing is None else allowing.label
    return _by_owner_or_grant(request, bucket, object_, label)


def _by_owner_or_grant(
    request: AccessRequest,
    bucket: Mapping[str, str],
    object_: Mapping[str, str] | None,
    allowing: str | None,
) -> _Finding:
    """Decide by ownership, policy allow or ACL.

    `allowing` is the label of the policy statement that allows the request, if any.
    """
    action, principal = request.action, request.principal
    object_owner_decides = action in OBJECT_OWNER_ACTIONS and not principal.administrator
    foreign = (
        object_owner_decides
        and object_ is not None
        and ownership.owner_of(bucket, request.owner, object_) != request.owner
    )
    if not foreign:
        conclusive = not (
            object_owner_decides and FOREIGN_ATTRIBUTE in bucket and ownership.has_acls(bucket)
        )
        if request.owns_bucket and request.uses_account_grants:
            return _Finding(
                AccessDecision(True, "the caller's account owns the bucket"), conclusive
            )
        if allowing is not None:
            return _Finding(AccessDecision(True, f"{allowing} of the policy allows it"), conclusive)
    if action in INITIATOR_ACTIONS:
        return _by_initiator(request, object_)
    if not ownership.has_acls(bucket):
        return _Finding(AccessDecision(False, "no statement of the policy allows it"))
    return _by_grant(request, bucket, object_)


def _by_initiator(request: AccessRequest, upload: Mapping[str, str] | None) -> _Finding:
    """Allow listing or aborting a multipart upload if the caller's account started it.

    S3 grants the initiator these permissions by default.
    """
    account = request.principal.account
    if not account or not request.uses_account_grants:
        return _Finding(AccessDecision(False, "no statement of the policy allows it"))
    if upload is not None and ownership.initiator_of(request.owner, upload) == account:
        return _Finding(
            AccessDecision(True, "the caller's account started the upload"), conclusive=False
        )
    return _Finding(
        AccessDecision(False, "the caller's account did not start the upload"), conclusive=False
    )


def _by_grant(
    request: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    """Decide by ACL grants and the object owner's implicit permissions."""
    action, principal = request.action, request.principal
    owns_object = (
        object_ is not None
        and request.uses_account_grants
        and bool(principal.account)
        and ownership.owner_of(bucket, request.owner, object_) == principal.account
    )
    if owns_object and action in OBJECT_OWNER_ACTIONS:
        return _Finding(
            AccessDecision(True, "the caller's account owns the object"), conclusive=False
        )
    ignore_public = public_access_block_of(bucket).ignore_acls
    if action in acl.OBJECT_PERMISSIONS:
        grants = acl.decode((object_ or {}).get(acl.ATTRIBUTE, ""))
        grant = _find_grant(
            request, grants, acl.OBJECT_PERMISSIONS[action], ignore_public=ignore_public
        )
        no_grant_can_apply = principal.anonymous and ignore_public
        return _grant_finding(grant, "object", conclusive=no_grant_can_apply)
    if action not in acl.BUCKET_PERMISSIONS:
        return _grant_finding(None, "bucket", conclusive=action not in OBJECT_OWNER_ACTIONS)
    grants = acl.decode(bucket.get(acl.ATTRIBUTE, ""))
    grant = _find_grant(
        request, grants, acl.BUCKET_PERMISSIONS[action], ignore_public=ignore_public
    )
    if grant is None or ACTIONS[action] != OBJECT:
        return _grant_finding(grant, "bucket", conclusive=True)
    # WRITE allows creating objects. Only their owners may change existing objects.
    if owns_object or (object_ is None and action == "s3:PutObject"):
        return _grant_finding(grant, "bucket", conclusive=False)
    text = "a write grant on the bucket covers new objects and objects that the caller owns"
    return _Finding(AccessDecision(False, text), conclusive=False)


def _find_grant(
    request: AccessRequest, grants: acl.Grants, permission: str, *, ignore_public: bool
) -> acl.Grant | None:
    for grant in acl.without_public(grants) if ignore_public else grants:
        if grant.includes(permission) and grant.applies_to(
            request.principal, uses_account_grants=request.uses_account_grants
        ):
            return grant
    return None


def _grant_finding(grant: acl.Grant | None, resource_type: str, *, conclusive: bool) -> _Finding:
    if grant is None:
        return _Finding(
            AccessDecision(False, "no policy statement or ACL grant allows it"), conclusive
        )
    text = f"the {resource_type}'s access control list grants {grant.permission} to {grant.grantee}"
    return _Finding(AccessDecision(True, text), conclusive)


def _context(
    request: AccessRequest, object_: Mapping[str, str] | None
) -> Mapping[str, Sequence[str]]:
    """Return the values of all policy condition keys for a request.

    Values derived from the principal, the bucket's owner and the object's tags override those in
    `request.context`.
    """
    principal = request.principal
    context = {**request.context, **principal_context(principal)}
    names = (project_of(request.owner), request.owner_number)
    context["s3:resourceaccount"] = tuple(filter(None, names))
    tags = (object_ or {}).get(TAGS_ATTRIBUTE)
    if tags:
        context.update(tag_conditions(OBJECT_TAG, parse_qsl(tags, keep_blank_values=True)))
    return context
