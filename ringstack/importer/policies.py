"""The translation of policies, which never allows more than the original did. Pure.

MinIO evaluates the same document differently than Amazon and Ringstack do:

- Fewer actions exist. For example, `s3:GetObject` also governs the reads of old versions.
- `BUCKET/*` also matches the actions on the bucket itself.
- A bucket policy applies only to anonymous requests.

An Allow that cannot be translated is dropped, and such a Deny is widened.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from typing import Any

from core.aws import policy
from core.aws.actions import ACTIONS, BUCKET, OBJECT, matching_actions
from core.aws.policy import S3_ARN_PREFIX
from core.errors import Refused
from core.json_types import JsonObject

Warn = Callable[[str], None]
EVERYTHING = {"Action": "s3:*", "Resource": f"{S3_ARN_PREFIX}*"}
_ACCESS_SETTINGS = ("Acl", "OwnershipControls", "PublicAccessBlock", "Website")
# Ringstack's actions, each with the action that MinIO checks for the same request.
GOVERNED_BY = {
    "s3:GetObjectVersion": "s3:GetObject",
    "s3:DeleteObjectVersion": "s3:DeleteObject",
    "s3:ListBucketVersions": "s3:ListBucket",
    "s3:DeleteBucketWebsite": "s3:PutBucketPolicy",
    **{
        f"s3:{verb}ObjectVersionTagging": f"s3:{verb}ObjectTagging"
        for verb in ("Get", "Put", "Delete")
    },
    **{
        f"s3:{verb}Bucket{name}": f"s3:{verb}BucketPolicy"
        for verb in ("Get", "Put")
        for name in _ACCESS_SETTINGS
    },
}
# MinIO has no ACLs, so none of its users could share data through one.
NO_ACLS = {
    "Effect": "Deny",
    "Action": ["s3:PutBucketAcl", "s3:PutObjectAcl", "s3:PutObjectVersionAcl"],
    "Resource": "*",
    "Condition": {"StringNotEquals": {"s3:x-amz-acl": "private"}},
}
# MinIO needs no further permission to upload or copy tags, or to return 404 for a missing key.
NO_SECONDARY_CHECKS = {
    "Effect": "Allow",
    "Action": [
        "s3:GetObjectTagging",
        "s3:GetObjectVersionTagging",
        "s3:ListBucket",
        "s3:PutObjectTagging",
    ],
    "Resource": "*",
    "Condition": {"Bool": {"s3:SecondaryCheck": "true"}},
}
# The condition keys that have the same values in both services.
SAME_KEYS = (
    *("aws:currenttime", "aws:epochtime", "aws:referer", "aws:securetransport", "aws:sourceip"),
    *("aws:useragent", "aws:username", "s3:delimiter", "s3:max-keys", "s3:prefix"),
    *("s3:existingobjecttag/", "s3:requestobjecttag", "s3:object-lock-", "s3:x-amz-storage-class"),
    "s3:x-amz-server-side-encryption",
)
_OTHER_VARIABLE = re.compile(r"\$\{(?!aws:username\})[^}]*\}?")


def document_of(statements: Iterable[Any]) -> str:
    """Return a policy document, or "" if there are no statements."""
    listed = list(statements)
    document = {"Version": "2012-10-17", "Statement": listed}
    return json.dumps(document, separators=(",", ":"), sort_keys=True) if listed else ""


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [] if value is None else [value]


def from_minio(document: JsonObject, warn: Warn) -> list[JsonObject]:
    """Return the statements of a MinIO policy that concern S3, without principals."""
    # MinIO's user ID is the user's name.
    document = json.loads(json.dumps(document).replace("aws:userid", "aws:username"))
    translated = (_statement(original, warn) for original in _as_list(document.get("Statement")))
    return [statement for statement in translated if statement]


def _statement(original: JsonObject, warn: Warn) -> JsonObject | None:
    denies = original.get("Effect") != "Allow"
    if not (actions := _actions(original, denies=denies)):
        return None
    statement: JsonObject = {"Effect": "Deny" if denies else "Allow", "Action": _short(actions)}
    is_negated = not original.get("Resource")
    element = "NotResource" if is_negated else "Resource"
    if not denies and bool(original.get("NotResource")) != is_negated:
        warn("an Allow is dropped, because it needs either Resource or NotResource")
        return None
    resources = {
        S3_ARN_PREFIX + path
        for pattern in _as_list(original.get(element))
        for path in _paths(pattern, warn, widen=denies != is_negated)
    }
    if not (resources or denies):
        return None
    statement |= {element: sorted(resources)} if resources else {"Resource": "*"}
    for operator, clauses in (original.get("Condition") or {}).items():
        for key, value in clauses.items():
            values = sorted(_as_list(value), key=str)
            is_same = key.lower().startswith(SAME_KEYS) and not key.lower().endswith("-key-id")
            trial = {"Effect": "Allow", **EVERYTHING, "Condition": {operator: {key: values}}}
            if is_same and not _OTHER_VARIABLE.search(str(values)) and not _error_in(trial):
                statement.setdefault("Condition", {}).setdefault(operator, {})[key] = values
            elif denies:
                warn(f"a Deny applies regardless of {key}, because that condition cannot be kept")
            else:
                warn(f"an Allow is dropped, because its condition on {key} cannot be kept")
                return None
    return statement


def _actions(original: JsonObject, *, denies: bool) -> set[str]:
    def matching(patterns: Any) -> set[str]:
        names = {name for pattern in _as_list(patterns) for name in matching_actions(pattern)}
        return names | ({"s3:GetObject"} if "s3:GetObjectVersion" in _as_list(patterns) else set())

    default = "s3:*" if original.get("NotAction") else None
    minio_actions = matching(original.get("Action") or default) - matching(
        original.get("NotAction")
    )
    if denies and not minio_actions.isdisjoint({"s3:GetBucketPolicy", "s3:PutBucketPolicy"}):
        minio_actions |= matching_actions("s3:*Object*Acl")
    direct_actions = minio_actions if denies else minio_actions & {"s3:ListBucketVersions"}
    return {
        action
        for action in ACTIONS
        if GOVERNED_BY.get(action, action) in minio_actions or action in direct_actions
    }


def _short(actions: set[str]) -> list[str]:
    """Return patterns for exactly these actions, because a policy's size is limited."""
    patterns = []
    for pattern in ("s3:*", "s3:Get*", "s3:Put*", "s3:List*", "s3:Delete*"):
        if matching_actions(pattern) <= actions:
            patterns.append(pattern)
            actions = actions.difference(matching_actions(pattern))
    return sorted({*patterns, *actions})


def _paths(pattern: str, warn: Warn, *, widen: bool) -> list[str]:
    """Return the paths of a resource pattern. They match more with `widen`, and otherwise less."""
    path = pattern.removeprefix(S3_ARN_PREFIX)
    if path == pattern and not pattern.startswith("*"):
        return []  # The resource belongs to another service.
    if _OTHER_VARIABLE.search(path):
        warn(f"the resource {pattern} has an unsupported variable, so access is narrowed")
        if not widen:
            return []
        path = _OTHER_VARIABLE.sub("*", path)
    # MinIO matches a bucket's actions against `BUCKET/`, and Ringstack against `BUCKET`.
    stem = path.rstrip("*")
    if widen:
        return (
            [path, stem[:-1]]
            if stem[:-1] and stem.endswith(("/", "?")) and "/" not in stem[:-1]
            else [path]
        )
    if "/" not in path and stem == path and re.search(r"[*?]", path):
        warn(f"the resource {pattern} is narrowed, because it could match other buckets")
        return [f"*/{path}"] if path.startswith("*") else []
    bucket = re.fullmatch(r"([^/*?]*\*?)/\*+|([^/*?]+)/", path)
    return [path, bucket[1] or bucket[2] or path] if bucket else [path]


def _error_in(statement: JsonObject, bucket: str = "") -> str:
    try:
        if bucket:
            policy.check_bucket_keys(policy.parse(document_of([statement]), bucket))
        else:
            policy.parse_identity(document_of([statement]))
    except Refused as error:
        return error.message
    return ""


def bucket_policy(
    text: bytes, bucket: str, warn: Warn, *, is_minio: bool, importer_id: str = ""
) -> str:
    """Return the translation of a bucket policy, which may be empty. Raise Refused if invalid.

    No Deny applies to the user `importer_id`, because it would block the next run.
    """
    try:
        document = json.loads(text)
        originals = [dict(statement) for statement in _as_list(document["Statement"])]
    except (ValueError, TypeError, KeyError):
        raise policy.malformed("the source's policy is not valid JSON") from None
    statements, may_allow = [], True
    for number, original in enumerate(originals, 1):
        principal, denies = original.get("Principal"), original.get("Effect") != "Allow"
        is_public = "*" in _as_list(
            principal.get("AWS") if isinstance(principal, dict) else principal
        )
        candidates = (
            _anonymous(original, bucket, warn) if is_minio else [original | {"Principal": "*"}]
        )
        for statement in candidates:
            error = (
                _error_in(statement, bucket) if is_public else "it names principals of the source"
            )
            if "${" in str(original) and not is_minio:
                error = "its variables describe principals of the source"
            if not is_minio and re.search(
                r"(?i)aws:(user|principal)(?!agent)", str(original.get("Condition"))
            ):
                error = "its condition describes principals of the source"
            if not error:
                if denies and not is_minio:
                    clauses = statement.setdefault("Condition", {}).setdefault(
                        "StringNotEquals", {}
                    )
                    clauses["aws:userid"] = importer_id
                statements.append(statement)
                continue
            may_allow &= not denies
            others = ", and with it every Allow" if denies else ""
            warn(f"statement {number} is dropped{others}: {error}")
    return document_of(
        statement for statement in statements if may_allow or statement["Effect"] == "Deny"
    )


def _anonymous(original: JsonObject, bucket: str, warn: Warn) -> list[JsonObject]:
    statements = from_minio({"Statement": original}, warn)
    for statement in statements:
        statement["Principal"] = "*"
        statement.setdefault("Condition", {}).setdefault("StringEquals", {})["aws:userid"] = (
            policy.ANONYMOUS_USER_ID
        )
        actions = {name for pattern in statement["Action"] for name in matching_actions(pattern)}
        if statement["Effect"] == "Allow":
            actions -= set(NO_ACLS["Action"])
        # Ringstack rejects an action that cannot apply to any resource of its statement.
        samples = {BUCKET: "s3:ListBucket", OBJECT: "s3:GetObject"}
        kinds = {
            kind
            for kind, name in samples.items()
            if not _error_in(statement | {"Action": name}, bucket)
        }
        statement["Action"] = _short({name for name in actions if ACTIONS[name] in kinds})
    return statements
