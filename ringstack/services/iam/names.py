"""Amazon Resource Names (ARNs) and patterns for IAM names and paths. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple

from authd.read_model import MemberRow, PolicyRow

NAME = re.compile(r"[\w+=,.@-]{1,128}", re.ASCII)
SHORT_NAME = re.compile(r"[\w+=,.@-]{1,64}", re.ASCII)
PATH = re.compile(r"/|/[!-~]{1,510}/")
PATH_PREFIX = re.compile(r"/[!-~]{0,511}")
ARN = re.compile(
    r"arn:aws:iam::([0-9]{12}|aws):(user|group|role|policy)(/(?:[!-~]+/)?)([\w+=,.@-]+)"
)
BUILT_IN = "aws"  # The account of AWS managed policies.


class Arn(NamedTuple):
    """A parsed IAM ARN. `account` is twelve digits or `aws`."""

    account: str
    kind: str
    path: str
    name: str


def arn(account: str, kind: str, row: MemberRow | PolicyRow) -> str:
    """Return the ARN of a user, group, role or policy."""
    return f"arn:aws:iam::{account}:{kind}{row['path']}{row['name']}"


def arn_of(text: str) -> Arn | None:
    """Parse an IAM ARN, or return None if `text` is not one."""
    match = ARN.fullmatch(text)
    return None if match is None else Arn(*match.groups())


def policy_arn(account: str, row: PolicyRow) -> str:
    """Return the ARN of a policy in `account`, or of an AWS managed policy."""
    return arn(account if row["project_id"] else BUILT_IN, "policy", row)
