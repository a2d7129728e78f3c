"""Amazon Resource Names (ARNs) and patterns for IAM names and paths. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple

from core.sql.rows import Row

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


def arn(account: str, kind: str, row: Row) -> str:
    """Return the ARN of a row that has a `path` and a `name`."""
    return f"arn:aws:iam::{account}:{kind}{row['path']}{row['name']}"


def arn_of(text: str) -> Arn | None:
    """Parse an IAM ARN, or return None if `text` is not one."""
    match = ARN.fullmatch(text)
    return None if match is None else Arn(*match.groups())


def policy_arn(account: str, row: Row) -> str:
    """Return the ARN of a policy. AWS managed policies have a name but no path."""
    if "path" in row:
        return arn(account, "policy", row)
    return f"arn:aws:iam::{BUILT_IN}:policy/{row['name']}"
