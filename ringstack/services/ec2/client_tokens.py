"""Client tokens, which make a repeated request return the first response and change nothing.

Reference: Amazon EC2 Developer Guide, "Ensuring idempotency in Amazon EC2 API requests".
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

import msgspec
import sqlalchemy as sa

from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.ec2.actions.base import Ec2Request
from ringstack.services.ec2.tables import ClientTokenRow, client_token

TOKEN_CHARS_MAX = 64
# The limits of a project. The oldest tokens are deleted first.
TOKENS_MAX, RESPONSE_CHARS_MAX = 2000, 8 << 20


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()


async def run_once(
    db: Connection, action: str, request: Ec2Request, run: Callable[[], Awaitable[str]]
) -> str:
    """Return the response to an earlier request with the same token, or else call `run`.

    Raises:
        Refused: The token is invalid, or was used with other parameters.
    """
    token, project_id = request.parameters.get("ClientToken"), request.cloud.project_id
    if not token:
        return await run()
    if len(token) > TOKEN_CHARS_MAX or not token.isascii():
        text = f"A client token has at most {TOKEN_CHARS_MAX} ASCII characters."
        raise Refused("InvalidParameterValue", text)
    token_digest = _digest((action, token))
    request_digest = _digest(request.parameters | {"DryRun": False})
    row = await rows.first_by(db, client_token, project_id=project_id, token_digest=token_digest)
    if row is not None:
        if row["request_digest"] != request_digest:
            text = "Arguments on this idempotent request are inconsistent with a previous request."
            raise Refused("IdempotentParameterMismatch", text)
        return row["response"]
    new_row = ClientTokenRow(
        project_id=project_id,
        token_digest=token_digest,
        request_digest=request_digest,
        response=await run(),
        created_us=request.service.now_us(),
    )
    await rows.insert(db, client_token, new_row)
    await _delete_oldest(db, project_id, token_digest)
    return new_row["response"]


async def _delete_oldest(db: Connection, project_id: str, new_digest: str) -> None:
    columns = client_token.c
    older = columns.project_id == project_id, columns.token_digest != new_digest
    newest_first = columns.created_us.desc(), columns.token_digest
    totals = (
        sa.select(
            columns.token_digest,
            sa.func.row_number().over(order_by=newest_first).label("tokens"),
            sa.func.sum(sa.func.length(columns.response))
            .over(order_by=newest_first)
            .label("chars"),
        )
        .where(*older)
        .subquery()
    )
    is_excess = (totals.c.tokens >= TOKENS_MAX) | (totals.c.chars > RESPONSE_CHARS_MAX)
    excess = sa.select(totals.c.token_digest).where(is_excess)
    await rows.delete(db, client_token, *older, columns.token_digest.in_(excess))
