"""Names of Amazon's resources, and the forms that names have. Pure."""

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
BUILT_IN = "aws"  # the account of Amazon's own policies


class Arn(NamedTuple):
    """What an ARN of IAM names. `account`: twelve digits, or `aws`."""

    account: str
    kind: str
    path: str
    name: str


def arn(account: str, kind: str, row: Row) -> str:
    """The ARN of a row with a `path` and a `name`."""
    return f"arn:aws:iam::{account}:{kind}{row['path']}{row['name']}"


def arn_of(text: str) -> Arn | None:
    """An ARN that was given, None when it is none of IAM."""
    found = ARN.fullmatch(text)
    return None if found is None else Arn(*found.groups())


def policy_arn(account: str, row: Row) -> str:
    """The ARN of a policy; Amazon's own have a name alone."""
    if "path" in row:
        return arn(account, "policy", row)
    return f"arn:aws:iam::{BUILT_IN}:policy/{row['name']}"
