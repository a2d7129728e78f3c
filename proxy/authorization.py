"""Container-level authorization, shared by the S3 and Swift APIs.

The container's policy, ACLs, object ownership and public access block decide first
(`proxy.access`). If they neither allow nor explicitly deny a request, the container's Swift ACLs
may allow it.

In an unrestricted container, a request from its own account costs one attribute lookup. An object
is read first only if it can change the result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from core.aws import policy
from core.aws.accounts import Accounts
from core.aws.actions import is_read_only
from core.aws.caller import Identity
from core.aws.condition import UNKNOWN
from core.cooperative_yield import yield_to_others
from core.errors import NotFound, Refused
from core.fair_lock import REQUESTER
from core.observability.trace import note
from proxy.access import container_acl, ownership
from proxy.access.decision import AccessDecision, AccessRequest, decide, needs_object
from proxy.access.public_access_block import public_access_block_of
from proxy.archive_names import ARCHIVE, ARCHIVE_ROWS_MAX, STACK, archive_of, prefix_of
from proxy.bucket_directory import BucketLocation
from proxy.snapshot import Snapshot
from store.contract import Check, Store
from store.record import UPLOADS, ListQuery, ObjectName, ObjectRecord

Context = Mapping[str, Sequence[str]]

# Container attributes that can restrict even users of the container's own account.
RESTRICTING_ATTRIBUTES = frozenset({policy.ATTRIBUTE, ownership.FOREIGN_ATTRIBUTE, ARCHIVE})
# Evaluating longer policies can take milliseconds, for each of a bulk request's thousand keys.
SHORT_POLICY_CHARS = 2048
# Condition values for a listing whose parameters the request does not choose.
LISTING_UNKNOWN = {"s3:prefix": (UNKNOWN,), "s3:delimiter": (UNKNOWN,), "s3:max-keys": (UNKNOWN,)}
# Actions that Swift read and write ACLs grant. They never cover an older version.
ACL_READ_ACTIONS = frozenset({"s3:GetObject", "s3:ListBucket"})
ACL_WRITE_ACTIONS = frozenset({"s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"})


class AccessRequester(NamedTuple):
    """The caller and request details needed for authorization.

    `context` is called only if a policy applies.
    """

    identity: Identity
    referer: str
    context: Callable[[], Context]
    accounts: Accounts


class AuthorizationResult(NamedTuple):
    """An authorization result, with the inputs needed to repeat the check at commit time.

    Attributes:
        allowed: The overall result.
        decision: The result of the S3 rules alone: policies, ownership and S3 ACLs.
        by_fallback: A Swift ACL allows the request. An explicit deny in `decision` still wins.
        depends_on_object: The result could change if the object's record changes.
    """

    allowed: bool
    request: AccessRequest
    decision: AccessDecision
    attributes: Mapping[str, str]
    by_fallback: bool = False
    depends_on_object: bool = False

    def allows(self, record: ObjectRecord | None) -> bool:
        """Return True if the request is allowed on `record` (None for a missing object)."""
        object_ = None if record is None else record.attributes
        decision = decide(self.request, self.attributes, object_)
        return decision.allowed or (self.by_fallback and not decision.final)


def with_reauthorization(
    results: Iterable[AuthorizationResult | None],
    check: Check | None,
    denial_error: Callable[[], Refused],
) -> Check | None:
    """Return a commit condition that repeats authorization, then runs `check`.

    The object can change between authorization and commit, so the object-dependent `results` are
    evaluated again. The condition raises `denial_error()` if the request is not allowed on the
    record that the commit replaces.
    """
    pending = [result for result in results if result is not None and result.depends_on_object]
    if not pending:
        return check

    def reauthorize(record: ObjectRecord | None) -> None:
        if not all(result.allows(record) for result in pending):
            raise denial_error()
        if check is not None:
            check(record)

    return reauthorize


def is_restricted(attributes: Mapping[str, str]) -> bool:
    """Return True if a container's rules may restrict users of its own account."""
    return not RESTRICTING_ATTRIBUTES.isdisjoint(attributes)


def has_policy(identity: Identity, attributes: Mapping[str, str]) -> bool:
    """Return True if the bucket has a policy or the caller is subject to identity policies."""
    return policy.ATTRIBUTE in attributes or identity.iam.policies is not None


def is_allowed_by_role(identity: Identity, account: str, action: str) -> bool:
    """Return True if the caller's role allows the action in an unrestricted container."""
    return identity.admin or (
        identity.account == account
        and (identity.operator or (identity.reader and is_read_only(action)))
    )


async def authorize(
    store: Store,
    requester: AccessRequester,
    action: str,
    location: BucketLocation,
    target: Snapshot,
) -> AuthorizationResult:
    """Authorize `action` on `target`, which is the container if it has no object name.

    The target is read only if its record can change the result. A caller that serves the object
    must use the same snapshot. A caller that changes it must use `with_reauthorization`.

    Raises:
        Unavailable: The store or the identity service cannot be reached.
    """
    attributes, container, key = location.attributes, target.where.container, _key_of(target.where)
    request = AccessRequest(requester.identity.principal, action, location.account, container, key)
    if has_policy(requester.identity, attributes):
        request = await _with_policy_context(request, requester)
        texts = chain(
            [attributes.get(policy.ATTRIBUTE, "")], *requester.identity.iam.policies or ()
        )
        if sum(map(len, texts)) > SHORT_POLICY_CHARS:
            REQUESTER.set(requester.identity.account)
            await yield_to_others()
    depends_on_object = bool(key) and needs_object(request, attributes)
    decision = decide(request, attributes, await target.attributes() if depends_on_object else None)
    allowed = decision.allowed or (
        not decision.final and await _by_container_acl(requester, action, location)
    )
    if allowed and action == "s3:DeleteObject" and ARCHIVE in attributes:
        denial = await _archive_denial(store, requester, request, attributes)
        if denial is not None:
            allowed, decision = False, denial
    by_container_acl = allowed and not decision.allowed
    reason = "the container ACL grants the caller access" if by_container_acl else decision.reason
    note(f"{action} on {container}/{key} is {'allowed' if allowed else 'denied'}: {reason}")
    return AuthorizationResult(
        allowed, request, decision, attributes, by_container_acl, depends_on_object
    )


def _key_of(where: ObjectName) -> str:
    # The name of an upload record is the key, NUL and the upload id.
    return where.name.rpartition("\0")[0] if where.space == UPLOADS else where.name


async def _archive_denial(
    store: Store, requester: AccessRequester, request: AccessRequest, attributes: Mapping[str, str]
) -> AccessDecision | None:
    """Return the denial if the archive container's policy forbids this DELETE, else None.

    With X-Versions-Location, a DELETE also deletes the newest archived copy. The caller needs no
    grant on the archive container, but an explicit deny there applies.
    """
    archive = archive_of(attributes)
    if archive is None or archive.mode != STACK:
        return None
    try:
        settings = await store.container_attributes(request.owner, archive.container)
    except NotFound:
        return None
    if policy.ATTRIBUTE not in settings:
        return None
    on_archive = await _with_policy_context(request._replace(bucket=archive.container), requester)
    # The deletion removes the newest copy, and at most a few leftovers of failed writes above it.
    query = ListQuery(prefix=prefix_of(request.key), limit=ARCHIVE_ROWS_MAX, reverse=True)
    page = await store.list_objects(request.owner, archive.container, query)
    for name in (query.prefix, *(row.name for row in page.rows)):
        copy = Snapshot(store, ObjectName(request.owner, archive.container, name))
        on_copy = on_archive._replace(key=name)
        copy_attributes = await copy.attributes() if needs_object(on_copy, settings) else None
        decision = decide(on_copy, settings, copy_attributes)
        if decision.final:
            return decision._replace(
                reason=f"in the archive {archive.container}, {decision.reason}"
            )
    return None


async def _with_policy_context(request: AccessRequest, requester: AccessRequester) -> AccessRequest:
    """Add the request context and account numbers that policies may refer to.

    Raise Unavailable if a lookup fails.
    """
    principal, number_of = request.principal, requester.accounts.number_of
    if principal.account and not principal.number:
        principal = principal._replace(number=await number_of(principal.account))
    owner_number = await number_of(request.owner)
    return request._replace(
        principal=principal, owner_number=owner_number, context=requester.context()
    )


async def acl_groups(
    identity: Identity, accounts: Accounts, account: str, acl_items: Collection[str]
) -> frozenset[str]:
    """Return the Swift ACL entries, such as `project:user`, that would match the caller.

    `acl_items` holds the entries of an ACL in `account`. Entries with names instead of IDs are
    valid only in the default domain. The account's domain is looked up only if such an entry is in
    `acl_items`.
    """
    if identity.iam.policies is not None or identity.principal.anonymous:
        # A caller with identity policies gets access only through those policies.
        return frozenset()
    is_own_account = identity.account == account
    by_id = container_acl.groups_of(identity, by_name=False, same_project=is_own_account)
    if not container_acl.can_match_by_name(identity):
        return by_id
    with_names = container_acl.groups_of(identity, by_name=True, same_project=is_own_account)
    if (with_names - by_id).isdisjoint(acl_items):
        return by_id
    return (
        with_names if await accounts.domain_of(account) == container_acl.DEFAULT_DOMAIN else by_id
    )


async def _by_container_acl(
    requester: AccessRequester, action: str, location: BucketLocation
) -> bool:
    """Return True if the container's Swift ACLs allow the action."""
    kind = ""
    if action in ACL_READ_ACTIONS:
        kind = container_acl.READ
    elif action in ACL_WRITE_ACTIONS:
        kind = container_acl.WRITE
    acl = location.attributes.get(kind)
    if not acl:
        return False
    groups: frozenset[str] = frozenset()
    if (
        requester.identity.iam.policies is None
    ):  # A caller with identity policies counts as anonymous for Swift ACLs.
        groups = await acl_groups(
            requester.identity, requester.accounts, location.account, acl.split(",")
        )
    return container_acl.permits(
        acl,
        groups,
        referer=requester.referer,
        listing=action == "s3:ListBucket",
        ignore_public=public_access_block_of(location.attributes).ignore_acls,
    )


def write_context(
    headers: Mapping[bytes, bytes], *, creates_object: bool | None
) -> dict[str, tuple[str, ...]]:
    """Return the condition values for conditional writes, by lower-case key.

    `headers` must be empty if the operation ignores If-Match and If-None-Match. `creates_object` is
    False for the steps of a multipart upload before its completion, and None for a deletion.

    Reference: Amazon S3 User Guide, "Enforce conditional writes on Amazon S3 buckets".
    """
    values: dict[str, tuple[str, ...]] = {}
    if b"if-match" in headers:
        etag = headers[b"if-match"].decode("latin-1").strip().strip('"')
        values["s3:if-match"] = (etag, f'"{etag}"')
    if creates_object is None:
        return values
    # An entity tag in If-None-Match does not prevent an overwrite, so only "*" counts.
    if headers.get(b"if-none-match", b"").strip() == b"*":
        values["s3:if-none-match"] = ("*",)
    values["s3:objectcreationoperation"] = ("true" if creates_object else "false",)
    return values
