"""Who may do what: log-in at /auth/v1.0, tokens, and the rights of owners, ACLs and policies.

A caller is known only by a verified token. The owner of an account may do everything in it, an
administrator everything in any account named `AUTH_...`, as far as no policy of a container denies it;
others need the container's ACL or policy (`proxy.authorization`, which S3 asks as well). A request
without a token that is refused gets 401, one with a token 403. Log-in answers an unknown user and a
wrong key alike, in the same time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from core.errors import Refused
from core.http.server import Request, Response
from proxy.access import actions
from proxy.access.condition import UNKNOWN, request_tag_conditions
from proxy.access.principal import ACCOUNT_PREFIX
from proxy.authenticator import Authenticator
from proxy.authorization import (
    LISTING_UNKNOWN,
    AccessRequester,
    AuthorizationResult,
    Context,
    authorize,
    context_of,
    groups_in,
    is_restricted,
    with_reauthorization,
    write_context,
)
from proxy.bucket_directory import BucketLocation
from proxy.caller import NOBODY, Identity
from proxy.large_objects import Permit
from proxy.snapshot import Snapshot
from proxy.swift import account_acl, settings
from proxy.swift.call import Call, SwiftContext
from proxy.swift.errors import HTML, SwiftError, status_page
from proxy.swift.names import quoted, split_pair
from proxy.swift.query import SLASH, prefix_of
from proxy.swift.versioning import LISTING, shown, version_of
from store.contract import Check
from store.record import ObjectName

READS = frozenset({"GET", "HEAD"})
WRITES = frozenset({"PUT", "POST"})
EXPIRY_HEADERS = (b"x-delete-at", b"x-delete-after")
LIST = "s3:ListBucket"
LOGIN_PATHS = ("/auth/v1.0", "/auth/v1")


def unauthorized(account: str) -> SwiftError:
    """401 with the challenge that names the account."""
    realm = quoted(account) or "unknown"
    return SwiftError(401, headers=[("Www-Authenticate", f'Swift realm="{realm}"')])


class SwiftAuth:
    """Logs in, verifies tokens and decides."""

    def __init__(self, site: SwiftContext, gate: Authenticator) -> None:
        self._site = site
        self._gate = gate

    # -- log-in --------------------------------------------------------------------------------

    async def login(self, request: Request) -> Response:
        """`GET /auth/v1.0` (Swift TempAuth): headers with the token and the storage URL.

        The user is `project:user`, or a user with a default project, of the default domain.
        """
        if request.method != "GET":
            return status_page(405, [("Allow", "GET")])
        user = request.header("x-auth-user") or request.header("x-storage-user") or ""
        key = request.header("x-auth-key") or request.header("x-storage-pass") or ""
        login = await self._gate.login(user, key, request.peer)
        if login is None:
            raise unauthorized("unknown")
        life_s = (login.expires_us - self._site.env.wall_us()) // 1_000_000
        url = f"{request.site}/v1/{quoted(login.identity.account)}"
        return Response(
            200,
            [
                HTML,
                ("X-Storage-Url", url),
                ("X-Auth-Token", login.token),
                ("X-Storage-Token", login.token),
                ("X-Auth-Token-Expires", str(life_s)),
            ],
        )

    # -- identity ------------------------------------------------------------------------------

    async def identify(self, call: Call) -> None:
        """Set the caller of a request from its token; a token that does not hold is 401."""
        headers = call.headers
        raw = headers.get(b"x-auth-token") or headers.get(b"x-storage-token") or bearer_of(headers)
        if raw is None:
            return
        try:
            call.identity = await self._gate.identify(raw.decode("latin-1"))
            if call.identity.covers is not None:
                require_covered(call, call.where, call.method)
        except Refused:
            raise unauthorized(call.account) from None
        call.owner = owns(call.identity, call.account)


def bearer_of(headers: Mapping[bytes, bytes]) -> bytes | None:
    """An access token in `Authorization: Bearer` (RFC 6750), or None."""
    kind, _, token = headers.get(b"authorization", b"").partition(b" ")
    return token.strip() if kind.lower() == b"bearer" else None


def owns(identity: Identity, account: str) -> bool:
    """The caller may do everything in the account."""
    return (identity.operator and identity.account == account) or (
        identity.admin and account.startswith(ACCOUNT_PREFIX) and account != ACCOUNT_PREFIX
    )


def reads(identity: Identity | None, account: str) -> bool:
    """The caller may read everything in the account, whatever its ACLs say."""
    if identity is None:
        return False
    return (identity.reader and identity.account == account) or (
        identity.auditor and account.startswith(ACCOUNT_PREFIX)
    )


def denied(call: Call) -> SwiftError:
    """403 for a known caller, 401 for an unknown one."""
    return SwiftError(403) if call.identity is not None else unauthorized(call.account)


def require_owner(call: Call, method: str, container: str) -> None:
    """Containers that an archive needs are made by the account's owner only."""
    if not call.owner:
        raise denied(call)
    require_covered(call, ObjectName(call.account, container, ""), method)


def require_covered(call: Call, where: ObjectName, method: str) -> None:
    """Refuse what the access rules of the caller's token do not name, however the request leads there.

    A rule's path may be written plainly or percent-encoded. Raises SwiftError 401 or 403.
    """
    if call.identity is None or call.identity.covers is None:
        return
    covers = call.identity.covers
    path = "/".join(("/v1", *filter(None, (where.account, where.container, where.name))))
    if not covers(method, path) and not covers(method, quoted(path)):
        raise denied(call)


async def authorise(call: Call) -> None:
    """Let the request of a Call pass, or raise SwiftError 401 or 403."""
    if call.method == "COPY":
        return  # it has two ends, authorised each in copy.py
    makes_container = call.method == "PUT" and not call.name
    if call.owner and not makes_container and await _is_unbound(call):
        return
    is_read = call.method in READS
    if not call.owner and not (is_read and reads(call.identity, call.account)):
        granted = await account_grant(call, call.account)
        call.owner = granted.admin
        if not call.container and not (is_read and granted.read) and not call.owner:
            raise denied(call)
    if call.name:
        version_id = version_of(call.params)
        # The version id of a PUT names its source; the write replaces the current version.
        target = call.snapshot(None if call.method in WRITES else version_id)
        await authorise_in(call, target, call.method)
        if not is_read and call.headers.get(b"if-match", b"*").strip() != b"*":
            require_covered(call, target.where, "GET")  # A failed If-Match reveals the content.
            await _require_until_commit(call, action_of(target, "GET"), target)
    elif call.container and is_read:
        of_versions = LISTING in call.params
        await _require(call, "s3:ListBucketVersions" if of_versions else LIST, call.snapshot())
    elif call.container:
        await _authorise_change(call)


async def _is_unbound(call: Call) -> bool:
    """Whether nothing keeps the account's owner from anything there: the usual case, made short."""
    if not call.container:
        return True
    try:
        call.settings = await call.store.container_attributes(call.account, call.container)
    except Refused:
        return True  # it is missing, or cannot be: the handler says so
    return not is_restricted(call.settings)


async def account_grant(call: Call, account: str) -> account_acl.Grant:
    """What the ACL of an account gives the caller."""
    if call.identity is None or not account.startswith(ACCOUNT_PREFIX):
        return account_acl.NOTHING
    if account not in call.grants:
        stored = (await call.store.account_attributes(account)).get(account_acl.ATTRIBUTE)
        lists = account_acl.lists_of(stored) if stored else {}
        listed = {name for names in lists.values() for name in names}
        groups = await groups_in(call.identity, call.site.accounts, account, listed)
        call.grants[account] = account_acl.grant_of(lists, groups)
    return call.grants[account]


async def authorise_in(call: Call, target: Snapshot, method: str) -> None:
    """Authorize `method` on an object that any part of the request names.

    A target without an object name stands for the container's listing. A read must then use the
    same snapshot, and a write `at_commit`. Raises SwiftError 401 or 403, also for a missing
    container that the caller may not know about.
    """
    require_covered(call, target.where, method)
    if call.scope is not None:
        _authorise_in_scope(call, call.scope, target.where, write=method not in READS)
    await authorise_signed(call, target, method)


async def authorise_signed(call: Call, target: Snapshot, method: str) -> None:
    """Let pass who has a signature for this, as far as the container's rules let the account that signs. Raises SwiftError."""
    if method in READS:
        await _require(call, action_of(target, method), target)
        return
    await _require_until_commit(call, action_of(target, method), target)
    if method in WRITES and any(header in call.headers for header in EXPIRY_HEADERS):
        await authorise_expiry(call, target)


async def authorise_expiry(call: Call, target: Snapshot) -> None:
    """Require s3:DeleteObject, because an expiry is a scheduled deletion. Raises SwiftError."""
    await _require_until_commit(call, "s3:DeleteObject", target)


def action_of(target: Snapshot, method: str) -> str:
    """What a request for an object, or for the listing of a container, is to the container's rules."""
    if not target.where.name:
        return LIST
    of_version = "" if target.version_id is None else "Version"
    if method in READS:
        return "s3:GetObject" + of_version
    return "s3:DeleteObject" + of_version if method == "DELETE" else "s3:PutObject"


def at_commit(call: Call, where: ObjectName, check: Check | None = None) -> Check | None:
    """Return the condition of a write: its permissions hold for the record, and so does `check`."""
    answers = call.answers.get(where)
    return with_reauthorization(answers, check, lambda: denied(call)) if answers else check


async def may_copy_tags(call: Call, source: Snapshot, encoded_tags: str) -> bool:
    """Return True if the caller may read the source's S3 tags and set them on the addressed object.

    Tags can grant access, so the policy sees them as it sees the tags of an S3 upload.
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
        await authorise_expiry(call, call.snapshot())
    except SwiftError:
        return False
    return True


async def authorise_end(call: Call, container: str) -> None:
    """Let the caller delete a container that a bulk deletion names. Raises SwiftError 401 or 403."""
    where = ObjectName(call.account, container, "")
    require_covered(call, where, "DELETE")
    await _require(call, "s3:DeleteBucket", Snapshot(call.store, where))


async def _authorise_change(call: Call) -> None:
    """Container PUT, POST and DELETE: by who may write in the account, and by whom a policy lets change all that is asked for."""
    container = call.snapshot()
    if call.method == "DELETE":
        await _require(call, "s3:DeleteBucket", container)
        return
    wanted = settings.actions_of(call.headers)
    if not await _may_in_account(call, call.account, write=True):
        if not wanted or settings.OPENING in wanted:
            raise denied(call)
        call.shares = True
    for action in wanted:
        await _require(call, action, container)


async def _may_in_account(call: Call, account: str, *, write: bool) -> bool:
    """Whether the caller may read or write everywhere in an account where nothing else is said."""
    identity = call.identity
    if call.scope is not None or (call.owner and account == call.account):
        return True
    if identity is not None and owns(identity, account):
        return True
    if not write and reads(identity, account):
        return True
    granted = await account_grant(call, account)
    return granted.write if write else granted.read


async def _require_until_commit(
    call: Call, action: str, target: Snapshot, conditions: Context | None = None
) -> None:
    answers = await _require(call, action, target, conditions)
    if pending := [answer for answer in answers if answer.depends_on_object]:
        call.answers.setdefault(target.where, []).extend(pending)


async def _require(
    call: Call, action: str, target: Snapshot, conditions: Context | None = None
) -> list[AuthorizationResult]:
    """Authorize an action on an object or a container, and return the answers that allow it.

    `conditions` adds values for policy condition keys. Raises SwiftError 401 or 403.
    """
    account, container = target.where.account, target.where.container
    is_write = not actions.reads(action)
    may = await _may_in_account(call, account, write=is_write)
    try:
        attributes = await call.store.container_attributes(account, container)
    except Refused:  # it is missing, or cannot be: told to who may know
        if may:
            return []
        raise denied(call) from None
    if container == call.container and account == call.account:
        call.settings = attributes
    if may and not is_restricted(attributes):
        return []
    place = BucketLocation(account, attributes)

    async def asked(identity: Identity) -> AuthorizationResult:
        asker = AccessRequester(
            identity,
            call.header(b"referer") or "",
            lambda: {**_context(call, action, target), **(conditions or {})},
            call.site.accounts,
        )
        return await authorize(call.store, asker, action, place, target)

    member = Identity("", account, operator=is_write)  # whom the account lets act for it
    answer = await asked(member if call.scope is not None else _known(call, account))
    if answer.allowed:
        return [answer]
    if may and not answer.verdict.final:
        as_member = await asked(member)
        if as_member.allowed:
            return [answer._replace(by_fallback=True), as_member]
    raise denied(call)


def _known(call: Call, account: str) -> Identity:
    """The caller; administrators own accounts of projects only."""
    identity = call.identity or NOBODY
    return identity if account.startswith(ACCOUNT_PREFIX) else identity._replace(admin=False)


def _context(call: Call, action: str, target: Snapshot) -> Mapping[str, Sequence[str]]:
    """What conditions of a policy may ask of the request. No header of S3's means anything here, so none counts; what is said in Swift's way does."""
    where, version_id = target.where, target.version_id
    found = context_of(
        call.now_us,
        call.request.peer,
        is_secure=call.request.site.startswith("https:"),
        tls_version=call.request.tls_version,
        referer=call.header(b"referer"),
        user_agent=call.header(b"user-agent"),
    )
    if not call.name:
        found |= _listing_told(call.params)
    elif not where.name:  # for a large object: which listing, only that says
        found |= LISTING_UNKNOWN
    if version_id is not None:
        found["s3:versionid"] = (shown(version_id),)
    if action == "s3:PutObject":
        found |= write_context(_write_conditions(call, where, "PUT"), creates_object=True)
    elif action.startswith("s3:DeleteObject"):
        found |= write_context(_write_conditions(call, where, "DELETE"), creates_object=None)
    source = _copied(call)
    if source:
        found["s3:x-amz-copy-source"] = (source, "/" + source)  # policies are written either way
    if call.scope is not None:
        found["s3:authtype"] = ("POST" if call.method == "POST" else "REST-QUERY-STRING",)
        found["s3:signatureage"] = (UNKNOWN,)
    return found


def _write_conditions(call: Call, where: ObjectName, method: str) -> Mapping[bytes, bytes]:
    """Return the request headers if their If-Match and If-None-Match guard this write."""
    is_bulk = "extract-archive" in call.params or "bulk-delete" in call.params
    with_segments = method == "DELETE" and call.params.get("multipart-manifest") == "delete"
    guarded = call.method == method and where == call.where and not (is_bulk or with_segments)
    return call.headers if guarded else {}


def _listing_told(params: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """What conditions may ask of a listing. `path` counts alone, whatever else is said."""
    names = {"prefix": "s3:prefix", "delimiter": "s3:delimiter", "limit": "s3:max-keys"}
    found: dict[str, tuple[str, ...]] = {
        name: (params[key],) for key, name in names.items() if key in params
    }
    if "path" in params:
        found |= {"s3:prefix": (prefix_of(params["path"]),), "s3:delimiter": (SLASH,)}
    return found


def _copied(call: Call) -> str:
    """The source of a copy, as `container/name`; "" for all else."""
    if call.method == "COPY":
        return f"{call.container}/{call.name}"
    header = call.header(b"x-copy-from")
    return "/".join(split_pair(header, "X-Copy-From")) if header and call.method == "PUT" else ""


def _authorise_in_scope(
    call: Call, scope: tuple[str, str], where: ObjectName, *, write: bool
) -> None:
    """What a temporary URL opens beside its own object: to read, the parts of what it reads, and no more."""
    reading = call.method in READS and not write
    if not reading or where.account != scope[0] or scope[1] not in {"", where.container}:
        raise denied(call)


def reader(call: Call) -> Permit:
    """The caller's rights, for reading the segments and targets that an object names."""

    async def permit(target: Snapshot) -> None:
        await authorise_in(call, target, "GET")

    return permit
