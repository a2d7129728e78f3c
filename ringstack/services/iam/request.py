"""An IAM or STS request: the caller, the account and parameter validation."""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote

from authd.accounts import policies, principals
from authd.read_model import MemberRow
from authd.service import Service
from core.api.query_protocol import QueryFault
from core.auth.identity_wire import KeyReply
from core.aws import policy
from core.aws.identity_policy import combine_policies
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import paging
from core.sql.database import Connection

ITEMS_MAX = 1000
ITEMS_DEFAULT = 100
TAGS_MAX = 50
TAG_KEY_CHARS_MAX, TAG_VALUE_CHARS_MAX = 128, 256
POLICY_CHARS_MAX = 6144  # Excluding white space.
TRUST_CHARS_MAX = 2048
NUMBER = re.compile(r"[0-9]{1,9}")

T = TypeVar("T")
Result = JsonObject | None


def invalid(message: str) -> QueryFault:
    """Return the ValidationError for a malformed parameter."""
    return QueryFault("ValidationError", message)


def not_implemented(feature: str) -> QueryFault:
    """Return the 501 error for an AWS feature that is not implemented."""
    return QueryFault("NotImplemented", f"{feature[:100]} is not supported", 501)


class Page(NamedTuple):
    """A requested page of a list: at most `size` items that sort after `after`."""

    after: str
    size: int

    def select(self, all_rows: Sequence[T], key: Callable[[T], str]) -> tuple[list[T], JsonObject]:
        """Return this page of an unsorted list, and the pagination response elements."""
        following = sorted((row for row in all_rows if key(row) > self.after), key=key)
        page = paging.slice_page(following, paging.PageRequest(limit=self.size), key)
        return page.rows, pagination_elements(page, key)


def pagination_elements(page: paging.Page[T], key: Callable[[T], str]) -> JsonObject:
    """Return the `IsTruncated` and `Marker` response elements for a page sorted by `key`."""
    if not page.has_more:
        return {"IsTruncated": False}
    marker = base64.urlsafe_b64encode(key(page.rows[-1]).encode()).decode()
    return {"IsTruncated": True, "Marker": marker}


class IamRequest(NamedTuple):
    """An authenticated IAM or STS request.

    `db` is the transaction for the whole request.
    `context` holds the values that policy conditions can test.
    """

    identity_service: Service
    db: Connection
    signer: KeyReply
    account_number: str
    parameters: Mapping[str, Any]
    context: Mapping[str, Sequence[str]]

    @property
    def project_id(self) -> str:
        """The ID of the account's project."""
        return self.signer.identity.project_id

    def text(self, name: str, pattern: re.Pattern[str], default: str | None = None) -> str:
        """Return the string parameter `name`. Raise QueryFault unless it matches `pattern`."""
        value = self.parameters.get(name, default)
        if value is None:
            raise invalid(f"{name} must not be null")
        if not isinstance(value, str) or pattern.fullmatch(value) is None:
            raise invalid(f"The specified value for {name} is invalid: {str(value)[:100]}")
        return value

    def long_text(self, name: str, chars_max: int, default: str = "") -> str:
        """Return free text of at most `chars_max` characters, or raise QueryFault."""
        value = self.parameters.get(name, default)
        if not isinstance(value, str) or len(value) > chars_max or "\0" in value:
            raise invalid(f"{name} must have length less than or equal to {chars_max}")
        return value

    def integer(self, name: str, default: int, minimum: int, maximum: int) -> int:
        """Return an integer parameter within the given bounds, or raise QueryFault."""
        value = int(self.text(name, NUMBER, str(default)))
        if not minimum <= value <= maximum:
            raise invalid(f"{name} must be between {minimum} and {maximum}")
        return value

    def flag(self, name: str, *, default: bool = False) -> bool:
        """Return a boolean parameter, or raise QueryFault."""
        return self.text(name, re.compile("true|false"), str(default).lower()) == "true"

    def page(self) -> Page:
        """Return the page that `Marker` and `MaxItems` select, or raise QueryFault."""
        marker = self.long_text("Marker", 1000)
        try:
            after = base64.urlsafe_b64decode(marker).decode()
        except (binascii.Error, ValueError):
            raise invalid("Invalid Marker") from None
        return Page(after, self.integer("MaxItems", ITEMS_DEFAULT, 1, ITEMS_MAX))

    def tags(self) -> dict[str, str]:
        """Return the `Tags` parameter as a dictionary, or raise QueryFault."""
        raw_tags = self.parameters.get("Tags") or []
        parsed = {}
        for tag in raw_tags if isinstance(raw_tags, list) else [None]:
            key = tag.get("Key") if isinstance(tag, dict) else None
            value = tag.get("Value", "") if isinstance(tag, dict) else None
            if not isinstance(key, str) or not isinstance(value, str):
                raise invalid("Tags is malformed")
            if not 1 <= len(key) <= TAG_KEY_CHARS_MAX or len(value) > TAG_VALUE_CHARS_MAX:
                raise invalid(f"The tag {key[:100]} is too long")
            parsed[key] = value
        return parsed

    def tag_keys(self) -> list[str]:
        """Return the `TagKeys` parameter, or raise QueryFault."""
        keys = self.parameters.get("TagKeys") or []
        if not isinstance(keys, list) or not all(isinstance(key, str) for key in keys):
            raise invalid("TagKeys is malformed")
        return keys

    def policy(self, name: str = "PolicyDocument") -> str:
        """Validate an identity policy document and return its text unchanged.

        Raises:
            QueryFault: The document is invalid (MalformedPolicyDocument).
            Refused: The document is too large (LimitExceeded).
        """
        text = self._document(name, POLICY_CHARS_MAX)
        _validate_policy(policy.parse_identity, text)
        return text

    async def trust(self, name: str) -> tuple[str, dict[str, Sequence[str]]]:
        """Validate the trust policy in parameter `name`, and return `trust` and `trusted`.

        These role columns hold the policy text as submitted, and the IDs to which the policy's
        principals resolve now. Raises the same errors as `policy`.
        """
        text = self._document(name, TRUST_CHARS_MAX)
        _validate_policy(policy.parse_trust, text)
        _validate_policy(policy.check_trust_keys, policy.parse_trust(text))
        principal_names = policy.principals_in(text)
        ids = await principals.resolve_ids(self.db, principal_names)
        _validate_policy(partial(policy.check_principals_exist, principal_names), ids)
        return text, policy.resolve_principal_ids(principal_names, ids)

    def _document(self, name: str, chars_max: int) -> str:
        text = self.long_text(name, policy.POLICY_BYTES_MAX)
        if len("".join(text.split())) > chars_max:
            raise Refused("LimitExceeded", f"Cannot exceed quota for PolicySize: {chars_max}")
        return text


def _validate_policy(parse: Callable[[Any], Any], value: object) -> None:
    try:
        parse(value)
    except Refused as error:
        raise QueryFault("MalformedPolicyDocument", error.message) from None


async def check_combined_policies(request: IamRequest, entity: MemberRow) -> None:
    """Check that all policies of a user, group or role together stay within the limit.

    The limit exists because the combined policies are evaluated on each request.

    Raises:
        Refused: The combined policies exceed the limit (LimitExceeded).
    """
    try:
        combine_policies(await policies.get_documents(request.db, entity))
    except Refused as error:
        raise Refused("LimitExceeded", error.message) from None


def merge_tags(tags: Mapping[str, str], new_tags: Mapping[str, str]) -> dict[str, str]:
    """Return `tags` updated with `new_tags`.

    Raises:
        Refused: The result has too many tags (LimitExceeded).
    """
    combined = {**tags, **new_tags}
    if len(combined) > TAGS_MAX:
        raise Refused("LimitExceeded", f"Cannot exceed quota for tags: {TAGS_MAX}")
    return combined


def render_tags(tags: Mapping[str, str]) -> list[dict[str, str]]:
    """Render tags for a response, sorted by key."""
    return [{"Key": key, "Value": tags[key]} for key in sorted(tags)]


def render_document(text: str) -> str:
    """Render a policy document for a response, URL-encoded."""
    return quote(text, safe="")
