"""Plain-language summary of a bucket's policy, ACLs and public access block. Pure.

A rule with no simple description is shown verbatim. When in doubt, the summary overstates access.
The object store makes the actual decision.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

EVERYONE = "Everyone"
ARN = "arn:aws:s3:::"
_PRINCIPAL = re.compile(r"arn:aws:iam::([^:]+):(?:root|user/(.+)|(role/.+))\Z")
_ACTION_LABELS = {  # In display order.
    "s3:*": "perform all actions on",
    "s3:GetObject": "read",
    "s3:ListBucket": "list",
    "s3:PutObject": "write",
    "s3:DeleteObject": "delete",
}
_ACTIONS_BY_LOWERCASE = {action.lower(): action for action in _ACTION_LABELS}
_GROUPS = {"AllUsers": EVERYONE, "AuthenticatedUsers": "Everyone with an account"}
_GRANTS = {  # Permissions of the bucket ACL.
    "FULL_CONTROL": "list, write, write the ACL",
    "READ": "list",
    "WRITE": "write new objects",
    "READ_ACP": "read the ACL",
    "WRITE_ACP": "write the ACL",
}


class Permission(NamedTuple):
    """One line of the summary: the actions that a principal may or may not perform.

    If the line comes from a policy statement, `statement` is that statement's `statement_hash`.
    """

    principal: str
    actions: str
    resources: str = "all objects"
    statement: str = ""
    denies: bool = False
    conditional: bool = False
    is_blocked: bool = False  # Overridden by the public access block.

    @property
    def sentence(self) -> str:
        """The text that follows the principal's name: "may" or "may not", actions, resources."""
        may = "may not" if self.denies else "may"
        suffix = ", with conditions" if self.conditional else ""
        return f"{may} {self.actions} {self.resources}{suffix}"

    @property
    def is_public(self) -> bool:
        """True if the permission gives effective public access."""
        return self.principal.startswith(EVERYONE) and not self.denies and not self.is_blocked


class AccessSettings(NamedTuple):
    """A bucket's access settings.

    Attributes:
        grants: (grantee, permission) pairs of the S3 ACL.
        read: The Swift read ACL.
        write: The Swift write ACL.
        block: The API names of the enabled public access block settings.
    """

    policy: str = ""
    grants: Sequence[tuple[str, str]] = ()
    read: str = ""
    write: str = ""
    block: frozenset[str] = frozenset()


def list_permissions(
    rules: AccessSettings, bucket: str, projects: Mapping[str, str]
) -> list[Permission]:
    """Return the permissions for principals outside the project, public ones first.

    `projects` maps project IDs to names.
    """
    policy_lines = [
        _statement_line(statement, bucket, projects) for statement in statements(rules.policy)
    ]
    lines = [*policy_lines, *map(_grant_line, rules.grants), *_swift_acl_lines(rules, projects)]
    # With a public policy, this setting blocks all other projects, regardless of how they were
    # granted access.
    if "RestrictPublicBuckets" in rules.block and any(
        line.is_public and not line.conditional for line in policy_lines
    ):
        lines = [line if line.denies else line._replace(is_blocked=True) for line in lines]
    return sorted(lines, key=lambda line: not line.is_public)


def summary(lines: Sequence[Permission], project: str) -> str:
    """Summarise the permissions in one sentence."""
    public = [line for line in lines if line.is_public]
    if public:
        more = f"; {len(public)} rules grant public access" if len(public) > 1 else ""
        return f"{public[0].principal} {public[0].sentence}{more}."
    others = [line for line in lines if not line.denies and not line.is_blocked]
    if others:
        return f"Members of {project} and other principals have access."
    return f"Only members of {project} have access."


# -- Policies -------------------------------------------------------------------------------------


def statements(policy: str) -> list[dict[str, Any]]:
    """Return the statements of a policy that the object store has accepted."""
    value = json.loads(policy).get("Statement", []) if policy else []
    return value if isinstance(value, list) else [value]


def statement_hash(statement: Mapping[str, Any]) -> str:
    """Return a hash that identifies a statement regardless of its position."""
    text = json.dumps(statement, sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def with_statement(policy: str, statement: dict[str, Any]) -> str:
    """Return the policy with a statement appended, unless it is already present."""
    document = json.loads(policy) if policy else {"Version": "2012-10-17"}
    existing = statements(policy)
    return _policy_json(
        {**document, "Statement": [*existing, *([statement] if statement not in existing else [])]}
    )


def without_statement(policy: str, digest: str) -> str:
    """Return the policy without the statement whose hash is `digest`, or "" if none remain."""
    remaining = [
        statement for statement in statements(policy) if statement_hash(statement) != digest
    ]
    return _policy_json({**json.loads(policy), "Statement": remaining}) if remaining else ""


def _policy_json(policy: dict[str, Any]) -> str:
    return json.dumps(policy, indent=2, ensure_ascii=False)


def public_read(bucket: str, prefix: str = "") -> dict[str, Any]:
    """Return a statement that allows anonymous reads under a prefix."""
    return {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"{ARN}{bucket}/{escape_pattern(prefix)}*",
    }


def escape_pattern(text: str) -> str:
    """Escape `*`, `?` and `$` for literal use in a policy pattern."""
    return re.sub(r"[*?$]", lambda match: f"${{{match[0]}}}", text)


def _texts(value: Any) -> list[str]:
    return [str(item) for item in (value if isinstance(value, list) else [value])]


def _statement_line(
    statement: Mapping[str, Any], bucket: str, projects: Mapping[str, str]
) -> Permission:
    not_principal, not_action, not_resource = (
        f"Not{name}" in statement for name in ("Principal", "Action", "Resource")
    )
    principals = _describe_principal(
        statement["NotPrincipal" if not_principal else "Principal"], projects
    )
    actions = _describe_actions(_texts(statement["NotAction" if not_action else "Action"]))
    resources = _describe_resources(
        _texts(statement["NotResource" if not_resource else "Resource"]), bucket
    )
    return Permission(
        f"Everyone except {principals}" if not_principal else principals,
        f"perform all actions except {actions}" if not_action else actions,
        f"all resources except {resources}" if not_resource else resources,
        statement=statement_hash(statement),
        denies=statement["Effect"] == "Deny",
        conditional=bool(statement.get("Condition")),
    )


def _describe_principal(principal: Any, projects: Mapping[str, str]) -> str:
    if principal == "*":
        return EVERYONE
    labels = [
        _principal_label(kind, identifier, projects)
        for kind, identifiers in principal.items()
        for identifier in _texts(identifiers)
    ]
    return EVERYONE if EVERYONE in labels else ", ".join(labels)


def _principal_label(kind: str, text: str, projects: Mapping[str, str]) -> str:
    if kind == "AWS" and text == "*":
        return EVERYONE
    if kind == "CanonicalUser":
        return f"the project {text[:8]}…"
    if kind != "AWS":
        return text  # This principal type does not exist in this cloud.
    match = _PRINCIPAL.match(text)
    project = match[1] if match else text
    name = f"project {projects.get(project.replace('-', ''), project)}"
    user = (match[2] or match[3]) if match else None
    return f"{user} of {name}" if user else name


def _describe_actions(actions: Sequence[str]) -> str:
    canonical_actions = {
        _ACTIONS_BY_LOWERCASE.get(action_name.lower(), action_name) for action_name in actions
    }
    if "s3:*" in canonical_actions:
        return _ACTION_LABELS["s3:*"]
    phrases = [label for action, label in _ACTION_LABELS.items() if action in canonical_actions]
    others = ", ".join(sorted(canonical_actions - _ACTION_LABELS.keys()))
    return ", ".join([*phrases, *([f"use {others} with"] if others else [])])


def _describe_resources(resources: Sequence[str], bucket: str) -> str:
    """Describe a statement's resource patterns."""
    paths = [resource.removeprefix(ARN) for resource in resources]
    if {f"{bucket}/*", f"{bucket}*", "*"} & set(paths):
        return "all objects"
    return ", ".join(_describe_path(path, bucket) for path in paths)


def _describe_path(path: str, bucket: str) -> str:
    if path == bucket:
        return "the bucket itself"
    key_pattern = path.removeprefix(f"{bucket}/")
    wildcards = re.sub(r"[^*?]", "", re.sub(r"\$\{[*?$]\}", "", key_pattern))
    name = re.sub(r"\$\{([*?$])\}", r"\1", key_pattern)
    if wildcards == "*" and key_pattern.endswith("*"):
        return f"objects with the prefix “{name[:-1]}”"
    return f"“{name}”"


# -- Access control lists -------------------------------------------------------------------------


def _grant_line(grant: tuple[str, str]) -> Permission:
    grantee, permission = grant
    grantee_label = _GROUPS.get(grantee, f"the project {grantee[:8]}…")
    return Permission(grantee_label, _GRANTS.get(permission, permission), "(bucket ACL)")


def _swift_acl_lines(rules: AccessSettings, projects: Mapping[str, str]) -> list[Permission]:
    """Describe the Swift container ACLs.

    `.r:*` and `.rlistings` apply to anonymous clients; the other entries name users.
    """
    lines = []
    lists_names = ".rlistings" in rules.read.split(",")
    for actions, acl in (("read", rules.read), ("write, delete", rules.write)):
        for item in acl.split(","):
            if item in {"", ".rlistings"}:
                continue
            is_referrer = item.startswith(".r:")
            line = Permission(
                _swift_name(item, projects),
                "read, list" if actions == "read" and (lists_names or not is_referrer) else actions,
                "(container ACL)",
                denies=item.startswith(".r:-"),
            )
            is_blocked = line.is_public and "IgnorePublicAcls" in rules.block
            lines.append(line._replace(is_blocked=is_blocked))
    return lines


def _swift_name(item: str, projects: Mapping[str, str]) -> str:
    if item == ".r:*":
        return EVERYONE
    if item.startswith(".r:"):
        return f"Everyone with the referrer {item[3:].removeprefix('-')}"
    if item == "*:*":
        return _GROUPS["AuthenticatedUsers"]
    project, colon, user = item.partition(":")
    if not colon:
        return f"users with the role {item} in this project"
    scope = "any project" if project == "*" else f"project {projects.get(project, project)}"
    return f"members of {scope}" if user == "*" else f"{user} of {scope}"
