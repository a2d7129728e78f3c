"""The operations of object lock: a bucket's default retention, and the retention and legal hold of one version."""

from __future__ import annotations

from core.http.server import Response
from proxy.s3 import lock
from proxy.s3.authorization import authorize_with_body, reauthorize
from proxy.s3.call import Call, xml_response
from proxy.s3.errors import S3Error
from proxy.s3.metadata import redraft
from proxy.s3.object import may_bypass
from proxy.s3.source import find
from proxy.s3.versioning import version_of
from store import object_lock as rules
from store.record import Draft, ObjectRecord
from store.versions import ATTRIBUTE, ENABLED


async def get_object_lock_configuration(call: Call) -> Response:
    """GetObjectLockConfiguration."""
    record = await call.store.get_container(call.account, call.bucket)
    kept = rules.bucket_lock(record.attributes)
    if kept is None:
        about = (("BucketName", call.bucket),)
        raise S3Error("ObjectLockConfigurationNotFoundError", fields=about)
    return xml_response(lock.render_configuration(kept))


async def put_object_lock_configuration(call: Call) -> Response:
    """PutObjectLockConfiguration: for new versions. A bucket that keeps versions begins to lock thereby, for ever."""
    wanted = lock.of_configuration(await call.document("ObjectLockConfiguration"))
    record = await call.store.get_container(call.account, call.bucket)
    if record.attributes.get(ATTRIBUTE) != ENABLED:
        raise S3Error(
            "InvalidBucketState",
            "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
        )
    change = {rules.BUCKET: rules.bucket_attribute(wanted)}
    await call.store.update_container(call.account, call.bucket, change)
    return Response(200)


async def get_object_retention(call: Call) -> Response:
    """GetObjectRetention."""
    _check_bucket(call)
    found = await find(call, call.snapshot(version_of(call.query)))
    return xml_response(lock.render_retention(found.record.attributes))


async def put_object_retention(call: Call) -> Response:
    """PutObjectRetention."""
    now_us = call.env.wall_us()

    async def read() -> dict[str, str]:
        return lock.of_retention(await call.document("Retention"), now_us)

    wanted = await authorize_with_body(
        call, "PutObjectRetention", read(), lambda said: lock.told(said, now_us)
    )
    bypass = await may_bypass(call, version_of(call.query))
    return await _change(call, (rules.MODE, rules.UNTIL), wanted, bypass=bypass)


async def get_object_legal_hold(call: Call) -> Response:
    """GetObjectLegalHold."""
    _check_bucket(call)
    found = await find(call, call.snapshot(version_of(call.query)))
    return xml_response(lock.render_hold(found.record.attributes))


async def put_object_legal_hold(call: Call) -> Response:
    """PutObjectLegalHold."""

    async def read() -> dict[str, str]:
        return {rules.HOLD: lock.of_hold(await call.document("LegalHold"))}

    wanted = await authorize_with_body(
        call, "PutObjectLegalHold", read(), lambda said: lock.told(said, 0)
    )
    return await _change(call, (rules.HOLD,), wanted)


def _check_bucket(call: Call) -> None:
    if rules.BUCKET not in call.settings:
        raise S3Error("InvalidRequest", "Bucket is missing Object Lock Configuration")


async def _change(
    call: Call, keys: tuple[str, ...], wanted: dict[str, str], *, bypass: bool = False
) -> Response:
    """Replace lock attributes of a version; the store decides whether they may change."""
    _check_bucket(call)

    def change(record: ObjectRecord) -> Draft:
        reauthorize(call, record)
        others = {key: value for key, value in record.attributes.items() if key not in keys}
        return redraft(record, others | wanted)

    version_id = version_of(call.query)
    await find(call, call.snapshot(version_id))
    await call.store.update_object(
        call.where, change, touch=False, version_id=version_id, bypass_lock=bypass
    )
    return Response(200)
