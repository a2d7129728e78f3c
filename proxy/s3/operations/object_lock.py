"""Object Lock operations: default retention, version retention and legal hold."""

from __future__ import annotations

from core.http.server import Response
from proxy.s3 import lock
from proxy.s3.authorization import authorize_with_body, reauthorize
from proxy.s3.call import Call, xml_response
from proxy.s3.metadata import redraft
from proxy.s3.operations.object import may_bypass
from proxy.s3.protocol.errors import S3Error
from proxy.s3.source import read_object
from proxy.s3.versioning import version_of
from store import object_lock as store_lock
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import Draft, ObjectRecord


async def get_object_lock_configuration(call: Call) -> Response:
    """Handle GetObjectLockConfiguration."""
    record = await call.store.get_container(call.account, call.bucket)
    bucket_lock = store_lock.bucket_lock(record.attributes)
    if bucket_lock is None:
        error_fields = (("BucketName", call.bucket),)
        raise S3Error("ObjectLockConfigurationNotFoundError", fields=error_fields)
    return xml_response(lock.render_configuration(bucket_lock))


async def put_object_lock_configuration(call: Call) -> Response:
    """Handle PutObjectLockConfiguration, which applies to new versions.

    On a versioned bucket, it enables Object Lock permanently.
    """
    bucket_lock = lock.parse_configuration(await call.read_document("ObjectLockConfiguration"))
    record = await call.store.get_container(call.account, call.bucket)
    if record.attributes.get(ATTRIBUTE) != ENABLED:
        raise S3Error(
            "InvalidBucketState",
            "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
        )
    change = {store_lock.BUCKET: store_lock.bucket_attribute(bucket_lock)}
    await call.store.update_container(call.account, call.bucket, change)
    return Response(200)


async def get_object_retention(call: Call) -> Response:
    """Handle GetObjectRetention."""
    _require_object_lock(call)
    stored_object = await read_object(call, call.snapshot(version_of(call.query)))
    return xml_response(lock.render_retention(stored_object.record.attributes))


async def put_object_retention(call: Call) -> Response:
    """Handle PutObjectRetention."""
    now_us = call.env.wall_us()

    async def read() -> dict[str, str]:
        return lock.parse_retention(await call.read_document("Retention"), now_us)

    retention = await authorize_with_body(
        call,
        "PutObjectRetention",
        read(),
        lambda lock_attributes: lock.condition_values(lock_attributes, now_us),
    )
    bypass = await may_bypass(call, version_of(call.query))
    return await _replace_lock(call, (store_lock.MODE, store_lock.UNTIL), retention, bypass=bypass)


async def get_object_legal_hold(call: Call) -> Response:
    """Handle GetObjectLegalHold."""
    _require_object_lock(call)
    stored_object = await read_object(call, call.snapshot(version_of(call.query)))
    return xml_response(lock.render_hold(stored_object.record.attributes))


async def put_object_legal_hold(call: Call) -> Response:
    """Handle PutObjectLegalHold."""

    async def read() -> dict[str, str]:
        return {store_lock.HOLD: lock.parse_hold(await call.read_document("LegalHold"))}

    legal_hold = await authorize_with_body(
        call,
        "PutObjectLegalHold",
        read(),
        lambda lock_attributes: lock.condition_values(lock_attributes, 0),
    )
    return await _replace_lock(call, (store_lock.HOLD,), legal_hold)


def _require_object_lock(call: Call) -> None:
    if store_lock.BUCKET not in call.bucket_attributes:
        raise S3Error("InvalidRequest", "Bucket is missing Object Lock Configuration")


async def _replace_lock(
    call: Call, keys: tuple[str, ...], lock_attributes: dict[str, str], *, bypass: bool = False
) -> Response:
    """Replace a version's lock attributes. The store checks that the change is allowed."""
    _require_object_lock(call)

    def change(record: ObjectRecord) -> Draft:
        reauthorize(call, record)
        others = {key: value for key, value in record.attributes.items() if key not in keys}
        return redraft(record, others | lock_attributes)

    version_id = version_of(call.query)
    await read_object(call, call.snapshot(version_id))
    await call.store.update_object(
        call.where, change, touch=False, version_id=version_id, bypass_lock=bypass
    )
    return Response(200)
