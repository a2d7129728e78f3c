"""Tag sets of objects and buckets: validation, wire format and storage format. Pure.

A tag set is stored in one attribute in `x-amz-tagging` format, as ordered URL-encoded pairs. The
limits follow the Amazon S3 User Guide, "Categorizing your objects using tags".
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import quote, unquote_plus

from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import Node, document, element

ATTRIBUTE = "s3:tags"
OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256
_PUNCTUATION = frozenset("+-=._:/@")

Tags = Sequence[tuple[str, str]]


def validate(tags: Tags, count_max: int) -> Tags:
    """Validate and return the tags, or raise InvalidTag."""
    if len(tags) > count_max:
        raise S3Error("InvalidTag", f"There cannot be more than {count_max} tags.")
    keys = set()
    for key, value in tags:
        if not 1 <= len(key) <= KEY_CHARACTERS_MAX or not _has_valid_characters(key):
            raise S3Error("InvalidTag", "The TagKey you have provided is invalid")
        if len(value) > VALUE_CHARACTERS_MAX or not _has_valid_characters(value):
            raise S3Error("InvalidTag", "The TagValue you have provided is invalid")
        if key.lower().startswith("aws:"):
            raise S3Error("InvalidTag", "System tags cannot be added/updated by requester")
        if key in keys:
            raise S3Error("InvalidTag", "Cannot provide multiple Tags with the same key")
        keys.add(key)
    return tags


def _has_valid_characters(text: str) -> bool:
    return all(
        character.isalnum() or character == " " or character in _PUNCTUATION for character in text
    )


def parse_header(value: str) -> str:
    """Convert an `x-amz-tagging` header to its attribute value.

    Raises:
        S3Error: InvalidArgument or InvalidTag.
    """
    tags = []
    for part in value.split("&"):
        if part:
            key, _, text = part.partition("=")
            try:
                tags.append(
                    (unquote_plus(key, errors="strict"), unquote_plus(text, errors="strict"))
                )
            except UnicodeDecodeError:
                raise S3Error(
                    "InvalidArgument",
                    "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL "
                    "query parameters without tag name duplicates.",
                ) from None
    if any(key.lower().startswith("aws:") for key, _ in tags):
        raise S3Error("InvalidTag", "Your TagKey cannot be prefixed with aws:")
    return encode(validate(tags, OBJECT_TAGS_MAX))


def parse_document(node: Node, count_max: int) -> str:
    """Convert a `<Tagging>` document to its attribute value.

    Raises:
        S3Error: MalformedXML, InvalidTag or BadRequest.
    """
    tag_set = node.only("TagSet").one("TagSet")
    if tag_set is None:
        raise S3Error("MalformedXML")
    pairs = pairs_of(tag_set)
    if len(pairs) > count_max == OBJECT_TAGS_MAX:
        raise S3Error("BadRequest", f"Object tags cannot be greater than {OBJECT_TAGS_MAX}")
    return encode(validate(pairs, count_max))


def pairs_of(node: Node) -> Tags:
    """Return the (key, value) pairs of a node's `<Tag>` children.

    Raise MalformedXML if one is invalid.
    """
    tags = []
    for tag in node.children:
        key, value = tag.only("Key", "Value").value("Key"), tag.value("Value")
        if tag.name != "Tag" or key is None or value is None:
            raise S3Error("MalformedXML")
        tags.append((key, value))
    return tags


def encode(tags: Tags) -> str:
    """Encode tags as an attribute value."""
    return "&".join(f"{quote(key, safe='')}={quote(value, safe='')}" for key, value in tags)


def decode(encoded_tags: str) -> Tags:
    """Decode tags from an attribute value."""
    pairs = (part.partition("=") for part in encoded_tags.split("&") if part)
    return [(unquote_plus(key), unquote_plus(value)) for key, _, value in pairs]


def count(encoded_tags: str) -> int:
    """Return the number of tags in an attribute value."""
    return encoded_tags.count("&") + 1 if encoded_tags else 0


def render(encoded_tags: str) -> bytes:
    """Render an attribute value as a `<Tagging>` document."""
    tags = "".join(
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>"
        for key, value in decode(encoded_tags)
    )
    return document("Tagging", f"<TagSet>{tags}</TagSet>")
