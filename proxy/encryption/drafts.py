"""Record contents for encrypted bodies: drafts, entity tags and the layout of parts."""

from __future__ import annotations

import msgspec

from core.auth.key_wrap import SALT_BYTES
from core.env import Env
from core.errors import Corrupt
from proxy.encryption import envelope
from proxy.encryption.chunks import ChunkSequence
from proxy.encryption.envelope import EncryptionEnvelope, Method
from store.record import BodyDigest, Draft, ObjectRecord, PartMark

PART_NUMBER_BYTES = 2  # Size of the part number at the start of a part's salt.


def encrypted_draft(
    env: Env,
    draft: Draft,
    method: Method,
    digest: BodyDigest,
    attributes: dict[str, str],
    *,
    shows_md5: bool,
) -> Draft:
    """Return the metadata (`Draft`) to store with an encrypted body.

    Unless `draft` already sets them, the size is the plaintext size and the ETag is generated
    according to `method`.
    """
    return draft._replace(
        attributes=attributes,
        size=digest.size if draft.size is None else draft.size,
        etag=draft.etag or _new_etag(env, method, digest.md5, shows_md5=shows_md5),
    )


def _new_etag(env: Env, method: Method, md5: str, *, shows_md5: bool) -> str:
    """Return the entity tag of a new body."""
    is_opaque = method.is_opaque and not shows_md5
    return env.random_bytes(16).hex() if is_opaque else md5


def copy_draft(
    env: Env,
    source: ObjectRecord,
    source_envelope: EncryptionEnvelope | None,
    method: Method,
    draft: Draft,
    *,
    shows_md5: bool,
) -> Draft:
    """Return the draft for an encrypted copy of an object.

    The copy normally keeps the source's entity tag. It gets a new one in two cases:

    - The source's tag is an MD5, and the copy's encryption method must hide the MD5.
    - The source's tag is random, and the copy must show an MD5. Multipart objects are exempt.
    """
    draft = draft._replace(size=source.size if draft.size is None else draft.size)
    if draft.etag is not None:
        return draft
    was_opaque = source_envelope is not None and source_envelope.method.is_opaque
    if method.is_opaque and not shows_md5:
        keeps_etag = was_opaque
    else:
        keeps_etag = not was_opaque or bool(source.parts)
    if keeps_etag:
        return draft._replace(etag=source.etag)
    if source.parts:  # The MD5s of the parts would reveal as much.
        parts = tuple(msgspec.structs.replace(part, etag="") for part in source.parts)
        tag = f"{env.random_bytes(16).hex()}-{len(parts)}"
        return draft._replace(etag=tag, parts=parts)
    return draft


def view_independent_fields(record: ObjectRecord) -> tuple[object, ...]:
    """Return the fields that are the same in an object's stored and decrypted records.

    Comparing them shows whether two records describe the same object. They include the encryption
    envelope, which is unique to each body.
    """
    sensitive = envelope.sensitive_attributes(record.attributes)
    visible = {name: value for name, value in record.attributes.items() if name not in sensitive}
    return record.modified_us, record.content_type, record.expires_s, visible


def part_sequence(record: ObjectRecord, mark: PartMark) -> ChunkSequence:
    """Return the salt and plaintext size of an encrypted multipart upload part.

    Raise Corrupt unless the salt has the right length and starts with `mark.number`.
    """
    salt = bytes.fromhex(record.attributes.get(envelope.PART_SALT_ATTRIBUTE, ""))
    if int.from_bytes(salt[:PART_NUMBER_BYTES], "big") != mark.number or len(salt) != SALT_BYTES:
        raise Corrupt(
            "BadPart",
            f"part {mark.number} of an upload does not match the part uploaded with that number",
        )
    return ChunkSequence(salt, record.size)
