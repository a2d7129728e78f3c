"""The abort of the multipart uploads that a grant's sessions started. See `upload_journal`."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import cast
from urllib.parse import quote, unquote

from core.aws.caller import Identity
from core.env import Env
from core.errors import NotFound
from proxy.quota import Quotas
from proxy.s3 import upload
from proxy.s3.call import Call
from proxy.s3.operations.multipart import CONCURRENT_MAX, abort_upload
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import Target
from proxy.s3.sigv4 import Verified
from store import upload_journal
from store.concurrent import map_concurrently
from store.contract import Store
from store.record import UPLOADS, ListQuery, ObjectName, ObjectRow

PAGE_ROWS = 200


async def abort_uploads_of(store: Store, env: Env, grant: str) -> bool:
    """Abort the grant's unfinished uploads in all accounts, and delete its journal.

    A bucket can have any number of other uploads. A call therefore examines at most `PAGE_ROWS`
    uploads, and stores its position in the journal. It is idempotent.

    Returns:
        False if the call must be repeated to examine further uploads.

    Raises:
        Unavailable: The store cannot be reached.
    """
    try:
        await store.update_container(upload_journal.ACCOUNT, grant, {upload_journal.CLOSED: "1"})
        journal = await store.get_container(upload_journal.ACCOUNT, grant)
    except NotFound:
        return True
    rows_left = PAGE_ROWS
    for entry, position in list(journal.attributes.items()):
        if not entry.startswith(upload_journal.BUCKET_PREFIX):
            continue
        if rows_left <= 0:
            return False
        account, _, bucket = entry.removeprefix(upload_journal.BUCKET_PREFIX).partition("/")
        query = ListQuery(marker=unquote(position.partition(":")[2]), limit=rows_left)
        next_position = None
        with contextlib.suppress(NotFound):  # The bucket has been deleted.
            page = await store.list_objects(account, bucket, query, space=UPLOADS)
            await _abort_rows(store, env, grant, account, bucket, rows=page.rows)
            rows_left -= len(page.rows)
            if page.truncated and page.rows:
                next_position = f"after:{quote(page.rows[-1].name)}"
        with contextlib.suppress(NotFound):  # Another process has finished the cleanup.
            await store.update_container(upload_journal.ACCOUNT, grant, {entry: next_position})
        if next_position:
            return False
    with contextlib.suppress(NotFound):
        await store.delete_container(upload_journal.ACCOUNT, grant)
    return True


async def _abort_rows(
    store: Store, env: Env, grant: str, account: str, bucket: str, *, rows: Sequence[ObjectRow]
) -> None:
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

    await map_concurrently(rows, abort, concurrency=CONCURRENT_MAX)
