"""Who may do what with a bucket, in words: of its policy, its access control lists, and what holds them back. Pure.

Where a rule cannot be said plainly, its own words are shown; in doubt more access is told than there is. The object store decides.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

EVERYBODY = "Everybody"
ARN = "arn:aws:s3:::"
_PRINCIPAL = re.compile(r"arn:aws:iam::([^:]+):(?:root|user/(.+)|(role/.+))\Z")
_WORDS = {  # in the order in which they are said
    "s3:*": "do everything with",
    "s3:GetObject": "read",
    "s3:ListBucket": "list names in",
    "s3:PutObject": "write",
    "s3:DeleteObject": "delete",
}
_KNOWN = {action.lower(): action for action in _WORDS}
_GROUPS = {"AllUsers": EVERYBODY, "AuthenticatedUsers": "Everybody who can log in"}
_GRANTS = {  # of a bucket's own list
    "FULL_CONTROL": "list names, write, change this list",
    "READ": "list names",
    "WRITE": "write new objects",
    "READ_ACP": "see this list",
    "WRITE_ACP": "change this list",
}


class Line(NamedTuple):
    """One permission. `statement` finds the one of the policy that gives it, see `mark_of`."""

    who: str
    may: str
    where: str = "anything here"
    statement: str = ""
    denies: bool = False
    conditional: bool = False
    held_back: bool = False  # by the public access block

    @property
    def sentence(self) -> str:
        """All but who."""
        may = "may never" if self.denies else "may"
        if_so = ", under conditions" if self.conditional else ""
        return f"{may} {self.may} {self.where}{if_so}"

    @property
    def is_public(self) -> bool:
        """Whether anybody without a name gets in."""
        return self.who.startswith(EVERYBODY) and not self.denies and not self.held_back


class Rules(NamedTuple):
    """What a bucket says of access. `grants`: grantee and permission of its list; `read`, `write`: its lists for Swift.

    `block`: the switches of the public access block that are on, by their names in the API.
    """

    policy: str = ""
    grants: Sequence[tuple[str, str]] = ()
    read: str = ""
    write: str = ""
    block: frozenset[str] = frozenset()


def lines_of(rules: Rules, bucket: str, projects: Mapping[str, str]) -> list[Line]:
    """Everybody outside of the bucket's project who may do something. `projects`: names by id."""
    given = [_of_statement(one, bucket, projects) for one in statements(rules.policy)]
    found = [*given, *map(_of_grant, rules.grants), *_of_swift(rules, projects)]
    # with a public policy, this switch closes the bucket to all other projects, whatever lets them in
    if "RestrictPublicBuckets" in rules.block and any(
        one.is_public and not one.conditional for one in given
    ):
        found = [one if one.denies else one._replace(held_back=True) for one in found]
    return sorted(found, key=lambda one: not one.is_public)


def summary(lines: Sequence[Line], project: str) -> str:
    """The whole in one sentence."""
    public = [one for one in lines if one.is_public]
    if public:
        more = f"; {len(public)} rules open it" if len(public) > 1 else ""
        return f"{public[0].who} {public[0].sentence}{more}."
    others = [one for one in lines if not one.denies and not one.held_back]
    if others:
        return f"The people of {project} may use it, and so may some others."
    return f"Only the people of {project} may use it."


# -- policies ------------------------------------------------------------------------------------


def statements(policy: str) -> list[dict[str, Any]]:
    """Those of a policy that the object store has taken."""
    given = json.loads(policy).get("Statement", []) if policy else []
    return given if isinstance(given, list) else [given]


def mark_of(statement: Mapping[str, Any]) -> str:
    """What a statement is found by again, wherever it stands."""
    text = json.dumps(statement, sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def with_statement(policy: str, statement: dict[str, Any]) -> str:
    """The policy with one more statement, unless it has it."""
    known = json.loads(policy) if policy else {"Version": "2012-10-17"}
    held = statements(policy)
    return _written(
        {**known, "Statement": [*held, *([statement] if statement not in held else [])]}
    )


def without_statement(policy: str, mark: str) -> str:
    """The policy without one of its statements, "" when it was the last."""
    left = [one for one in statements(policy) if mark_of(one) != mark]
    return _written({**json.loads(policy), "Statement": left}) if left else ""


def _written(policy: dict[str, Any]) -> str:
    return json.dumps(policy, indent=2, ensure_ascii=False)


def public_read(bucket: str, prefix: str = "") -> dict[str, Any]:
    """A statement by which everybody reads what begins with a prefix."""
    return {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"{ARN}{bucket}/{literal(prefix)}*",
    }


def literal(text: str) -> str:
    """A text in a policy's pattern that means nothing but itself."""
    return re.sub(r"[*?$]", lambda found: f"${{{found[0]}}}", text)


def _texts(value: Any) -> list[str]:
    return [str(one) for one in (value if isinstance(value, list) else [value])]


def _of_statement(given: Mapping[str, Any], bucket: str, projects: Mapping[str, str]) -> Line:
    but_who, but_what, but_where = (
        f"Not{name}" in given for name in ("Principal", "Action", "Resource")
    )
    who = _who(given["NotPrincipal" if but_who else "Principal"], projects)
    what = _what(_texts(given["NotAction" if but_what else "Action"]))
    where = _where(_texts(given["NotResource" if but_where else "Resource"]), bucket)
    return Line(
        f"Everybody but {who}" if but_who else who,
        f"do everything but {what}" if but_what else what,
        f"anything but {where}" if but_where else where,
        statement=mark_of(given),
        denies=given["Effect"] == "Deny",
        conditional=bool(given.get("Condition")),
    )


def _who(principal: Any, projects: Mapping[str, str]) -> str:
    if principal == "*":
        return EVERYBODY
    found = [
        _name(kind, one, projects) for kind, given in principal.items() for one in _texts(given)
    ]
    return EVERYBODY if EVERYBODY in found else ", ".join(found)


def _name(kind: str, text: str, projects: Mapping[str, str]) -> str:
    if kind == "AWS" and text == "*":
        return EVERYBODY
    if kind == "CanonicalUser":
        return f"the project {text[:8]}…"
    if kind != "AWS":
        return text  # nobody here
    found = _PRINCIPAL.match(text)
    project = found[1] if found else text
    name = f"project {projects.get(project.replace('-', ''), project)}"
    person = (found[2] or found[3]) if found else None
    return f"{person} of {name}" if person else name


def _what(actions: Sequence[str]) -> str:
    known = {_KNOWN.get(one.lower(), one) for one in actions}
    if "s3:*" in known:
        return _WORDS["s3:*"]
    said = [words for action, words in _WORDS.items() if action in known]
    others = ", ".join(sorted(known - _WORDS.keys()))
    return ", ".join([*said, *([f"use {others} with"] if others else [])])


def _where(resources: Sequence[str], bucket: str) -> str:
    """What patterns mean."""
    paths = [one.removeprefix(ARN) for one in resources]
    if {f"{bucket}/*", f"{bucket}*", "*"} & set(paths):
        return "anything here"
    return ", ".join(_place(one, bucket) for one in paths)


def _place(path: str, bucket: str) -> str:
    if path == bucket:
        return "the bucket itself"
    below = path.removeprefix(f"{bucket}/")
    signs = re.sub(r"[^*?]", "", re.sub(r"\$\{[*?$]\}", "", below))
    name = re.sub(r"\$\{([*?$])\}", r"\1", below)
    if signs == "*" and below.endswith("*"):
        return f"what begins with “{name[:-1]}”"
    return f"“{name}”"


# -- lists ---------------------------------------------------------------------------------------


def _of_grant(grant: tuple[str, str]) -> Line:
    grantee, permission = grant
    who = _GROUPS.get(grantee, f"the project {grantee[:8]}…")
    return Line(who, _GRANTS.get(permission, permission), "here, by its access control list")


def _of_swift(rules: Rules, projects: Mapping[str, str]) -> list[Line]:
    """Lists of containers: `.r:*` and `.rlistings` are about who comes without a log-in, the rest names people."""
    found = []
    lists_names = ".rlistings" in rules.read.split(",")
    for may, given in (("read", rules.read), ("write, delete", rules.write)):
        for item in given.split(","):
            if item in {"", ".rlistings"}:
                continue
            by_link = item.startswith(".r:")
            one = Line(
                _swift_name(item, projects),
                "read, list names" if may == "read" and (lists_names or not by_link) else may,
                "here, by the list of the container",
                denies=item.startswith(".r:-"),
            )
            held_back = one.is_public and "IgnorePublicAcls" in rules.block
            found.append(one._replace(held_back=held_back))
    return found


def _swift_name(item: str, projects: Mapping[str, str]) -> str:
    if item == ".r:*":
        return EVERYBODY
    if item.startswith(".r:"):
        return f"Everybody who follows a link from {item[3:].removeprefix('-')}"
    if item == "*:*":
        return _GROUPS["AuthenticatedUsers"]
    project, colon, user = item.partition(":")
    if not colon:
        return f"whoever has the role {item} in this project"
    where = "any project" if project == "*" else f"project {projects.get(project, project)}"
    return f"the people of {where}" if user == "*" else f"{user} of {where}"
