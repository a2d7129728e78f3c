"""Page for a bucket's default object lock retention and default encryption."""

from __future__ import annotations

import asyncio

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url
from ringstack.dashboard.pages.storage.s3_client import Bucket, Element, bucket_of, element
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PageRequest, page_message

METHODS = {
    "": "Not encrypted",
    "AES256": "Encrypted (SSE-S3)",
    "aws:kms": "Encrypted with this key (SSE-KMS)",
}
DEFAULT_ENCRYPTION = "ApplyServerSideEncryptionByDefault"


async def protection(context: PageRequest, message: str = "") -> Response:
    """Render the bucket's object lock and encryption settings."""
    bucket = await bucket_of(context)
    versioning, lock, encryption = await asyncio.gather(
        bucket.configuration("versioning"),
        bucket.configuration("object-lock"),
        bucket.configuration("encryption"),
    )
    retention_path = ("Rule", "DefaultRetention")
    applied = ("Rule", DEFAULT_ENCRYPTION)
    return await show(
        context,
        "protection.html",
        400 if message else 200,
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        message=message,
        keeps_versions=versioning is not None and versioning.text_at("Status") == "Enabled",
        is_locked=lock is not None,
        mode=lock.text_at(*retention_path, "Mode") if lock else "",
        days=lock.text_at(*retention_path, "Days") if lock else "",
        years=lock.text_at(*retention_path, "Years") if lock else "",
        method=encryption.text_at(*applied, "SSEAlgorithm") if encryption else "",
        key=encryption.text_at(*applied, "KMSMasterKeyID") if encryption else "",
        methods=METHODS,
    )


async def change(context: PageRequest) -> Response:
    """Set object lock or encryption, showing any API error on the page."""
    action, bucket = context.path_params["action"], await bucket_of(context)
    if action not in {"lock", "encryption"}:
        raise NotFound("NoPage", "Unknown action.")
    try:
        confirmation = await (_lock if action == "lock" else _encrypt)(context, bucket)
    except Refused as error:
        return await protection(context, page_message(error))
    return confirmation or login.redirect(f"{bucket_url(bucket.name)}/protection")


async def _lock(context: PageRequest, bucket: Bucket) -> Response | None:
    """Set the default retention for new versions.

    Enabling object lock and using compliance mode need confirmation, because both are irreversible.
    """
    mode, period, unit = (context.field(name) for name in ("mode", "period", "unit"))
    has_only_unit = not mode and unit == "Years" and context.field("shown_unit") == "Days"
    if bool(mode) != bool(period.strip()) or has_only_unit:
        text = "Default retention needs both a mode and a period. To turn it off, clear both."
        raise Refused("IncompleteRetention", text)
    if context.field("sure") != "yes" and (mode == "COMPLIANCE" or not context.field("locked")):
        warning = "Object lock cannot be disabled later, and it requires versioning. "
        if mode == "COMPLIANCE":
            warning += (
                f"In compliance mode, new objects cannot be deleted for {period} {unit.lower()}, "
                "even by an administrator. They use storage until then."
            )
        back = f"{bucket_url(bucket.name)}/protection"
        return await confirm(
            context, f"Enable object lock for {bucket.name}?", warning, "Enable object lock", back
        )
    await bucket.configure("object-lock", lock_of(mode, period, unit))
    return None


def lock_of(mode: str, period: str, unit: str) -> Element:
    """Build an object lock configuration, with no default retention if `mode` is ""."""
    on = element("ObjectLockEnabled", "Enabled")
    if not mode:
        return element("ObjectLockConfiguration", on)
    time = element("Years" if unit == "Years" else "Days", period.strip())
    rule = element("Rule", element("DefaultRetention", element("Mode", mode), time))
    return element("ObjectLockConfiguration", on, rule)


async def _encrypt(context: PageRequest, bucket: Bucket) -> None:
    method, key = context.field("method"), context.field("key").strip()
    if key and method != "aws:kms":
        text = "A key applies only to SSE-KMS. Choose that method, or clear the key."
        raise Refused("UnusedKey", text)
    if not method:
        await bucket.configure("encryption", None)
        return
    parts = [element("SSEAlgorithm", method)]
    if key:
        parts.append(element("KMSMasterKeyID", key))
    rule = element("Rule", element(DEFAULT_ENCRYPTION, *parts))
    await bucket.configure("encryption", element("ServerSideEncryptionConfiguration", rule))
