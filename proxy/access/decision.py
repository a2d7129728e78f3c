"""The decision whether somebody may do something to a bucket or an object. Pure.

In this order: what a statement of the policy denies is denied, except that the operators of the bucket's account can always see and
replace the policy; those people may do what their roles allow; others need a statement of the policy or a grant of an access control
list. An object that another account wrote is that account's: the bucket's owner may delete it, and reads it by a grant only. What
cannot be read or decided is refused. Users and roles of IAM have their own policies where people have roles: what these deny is denied, what
they allow is allowed in the account's own buckets, and in another's if that allows it as well.
Reference: Amazon S3 User Guide, "How Amazon S3 authorizes a request".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import parse_qsl

from core.errors import RingstackError
from proxy.access import acl, identity_policy, ownership, policy
from proxy.access.actions import ACTIONS, OBJECT, reads
from proxy.access.condition import OBJECT_TAG, of_tags
from proxy.access.ownership import FOREIGN_ATTRIBUTE
from proxy.access.policy import Policy
from proxy.access.principal import Principal, project_of
from proxy.access.public_access_block import block_of

TAGS_ATTRIBUTE = "s3:tags"
POLICY_ACTIONS = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})
# what an object's owner decides on; all else is the bucket's
OF_OBJECT_OWNER = frozenset(acl.OF_OBJECT) | {
    "s3:GetObjectAttributes",
    "s3:GetObjectTorrent",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectVersionTorrent",
}
OF_UPLOADER = frozenset({"s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"})


class AccessRequest(NamedTuple):
    """May `principal` do `action` (`s3:GetObject`) to `key` in a bucket of the account `owner`?

    `context`: what else the request says, by condition key in lower case. `owner_number`: twelve digits that mean the owner as well.
    """

    principal: Principal
    action: str
    owner: str
    bucket: str
    key: str = ""
    context: Mapping[str, Sequence[str]] = {}
    permitted: bool = False  # by the principal's own policies, where there are any
    owner_number: str = ""

    @property
    def own(self) -> bool:
        """Whether the bucket is of the account that they work in."""
        return self.principal.administrator or (
            bool(self.owner) and self.principal.account == self.owner
        )

    @property
    def by_role(self) -> bool:
        """Whether they may do it where their account may."""
        principal = self.principal
        if principal.policies is not None:
            return self.permitted
        return (
            principal.administrator
            or principal.operator
            or (principal.reader and reads(self.action))
        )


class AccessDecision(NamedTuple):
    """`reason` names the statement, grant or rule that decided, for operators alone. `final`: nothing else may allow it."""

    allowed: bool
    reason: str
    final: bool = False


class _Finding(NamedTuple):
    """A verdict, and whether it holds whatever the object is."""

    verdict: AccessDecision
    settled: bool = True


def decide(
    question: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None = None
) -> AccessDecision:
    """Decide on the attributes of both records; without `object_`, there is no object or it is about none.

    An upload that brings an access control list asks twice: for `s3:PutObject` with the object that it replaces, and for
    `s3:PutObjectAcl` with the attributes that the new one will have.
    """
    return _find(question, bucket, object_).verdict


def needs_object(question: AccessRequest, bucket: Mapping[str, str]) -> bool:
    """Whether the object's own list, owner or tags can change the answer, so that it has to be read before.

    Never for a bucket's own people while no other account was ever allowed to write into it and no policy asks for tags.
    """
    return ACTIONS.get(question.action) == OBJECT and not _find(question, bucket, None).settled


def _find(
    question: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    action = question.action
    if action not in ACTIONS:
        return _Finding(
            AccessDecision(False, f"{action} is no action that permissions are known for")
        )
    try:
        if question.principal.policies is not None:
            return _by_person(question, bucket, object_)
        return _by_bucket(question, bucket, object_)
    except RingstackError as error:
        if _keeps_policy(question):
            return _Finding(
                AccessDecision(True, "the bucket's operators can always replace its policy")
            )
        return _Finding(
            AccessDecision(False, f"what was set for the bucket is unreadable: {error}", final=True)
        )


def _by_person(
    question: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    """What the principal's own policies say, and then whoever else has a say."""
    context = _context(question, object_)
    found = identity_policy.evaluate(
        question.principal, question.action, _target(question), context
    )
    if found.denying:
        text = f"{found.denying} of the caller's own policies denies it"
        return _Finding(AccessDecision(False, text, final=True), not found.reads_tags)
    if not found.permitted and (not question.own or len(question.principal.policies or ()) > 1):
        text = "none of the caller's own policies allows it"
        return _Finding(AccessDecision(False, text, final=True), not found.reads_tags)
    finding = _by_bucket(question._replace(permitted=found.permitted), bucket, object_)
    return finding._replace(settled=finding.settled and not found.reads_tags)


def _by_bucket(
    question: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    """What the bucket's policy says, its owner and its access control lists."""
    text = bucket.get(policy.ATTRIBUTE)
    if text is None:
        return _by_owner_or_grant(question, bucket, object_, None)
    known = policy.parse(text, question.bucket, bucket.get(policy.PEOPLE_ATTRIBUTE, "{}"))
    finding = _by_policy(question, bucket, object_, known)
    return finding._replace(settled=finding.settled and not known.reads_tags(question.action))


def _target(question: AccessRequest) -> str:
    """The resource as patterns below `arn:aws:s3:::` name it."""
    is_of_object = ACTIONS[question.action] == OBJECT
    return f"{question.bucket}/{question.key}" if is_of_object else question.bucket


def _keeps_policy(question: AccessRequest) -> bool:
    principal = question.principal
    return (
        question.own
        and (principal.operator or principal.administrator)
        and question.action in POLICY_ACTIONS
    )


def _by_policy(
    question: AccessRequest,
    bucket: Mapping[str, str],
    object_: Mapping[str, str] | None,
    known: Policy,
) -> _Finding:
    """What a policy denies comes before all else."""
    context = _context(question, object_)
    target = _target(question)
    denying = known.denying(question.principal, question.action, target, context)
    if denying is not None and not _keeps_policy(question):
        return _Finding(
            AccessDecision(False, f"{denying.label} of the policy denies it", final=True)
        )
    allowing = known.allowing(
        question.principal, question.action, target, context, by_role=question.by_role
    )
    if not question.own and block_of(bucket).restrict_buckets and policy.is_public(known):
        text = "the public access block closes a bucket with a public policy to other accounts"
        return _Finding(AccessDecision(False, text, final=True))
    label = None if allowing is None else allowing.label
    return _by_owner_or_grant(question, bucket, object_, label)


def _by_owner_or_grant(
    question: AccessRequest,
    bucket: Mapping[str, str],
    object_: Mapping[str, str] | None,
    allowing: str | None,
) -> _Finding:
    """`allowing` names the statement of the policy that allows it, if one does."""
    action, principal = question.action, question.principal
    owners_say = action in OF_OBJECT_OWNER and not principal.administrator
    foreign = (
        owners_say
        and object_ is not None
        and ownership.owner_of(bucket, question.owner, object_) != question.owner
    )
    if not foreign:
        settled = not (owners_say and FOREIGN_ATTRIBUTE in bucket and ownership.has_acls(bucket))
        if question.own and question.by_role:
            return _Finding(AccessDecision(True, "the bucket is of the caller's account"), settled)
        if allowing is not None:
            return _Finding(AccessDecision(True, f"{allowing} of the policy allows it"), settled)
    if action in OF_UPLOADER:
        return _by_initiator(question, object_)
    if not ownership.has_acls(bucket):
        return _Finding(AccessDecision(False, "no statement of the policy allows it"))
    return _by_grant(question, bucket, object_)


def _by_initiator(question: AccessRequest, upload: Mapping[str, str] | None) -> _Finding:
    """Let the initiator list and abort an upload, as S3 does by default."""
    account = question.principal.account
    if not account or not question.by_role:
        return _Finding(AccessDecision(False, "no statement of the policy allows it"))
    if upload is not None and ownership.initiator_of(question.owner, upload) == account:
        return _Finding(
            AccessDecision(True, "the caller's account started the upload"), settled=False
        )
    return _Finding(
        AccessDecision(False, "the caller's account did not start the upload"), settled=False
    )


def _by_grant(
    question: AccessRequest, bucket: Mapping[str, str], object_: Mapping[str, str] | None
) -> _Finding:
    """What access control lists give, and what the owner of an object has without any."""
    action, principal = question.action, question.principal
    holds = (
        object_ is not None
        and question.by_role
        and bool(principal.account)
        and ownership.owner_of(bucket, question.owner, object_) == principal.account
    )
    if holds and action in OF_OBJECT_OWNER:
        return _Finding(
            AccessDecision(True, "the object is of the caller's account"), settled=False
        )
    ignore_public = block_of(bucket).ignore_acls
    if action in acl.OF_OBJECT:
        grants = acl.decoded((object_ or {}).get(acl.ATTRIBUTE, ""))
        grant = _grant(question, grants, acl.OF_OBJECT[action], ignore_public=ignore_public)
        hopeless = principal.anonymous and ignore_public
        return _granted(grant, "object", settled=hopeless)
    if action not in acl.OF_BUCKET:
        return _granted(None, "bucket", settled=action not in OF_OBJECT_OWNER)
    grants = acl.decoded(bucket.get(acl.ATTRIBUTE, ""))
    grant = _grant(question, grants, acl.OF_BUCKET[action], ignore_public=ignore_public)
    if grant is None or ACTIONS[action] != OBJECT:
        return _granted(grant, "bucket", settled=True)
    # WRITE makes new objects; those that exist are changed by their owners alone
    if holds or (object_ is None and action == "s3:PutObject"):
        return _granted(grant, "bucket", settled=False)
    text = "a grant to write into the bucket reaches new objects and the caller's own"
    return _Finding(AccessDecision(False, text), settled=False)


def _grant(
    question: AccessRequest, grants: acl.Grants, permission: str, *, ignore_public: bool
) -> acl.Grant | None:
    for grant in acl.without_public(grants) if ignore_public else grants:
        if grant.gives(permission) and grant.reaches(question.principal, by_role=question.by_role):
            return grant
    return None


def _granted(grant: acl.Grant | None, whose: str, *, settled: bool) -> _Finding:
    if grant is None:
        return _Finding(AccessDecision(False, "no statement and no grant allows it"), settled)
    text = f"the {whose}'s access control list grants {grant.permission} to {grant.grantee}"
    return _Finding(AccessDecision(True, text), settled)


def context_of(principal: Principal) -> dict[str, Sequence[str]]:
    """What conditions may ask about a caller."""
    name = "" if principal.role else principal.user
    if principal.policies is not None:
        name = name.rpartition("/")[2]  # the path before it is part of the ARN alone
    return {
        "aws:principalarn": principal.arns,
        "aws:principalaccount": principal.accounts,
        "aws:username": (name,) if name else (),
        "aws:userid": (principal.user_id or policy.NOBODY,),
    }


def _context(
    question: AccessRequest, object_: Mapping[str, str] | None
) -> Mapping[str, Sequence[str]]:
    """All that conditions may ask for. What is known of the caller and the object is never taken from the request."""
    principal = question.principal
    context = {**question.context, **context_of(principal)}
    names = (project_of(question.owner), question.owner_number)
    context["s3:resourceaccount"] = tuple(filter(None, names))
    tags = (object_ or {}).get(TAGS_ATTRIBUTE)
    if tags:
        context.update(of_tags(OBJECT_TAG, parse_qsl(tags, keep_blank_values=True)))
    return context
