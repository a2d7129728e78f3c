"""A service that fails the requests of a stack."""

from __future__ import annotations

from core.http.message import Request, Response

BODY = b'{"message": "come back later"}'


class FailingService:
    """Fake service that returns the same error status for every request."""

    def __init__(self, prefix: str, status: int) -> None:
        self.prefix, self._status = prefix, status

    async def handle(self, request: Request) -> Response:
        del request
        return Response(self._status, [("Content-Type", "application/json")], BODY)
