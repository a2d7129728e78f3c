"""The abort of the multipart uploads that a grant's sessions started. See `upload_journal`."""

from __future__ import annotations

import contextlib
from typing import cast

from core.env import Env
from core.errors import NotFound
from proxy.caller import Identity
from proxy.quota import Quotas
from proxy.s3 import upload, upload_journal
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.multipart import CONCURRENT_MAX, abort_upload
from proxy.s3.route import Target
from proxy.s3.sigv4 import Verified
from store.concurrent import map_concurrently
from store.contract import Store
from store.record import UPLOADS, ListQuery, ObjectName, ObjectRow

PAGE_ROWS = 200


async def abort_uploads_of(store: Store, env: Env, grant: str) -> None:
    """Abort the grant's unfinished uploads in all accounts, and delete its journal.

    The call is idempotent. It raises Unavailable if it must be repeated.
    """
    try:
        await store.update_container(upload_journal.ACCOUNT, grant, {upload_journal.CLOSED: "1"})
        journal = await store.get_container(upload_journal.ACCOUNT, grant)
    except NotFound:
        return
    for entry in journal.attributes:
        if entry.startswith(upload_journal.BUCKET_PREFIX):
            account, _, bucket = entry.removeprefix(upload_journal.BUCKET_PREFIX).partition("/")
            with contextlib.suppress(NotFound):  # The bucket has been deleted.
                await _abort_in_bucket(store, env, grant, account, bucket)
    with contextlib.suppress(NotFound):
        await store.delete_container(upload_journal.ACCOUNT, grant)


async def _abort_in_bucket(store: Store, env: Env, grant: str, account: str, bucket: str) -> None:
    async def abort(row: ObjectRow) -> None:
        key, upload_id = upload.split_name(row.name)
        no_signature = cast("Verified", None)  # No body is read, so no signature is needed.
        call = Call(
            store,
            env,
            Target(bucket, key),
            identity=Identity("upload-cleanup", account),
            verified=no_signature,
            quotas=Quotas(store),
        )
        call.query = {"uploadId": upload_id}
        with contextlib.suppress(S3Error, NotFound):  # The upload has just ended.
            stored = await store.get_object(ObjectName(account, bucket, row.name, UPLOADS))
            if stored.record.attributes.get(upload.GRANT) == grant:
                await abort_upload(call)

    marker = ""
    while True:
        query = ListQuery(marker=marker, limit=PAGE_ROWS)
        page = await store.list_objects(account, bucket, query, space=UPLOADS)
        await map_concurrently(page.rows, abort, concurrency=CONCURRENT_MAX)
        if not page.truncated or not page.rows:
            return
        marker = page.rows[-1].name
