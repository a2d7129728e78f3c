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
from ec2d.actions.base import Ec2Request
from ec2d.tables import ClientTokenRow, client_token

TOKEN_CHARS_MAX = 64
TOKENS_MAX = 2000  # In a project. The oldest tokens are forgotten first.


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
    created, own = client_token.c.created_us, client_token.c.project_id == project_id
    cutoff = sa.select(created).where(own).order_by(created.desc()).offset(TOKENS_MAX).limit(1)
    await rows.delete(db, client_token, own, created <= cutoff.scalar_subquery())
    return new_row["response"]
