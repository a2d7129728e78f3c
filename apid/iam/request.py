"""One request to IAM or STS: who asks, in which account, and its parameters, each read by the form that it must have."""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from authd.accounts import policies, principals
from authd.service import Service
from authd.times import instant
from core.api.query_protocol import QueryFault
from core.auth.identity_wire import KeyReply
from core.errors import Refused
from core.sql.database import Connection
from core.sql.rows import Row
from proxy.access import policy
from proxy.access.identity_policy import joined

ITEMS_MAX = 1000
ITEMS = 100
TAGS_MAX = 50
TAG_KEY_CHARS_MAX, TAG_VALUE_CHARS_MAX = 128, 256
POLICY_CHARS_MAX = 6144  # without white space
TRUST_CHARS_MAX = 2048
NUMBER = re.compile(r"[0-9]{1,9}")

Result = Mapping[str, Any] | None


def invalid(message: str) -> QueryFault:
    """The error for what has not the form that it must have."""
    return QueryFault("ValidationError", message)


def not_built(what: str) -> QueryFault:
    """The error for what Amazon has and this cloud has not."""
    return QueryFault("NotImplemented", f"{what[:100]} is not built", 501)


class Page(NamedTuple):
    """Part of a list that was asked for: what follows `after`, a name, and how much."""

    after: str
    size: int

    def of(self, several: Sequence[Row], key: str = "name") -> tuple[list[Row], dict[str, Any]]:
        """The rows of this page out of all, and the elements that say whether there are more."""
        ordered = sorted(several, key=lambda row: str(row[key]))
        return self.cut([row for row in ordered if str(row[key]) > self.after], key)

    def cut(self, following: Sequence[Row], key: str) -> tuple[list[Row], dict[str, Any]]:
        """The same out of rows in order, of which none is before the page."""
        rows = list(following[: self.size])
        if len(following) <= self.size:
            return rows, {"IsTruncated": False}
        marker = base64.urlsafe_b64encode(str(rows[-1][key]).encode()).decode()
        return rows, {"IsTruncated": True, "Marker": marker}


class IamRequest(NamedTuple):
    """`number` is that of the account, `given` what was asked for, `db` the transaction that all of it happens in.

    `context`: what conditions of policies may ask of the request.
    """

    authority: Service
    db: Connection
    holder: KeyReply
    number: str
    given: Mapping[str, Any]
    context: Mapping[str, Sequence[str]]

    @property
    def project_id(self) -> str:
        """The account's project."""
        return self.holder.identity.project_id

    def text(self, name: str, form: re.Pattern[str], default: str | None = None) -> str:
        """A parameter of a form. Raises QueryFault."""
        value = self.given.get(name, default)
        if value is None:
            raise invalid(f"{name} must not be null")
        if not isinstance(value, str) or form.fullmatch(value) is None:
            raise invalid(f"The specified value for {name} is invalid: {str(value)[:100]}")
        return value

    def long_text(self, name: str, chars_max: int, default: str = "") -> str:
        """A parameter of any form. Raises QueryFault."""
        value = self.given.get(name, default)
        if not isinstance(value, str) or len(value) > chars_max or "\0" in value:
            raise invalid(f"{name} must have length less than or equal to {chars_max}")
        return value

    def number_of(self, name: str, default: int, least: int, most: int) -> int:
        """A whole number. Raises QueryFault."""
        value = int(self.text(name, NUMBER, str(default)))
        if not least <= value <= most:
            raise invalid(f"{name} must be between {least} and {most}")
        return value

    def flag(self, name: str, *, default: bool = False) -> bool:
        """True or false. Raises QueryFault."""
        return self.text(name, re.compile("true|false"), str(default).lower()) == "true"

    def page(self) -> Page:
        """Which part of a list is wanted. Raises QueryFault."""
        marker = self.long_text("Marker", 1000)
        try:
            after = base64.urlsafe_b64decode(marker).decode()
        except (binascii.Error, ValueError):
            raise invalid("Invalid Marker") from None
        return Page(after, self.number_of("MaxItems", ITEMS, 1, ITEMS_MAX))

    def tags(self) -> dict[str, str]:
        """`Tags` by their keys. Raises QueryFault."""
        given = self.given.get("Tags") or []
        found = {}
        for one in given if isinstance(given, list) else [None]:
            key = one.get("Key") if isinstance(one, dict) else None
            value = one.get("Value", "") if isinstance(one, dict) else None
            if not isinstance(key, str) or not isinstance(value, str):
                raise invalid("Tags is malformed")
            if not 1 <= len(key) <= TAG_KEY_CHARS_MAX or len(value) > TAG_VALUE_CHARS_MAX:
                raise invalid(f"The tag {key[:100]} is too long")
            found[key] = value
        return found

    def tag_keys(self) -> list[str]:
        """`TagKeys`. Raises QueryFault."""
        given = self.given.get("TagKeys") or []
        if not isinstance(given, list) or not all(isinstance(one, str) for one in given):
            raise invalid("TagKeys is malformed")
        return given

    def policy(self, name: str = "PolicyDocument") -> str:
        """The policy of somebody, as it was given. Raises QueryFault("MalformedPolicyDocument"), LimitExceeded."""
        text = self._document(name, POLICY_CHARS_MAX)
        _read(policy.parse_identity, text)
        return text

    async def trust(self, name: str) -> Row:
        """Who may assume a role, as it was given, and who that is now. Raises as `policy` does."""
        text = self._document(name, TRUST_CHARS_MAX)
        _read(policy.parse_trust, text)
        _read(policy.check_trust_keys, policy.parse_trust(text))
        named = policy.principals_in(text)
        ids = await principals.ids_of(self.db, named)
        _read(partial(policy.check_principals_exist, named), ids)
        return {"trust": text, "trusted": policy.people_of(named, ids)}

    def _document(self, name: str, chars_max: int) -> str:
        text = self.long_text(name, policy.POLICY_BYTES_MAX)
        if len("".join(text.split())) > chars_max:
            raise Refused("LimitExceeded", f"Cannot exceed quota for PolicySize: {chars_max}")
        return text


def _read(parse: Callable[[Any], Any], given: object) -> None:
    try:
        parse(given)
    except Refused as error:
        raise QueryFault("MalformedPolicyDocument", error.message) from None


async def check_together(asked: IamRequest, holder: Row) -> None:
    """All that a user, group or role has now can be asked at each request. Raises LimitExceeded."""
    try:
        joined(await policies.documents(asked.db, holder))
    except Refused as error:
        raise Refused("LimitExceeded", error.message) from None


def merged(tags: Mapping[str, str], more: Mapping[str, str]) -> dict[str, str]:
    """Tags with others. Raises LimitExceeded."""
    found = {**tags, **more}
    if len(found) > TAGS_MAX:
        raise Refused("LimitExceeded", f"Cannot exceed quota for tags: {TAGS_MAX}")
    return found


def render_tags(tags: Mapping[str, str]) -> list[dict[str, str]]:
    """Tags as answers have them."""
    return [{"Key": key, "Value": tags[key]} for key in sorted(tags)]


def render_document(text: str) -> str:
    """A policy as answers have it: escaped as in a URL."""
    return quote(text, safe="")


def format_time(us: int) -> str:
    """A time as answers have it, to the second."""
    return instant(us - us % 1_000_000).partition(".")[0] + "Z"
