"""Swift authentication and authorization: login, tokens, owners, ACLs and policies.

Only a verified token identifies a caller. An account's owner has full access to it, and an
administrator to any `AUTH_...` account, unless a container policy denies the request. Other callers
need the container's ACL or policy (`proxy.authorization`, shared with S3).

A denied request gets 401 without a token and 403 with one. Login at /auth/v1.0 gives the same
response, in the same time, for an unknown user and a wrong key.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from core.aws import actions
from core.aws.audit import OPERATION, name_caller
from core.aws.authenticator import Authenticator
from core.aws.caller import ANONYMOUS_IDENTITY, Identity
from core.aws.condition import UNKNOWN, request_tag_conditions
from core.aws.condition_values import common_context
from core.aws.principal import ACCOUNT_PREFIX
from core.errors import Refused
from core.http.server import Request, Response
from core.observability.audit import Operation
from core.observability.request_scope import ACTOR, FAILED, FAILED_ACTOR, LOGIN, TOKEN, Actor
from proxy.authorization import (
    LISTING_UNKNOWN,
    AccessRequester,
    AuthorizationResult,
    Context,
    acl_groups,
    authorize,
    is_restricted,
    with_reauthorization,
    write_context,
)
from proxy.bucket_directory import BucketLocation
from proxy.large_objects import AuthorizeRead
from proxy.snapshot import Snapshot
from proxy.swift import settings
from proxy.swift.call import Call, SwiftContext
from proxy.swift.protocol import account_acl
from proxy.swift.protocol.errors import HTML, SwiftError, status_page
from proxy.swift.protocol.names import quoted, split_pair
from proxy.swift.protocol.query import SLASH, prefix_of
from proxy.swift.versioning import LISTING, format_version_id, version_of
from store.contract import Check
from store.record import ObjectName

READS = frozenset({"GET", "HEAD"})
WRITES = frozenset({"PUT", "POST"})
EXPIRY_HEADERS = (b"x-delete-at", b"x-delete-after")
LIST = "s3:ListBucket"
LOGIN_PATHS = ("/auth/v1.0", "/auth/v1")
LOGIN_NAME = re.compile(r"([\w.@ -]{1,64}):([\w.@ -]{1,64})")  # `project:user`


def unauthorized(account: str) -> SwiftError:
    """Return a 401 error whose challenge names the account."""
    realm = quoted(account) or "unknown"
    return SwiftError(401, headers=[("Www-Authenticate", f'Swift realm="{realm}"')])


class SwiftAuth:
    """Handler for logins and token verification."""

    def __init__(self, context: SwiftContext, authenticator: Authenticator) -> None:
        self._context = context
        self._authenticator = authenticator

    # -- Login ------------------------------------------------------------------------------------

    async def login(self, request: Request) -> Response:
        """Handle `GET /auth/v1.0` (Swift TempAuth), returning a token and storage URL.

        The user is `project:user`, or a user with a default project, in the default domain.
        """
        if request.method != "GET":
            return status_page(405, [("Allow", "GET")])
        user = request.header("x-auth-user") or request.header("x-storage-user") or ""
        key = request.header("x-auth-key") or request.header("x-storage-pass") or ""
        request.context[OPERATION] = Operation("swift", "Login", request.path, is_login=True)
        # A name of another form is not logged, because it may be a key in the wrong header.
        claimed = LOGIN_NAME.fullmatch(user)
        request.context[ACTOR] = (
            Actor(FAILED, claimed[2], project=claimed[1]) if claimed else FAILED_ACTOR
        )
        login = await self._authenticator.login(user, key, request.peer)
        if login is None:
            raise unauthorized("unknown")
        name_caller(request, login.identity, LOGIN)
        lifetime_s = (login.expires_us - self._context.env.wall_us()) // 1_000_000
        url = f"{request.site}/v1/{quoted(login.identity.account)}"
        return Response(
            200,
            [
                HTML,
                ("X-Storage-Url", url),
                ("X-Auth-Token", login.token),
                ("X-Storage-Token", login.token),
                ("X-Auth-Token-Expires", str(lifetime_s)),
            ],
        )

    # -- Identity ---------------------------------------------------------------------------------

    async def identify(self, call: Call) -> None:
        """Set a request's caller from its token. An invalid token raises 401."""
        headers = call.headers
        raw = headers.get(b"x-auth-token") or headers.get(b"x-storage-token") or bearer_of(headers)
        if raw is None:
            return
        call.request.context[ACTOR] = FAILED_ACTOR
        try:
            call.identity = await self._authenticator.identify(raw.decode("latin-1"))
            name_caller(call.request, call.identity, TOKEN)
            if call.identity.access_rules_allow is not None:
                check_access_rules(call, call.where, call.method)
        except Refused:
            raise unauthorized(call.account) from None
        call.is_owner = owns(call.identity, call.account)


def bearer_of(headers: Mapping[bytes, bytes]) -> bytes | None:
    """Return the token in `Authorization: Bearer` (RFC 6750), or None."""
    kind, _, token = headers.get(b"authorization", b"").partition(b" ")
    return token.strip() if kind.lower() == b"bearer" else None


def owns(identity: Identity, account: str) -> bool:
    """Return True if the caller has full access to the account."""
    return (identity.operator and identity.account == account) or (
        identity.admin and account.startswith(ACCOUNT_PREFIX) and account != ACCOUNT_PREFIX
    )


def can_read_account(identity: Identity | None, account: str) -> bool:
    """Return True if the caller may read the whole account, regardless of ACLs."""
    if identity is None:
        return False
    return (identity.reader and identity.account == account) or (
        identity.auditor and account.startswith(ACCOUNT_PREFIX)
    )


def denied(call: Call) -> SwiftError:
    """Return a 403 error for an authenticated caller, otherwise 401."""
    return SwiftError(403) if call.identity is not None else unauthorized(call.account)


def require_owner(call: Call, method: str, container: str) -> None:
    """Raise SwiftError unless the caller owns the account and its token allows the request.

    Archive extraction uses this check before it creates a container.
    """
    if not call.is_owner:
        raise denied(call)
    check_access_rules(call, ObjectName(call.account, container, ""), method)


def check_access_rules(call: Call, where: ObjectName, method: str) -> None:
    """Reject access outside the access rules of the caller's token.

    This also applies to objects that a request reaches indirectly. A rule's path may be plain or
    percent-encoded.

    Raises:
        SwiftError: 401 or 403.
    """
    if call.identity is None or call.identity.access_rules_allow is None:
        return
    access_rules_allow = call.identity.access_rules_allow
    path = "/".join(("/v1", *filter(None, (where.account, where.container, where.name))))
    if not access_rules_allow(method, path) and not access_rules_allow(method, quoted(path)):
        raise denied(call)


async def authorize_request(call: Call) -> None:
    """Authorize a request, or raise SwiftError 401 or 403."""
    if call.method == "COPY":
        return  # copy.py authorizes the source and destination separately.
    creates_container = call.method == "PUT" and not call.name
    if call.is_owner and not creates_container and await _is_unrestricted(call):
        return
    is_read = call.method in READS
    if not call.is_owner and not (is_read and can_read_account(call.identity, call.account)):
        granted = await account_grant(call, call.account)
        call.is_owner = granted.admin
        if not call.container and not (is_read and granted.read) and not call.is_owner:
            raise denied(call)
    if call.name:
        version_id = version_of(call.params)
        # The version id of a PUT names its source; the write replaces the current version.
        target = call.snapshot(None if call.method in WRITES else version_id)
        await authorize_target(call, target, call.method)
        if not is_read and call.headers.get(b"if-match", b"*").strip() != b"*":
            check_access_rules(call, target.where, "GET")  # A failed If-Match reveals the content.
            await _require_until_commit(call, action_of(target, "GET"), target)
    elif call.container and is_read:
        lists_versions = LISTING in call.params
        await _require(call, "s3:ListBucketVersions" if lists_versions else LIST, call.snapshot())
    elif call.container:
        await _authorize_container_change(call)


async def _is_unrestricted(call: Call) -> bool:
    """Return True if the addressed container has no rules that could deny its owner access.

    Also return True if the request names no container or the container is missing.
    """
    if not call.container:
        return True
    try:
        call.container_attributes = await call.store.container_attributes(
            call.account, call.container
        )
    except Refused:
        # The container is missing or its name is invalid, which the handler reports.
        return True
    return not is_restricted(call.container_attributes)


async def account_grant(call: Call, account: str) -> account_acl.Grant:
    """Return the access that an account's ACL grants to the caller."""
    if call.identity is None or not account.startswith(ACCOUNT_PREFIX):
        return account_acl.NO_ACCESS
    if account not in call.grants:
        stored = (await call.store.account_attributes(account)).get(account_acl.ATTRIBUTE)
        lists = account_acl.lists_of(stored) if stored else {}
        listed = {name for names in lists.values() for name in names}
        groups = await acl_groups(call.identity, call.context.accounts, account, listed)
        call.grants[account] = account_acl.grant_of(lists, groups)
    return call.grants[account]


async def authorize_target(call: Call, target: Snapshot, method: str) -> None:
    """Authorize `method` on an object, which may differ from the one in the request path.

    If `target` has no object name, the container's listing is authorized. To ensure that the
    decision applies to the record that is actually used, a read must then use the same `target`
    snapshot. A write must pass `commit_check` to the store.

    Raises:
        SwiftError: 401 or 403. A caller without access to the account also gets this error
            if the container is missing.
    """
    check_access_rules(call, target.where, method)
    if call.scope is not None:
        _check_scope(call, call.scope, target.where, write=method not in READS)
    await check_container_rules(call, target, method)


async def check_container_rules(call: Call, target: Snapshot, method: str) -> None:
    """Raise SwiftError unless the container's ACLs and policy allow `method` on `target`.

    A temporary URL or form upload is evaluated as a member of the account that signed it.
    """
    if method in READS:
        await _require(call, action_of(target, method), target)
        return
    await _require_until_commit(call, action_of(target, method), target)
    if method in WRITES and any(header in call.headers for header in EXPIRY_HEADERS):
        await authorize_expiry(call, target)


async def authorize_expiry(call: Call, target: Snapshot) -> None:
    """Require s3:DeleteObject, because an expiry is a scheduled deletion.

    Raise SwiftError if it is denied.
    """
    await _require_until_commit(call, "s3:DeleteObject", target)


def action_of(target: Snapshot, method: str) -> str:
    """Return the S3 action for a request on an object or container listing."""
    if not target.where.name:
        return LIST
    suffix = "" if target.version_id is None else "Version"
    if method in READS:
        return "s3:GetObject" + suffix
    return "s3:DeleteObject" + suffix if method == "DELETE" else "s3:PutObject"


def commit_check(call: Call, where: ObjectName, check: Check | None = None) -> Check | None:
    """Return a write condition that re-checks permissions and then runs `check`."""
    results = call.authorizations.get(where)
    return with_reauthorization(results, check, lambda: denied(call)) if results else check


async def may_copy_tags(call: Call, source: Snapshot, encoded_tags: str) -> bool:
    """Return True if the caller may copy the source's S3 tags to the addressed object.

    Tags can grant access, so the policy evaluates them like the tags of an S3 upload.
    """
    read = "s3:GetObjectTagging" if source.version_id is None else "s3:GetObjectVersionTagging"
    conditions = request_tag_conditions(encoded_tags)
    try:
        await _require(call, read, source)
        for action in ("s3:PutObject", "s3:PutObjectTagging"):
            await _require_until_commit(call, action, call.snapshot(), conditions)
    except SwiftError:
        return False
    return True


async def may_expire(call: Call) -> bool:
    """Return True if the caller may set an expiry on the addressed object."""
    try:
        await authorize_expiry(call, call.snapshot())
    except SwiftError:
        return False
    return True


async def authorize_container_delete(call: Call, container: str) -> None:
    """Authorize a container deletion in a bulk request, or raise SwiftError 401/403."""
    where = ObjectName(call.account, container, "")
    check_access_rules(call, where, "DELETE")
    await _require(call, "s3:DeleteBucket", Snapshot(call.store, where))


async def _authorize_container_change(call: Call) -> None:
    """Authorize a container PUT, POST or DELETE.

    The caller needs write access to the account, or a policy that allows every requested change.
    """
    container = call.snapshot()
    if call.method == "DELETE":
        await _require(call, "s3:DeleteBucket", container)
        return
    required_actions = settings.actions_of(call.headers)
    if not await _has_account_access(call, call.account, write=True):
        if not required_actions or settings.GRANT_ACCESS_ACTION in required_actions:
            raise denied(call)
        call.may_change_access = True
    for action in required_actions:
        await _require(call, action, container)


async def _has_account_access(call: Call, account: str, *, write: bool) -> bool:
    """Return True if the caller may read the whole account, or with `write`, write to it.

    Access comes from a role, the account ACL or a signed URL or form. Container policies are not
    checked here.
    """
    identity = call.identity
    if call.scope is not None or (call.is_owner and account == call.account):
        return True
    if identity is not None and owns(identity, account):
        return True
    if not write and can_read_account(identity, account):
        return True
    granted = await account_grant(call, account)
    return granted.write if write else granted.read


async def _require_until_commit(
    call: Call, action: str, target: Snapshot, conditions: Context | None = None
) -> None:
    results = await _require(call, action, target, conditions)
    if pending := [result for result in results if result.depends_on_object]:
        call.authorizations.setdefault(target.where, []).extend(pending)


async def _require(
    call: Call, action: str, target: Snapshot, conditions: Context | None = None
) -> list[AuthorizationResult]:
    """Authorize an action on an object or container, and return the allowing results.

    `conditions` adds values for policy condition keys.

    Raises:
        SwiftError: 401 or 403.
    """
    account, container = target.where.account, target.where.container
    is_write = not actions.is_read_only(action)
    has_account_access = await _has_account_access(call, account, write=is_write)
    try:
        attributes = await call.store.container_attributes(account, container)
    # The container is missing or its name is invalid. Only callers with account access may learn
    # that.
    except Refused:
        if has_account_access:
            return []
        raise denied(call) from None
    if container == call.container and account == call.account:
        call.container_attributes = attributes
    if has_account_access and not is_restricted(attributes):
        return []
    location = BucketLocation(account, attributes)

    async def authorize_as(identity: Identity) -> AuthorizationResult:
        requester = AccessRequester(
            identity,
            call.header(b"referer") or "",
            lambda: {**_context(call, action, target), **(conditions or {})},
            call.context.accounts,
        )
        return await authorize(call.store, requester, action, location, target)

    # A generic member, which represents callers with access delegated by the account.
    member = Identity("", account, operator=is_write)
    result = await authorize_as(
        member if call.scope is not None else _effective_identity(call, account)
    )
    if result.allowed:
        return [result]
    if has_account_access and not result.decision.final:
        as_member = await authorize_as(member)
        if as_member.allowed:
            return [result._replace(by_fallback=True), as_member]
    raise denied(call)


def _effective_identity(call: Call, account: str) -> Identity:
    """Return the identity with which to authorize the caller's access to `account`.

    Administrator rights are removed unless `account` is a project account (`AUTH_...`).
    """
    identity = call.identity or ANONYMOUS_IDENTITY
    return identity if account.startswith(ACCOUNT_PREFIX) else identity._replace(admin=False)


def _context(call: Call, action: str, target: Snapshot) -> Mapping[str, Sequence[str]]:
    """Return the policy condition values for a request.

    S3 headers are ignored here, and their Swift equivalents are used instead.
    """
    where, version_id = target.where, target.version_id
    values = common_context(
        call.now_us,
        call.request.peer,
        is_secure=call.request.site.startswith("https:"),
        tls_version=call.request.tls_version,
        referer=call.header(b"referer"),
        user_agent=call.header(b"user-agent"),
    )
    if not call.name:
        values |= _listing_conditions(call.params)
    # A large object's manifest, not the request, determines the listing parameters.
    elif not where.name:
        values |= LISTING_UNKNOWN
    if version_id is not None:
        values["s3:versionid"] = (format_version_id(version_id),)
    if action == "s3:PutObject":
        values |= write_context(_write_conditions(call, where, "PUT"), creates_object=True)
    elif action.startswith("s3:DeleteObject"):
        values |= write_context(_write_conditions(call, where, "DELETE"), creates_object=None)
    source = _copy_source(call)
    if source:
        values["s3:x-amz-copy-source"] = (source, "/" + source)  # Policies use either form.
    if call.scope is not None:
        values["s3:authtype"] = ("POST" if call.method == "POST" else "REST-QUERY-STRING",)
        values["s3:signatureage"] = (UNKNOWN,)
    return values


def _write_conditions(call: Call, where: ObjectName, method: str) -> Mapping[bytes, bytes]:
    """Return the request headers if their preconditions apply to this write, or else {}.

    Preconditions such as If-Match apply only to the request's own method and object. They do not
    apply to bulk requests or to the deletion of a manifest with its segments.
    """
    is_bulk = "extract-archive" in call.params or "bulk-delete" in call.params
    with_segments = method == "DELETE" and call.params.get("multipart-manifest") == "delete"
    guarded = call.method == method and where == call.where and not (is_bulk or with_segments)
    return call.headers if guarded else {}


def _listing_conditions(params: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Return the condition values for a listing. `path` overrides prefix and delimiter."""
    names = {"prefix": "s3:prefix", "delimiter": "s3:delimiter", "limit": "s3:max-keys"}
    values: dict[str, tuple[str, ...]] = {
        name: (params[key],) for key, name in names.items() if key in params
    }
    if "path" in params:
        values |= {"s3:prefix": (prefix_of(params["path"]),), "s3:delimiter": (SLASH,)}
    return values


def _copy_source(call: Call) -> str:
    """Return a copy's source as `container/name`, or "" for other requests."""
    if call.method == "COPY":
        return f"{call.container}/{call.name}"
    header = call.header(b"x-copy-from")
    return "/".join(split_pair(header, "X-Copy-From")) if header and call.method == "PUT" else ""


def _check_scope(call: Call, scope: tuple[str, str], where: ObjectName, *, write: bool) -> None:
    """Restrict the other objects, such as segments, that a signed request may access.

    Only a GET or HEAD may access them, only for reading, and only within `scope`. `scope` is
    (account, container), where an empty container means the whole account.
    """
    reading = call.method in READS and not write
    if not reading or where.account != scope[0] or scope[1] not in {"", where.container}:
        raise denied(call)


def read_authorizer(call: Call) -> AuthorizeRead:
    """Return a callback that authorizes reads of large object segments and symlink targets."""

    async def permit(target: Snapshot) -> None:
        await authorize_target(call, target, "GET")

    return permit
