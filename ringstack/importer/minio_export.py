"""The users in the archive of `mc admin cluster iam export`, as IAM users."""

from __future__ import annotations

import hashlib
import io
import re
import zipfile
import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec

from core.aws.identity_policy import combine_policies
from core.aws.policy import S3_ARN_PREFIX
from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.timestamps import format_seconds, parse_time
from ringstack.importer import policies
from ringstack.importer.report import Report

_USER_NAME = re.compile(r"[\w+=,.@-]{1,64}", re.ASCII)
_ACCESS_KEY = re.compile(r"[\w+.@-]{3,128}", re.ASCII)
POLICIES_MAX, POLICY_CHARS_MAX = 10, 6144  # The quotas of IAM.


class _Entry(msgspec.Struct, rename="camel"):
    """A user, a group, a service account or a policy mapping."""

    status: str = ""
    secret_key: str = ""
    members: list[str] | None = None
    policy: str = ""
    parent: str = ""
    session_policy: dict[str, Any] | None = None
    claims: dict[str, Any] | None = None
    expiration: str | None = None


class Export(msgspec.Struct):
    """The JSON files of the archive."""

    policies: dict[str, dict[str, Any]]
    users: dict[str, _Entry]
    groups: dict[str, _Entry]
    svcaccts: dict[str, _Entry]
    user_mappings: dict[str, _Entry]
    group_mappings: dict[str, _Entry]
    stsuser_mappings: dict[str, _Entry] = {}


class Key(NamedTuple):
    """An access key. A request also needs the permission of a `session_policy`."""

    access: str
    secret: str
    status: str
    session_policy: str = ""


class User(NamedTuple):
    """An IAM user. The name of each policy includes a digest, so a policy never changes."""

    policies: dict[str, str]
    keys: set[Key]


def read_export(archive: bytes) -> Export:
    """Parse the archive, or raise Refused."""
    try:
        with zipfile.ZipFile(io.BytesIO(archive)) as files:
            documents = {
                name: msgspec.json.decode(files.read(path)) or {}
                for name in Export.__struct_fields__
                if (path := f"iam-assets/{name}.json") in files.namelist()
            }
        return msgspec.convert(documents, Export)
    except (zipfile.BadZipFile, zlib.error, *DECODE_ERRORS) as error:
        text = f"the file is not the result of `mc admin cluster iam export`: {error}"
        raise Refused("BadExport", text) from None


def users_of(
    export: Export, root: Key | None, other_buckets: Sequence[str], report: Report
) -> dict[str, User]:
    """Return the users by name, and report those that cannot be kept.

    The export lacks MinIO's `root` user. Its own key is imported only if it has a secret. No user
    gets access to `other_buckets`.
    """
    arns = [
        f"{S3_ARN_PREFIX}{name.replace('$', '${$}')}{suffix}"
        for name in other_buckets
        for suffix in ("", "/*")
    ]
    denial = [{"Effect": "Deny", "Action": "s3:*", "Resource": arns}] if arns else []
    limits = _managed_policy("limits", [policies.NO_ACLS, policies.NO_SECONDARY_CHECKS, *denial])
    entries = dict(export.users)
    if root and (root.secret or any(key.parent == root.access for key in export.svcaccts.values())):
        entries[root.access] = _Entry("enabled", root.secret)
    users = {}
    for name, entry in entries.items():
        try:
            granted = (
                _managed_policy("root", [{"Effect": "Allow", **policies.EVERYTHING}])
                if root and name == root.access
                else _policies_of(export, name, report)
            )
            user = User(limits | granted, _keys_of(export, name, entry, report))
            _check(name, user)
            users[name] = user
        except Refused as error:
            report.problem(f"user {name}", error.message)
        except (TypeError, AttributeError):
            report.problem(f"user {name}", "one of its policies is malformed")
    for access, key in export.svcaccts.items():
        if key.parent not in users:
            text = (
                f"its user {key.parent} is not imported. If that is MinIO's root user, import "
                "with its credentials"
            )
            report.problem(f"key {access}", text)
    for name in export.stsuser_mappings:
        report.problem(f"user {name}", "users of LDAP or OpenID Connect are not imported")
    return users


def _managed_policy(name: str, statements: Sequence[Any]) -> dict[str, str]:
    text = policies.document_of(statements)
    digest = hashlib.sha256(text.encode()).hexdigest()[:12]
    return (
        {f"minio-{re.sub(r'[^a-z0-9-]', '_', name.lower())[:100]}-{digest}": text} if text else {}
    )


def _policies_of(export: Export, user: str, report: Report) -> dict[str, str]:
    groups = [name for name, group in export.groups.items() if user in (group.members or ())]
    if any(export.groups[name].status != "enabled" for name in groups):
        report.note(f"user {user}", "as in MinIO, a member of a disabled group has no permissions")
        return {}
    mappings = [export.user_mappings.get(user), *map(export.group_mappings.get, groups)]
    documents: dict[str, str] = {}
    for name in {
        name.strip() for mapping in mappings if mapping for name in mapping.policy.split(",")
    } - {""}:
        if name not in export.policies:
            raise Refused("NoPolicy", f"the export lacks its policy {name}, which may deny access")
        if re.search(r"'(admin|kms|sts):", str(export.policies[name])):
            report.note(f"policy {name}", "only its S3 actions are imported")
        warn = partial(report.problem, f"policy {name} of user {user}")
        documents |= _managed_policy(name, policies.from_minio(export.policies[name], warn))
    return documents


def _keys_of(export: Export, user: str, entry: _Entry, report: Report) -> set[Key]:
    status = "Active" if entry.status == "enabled" else "Inactive"
    keys = {Key(user, entry.secret_key, status)} if entry.secret_key else set()
    for access, key in export.svcaccts.items():
        if key.parent != user:
            continue
        warn = partial(report.problem, f"key {access}")
        if not _ACCESS_KEY.fullmatch(access):
            warn("an access key may contain only letters, digits and the characters +.@_-")
            continue
        limit: list[Any] = []
        if (key.session_policy or {}).get("Statement") or (key.claims or {}).get(
            "sa-policy"
        ) != "inherited-policy":
            limit = policies.from_minio(key.session_policy or {}, warn)
            if not limit:
                report.note(f"key {access}", "its own policy allows no S3 action")
                limit = [{"Effect": "Deny", **policies.EVERYTHING}]
            limit.append(policies.NO_SECONDARY_CHECKS)
        if (end_us := parse_time(key.expiration or "1970-01-01")) is None or end_us > 0:
            expired = {"DateGreaterThanEquals": {"aws:CurrentTime": format_seconds(end_us or 0)}}
            limit = limit or [{"Effect": "Allow", **policies.EVERYTHING}]
            limit.append({"Effect": "Deny", **policies.EVERYTHING, "Condition": expired})
        key_status = status if key.status in {"on", "enabled"} else "Inactive"
        keys.add(Key(access, key.secret_key, key_status, policies.document_of(limit)))
    return keys


def _check(name: str, user: User) -> None:
    if not _USER_NAME.fullmatch(name):
        raise Refused(
            "BadName", "a name must have at most 64 letters, digits and characters +=,.@_-"
        )
    if len(user.policies) > POLICIES_MAX:
        raise Refused("LimitExceeded", f"it has more than {POLICIES_MAX - 1} policies: merge some")
    for policy_name, text in user.policies.items():
        if len(text) > POLICY_CHARS_MAX:
            remedy = "import into an empty project" if "-limits-" in policy_name else "split it"
            raise Refused(
                "LimitExceeded", f"{policy_name} exceeds {POLICY_CHARS_MAX} characters: {remedy}"
            )
    combine_policies(tuple(user.policies.values()))
    for key in user.keys:
        combine_policies((key.session_policy,) if key.session_policy else ())
