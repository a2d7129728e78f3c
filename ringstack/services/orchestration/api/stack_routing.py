"""Paths, redirects and the handler wrapper of the stack routes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from core.api.call import ApiRequest
from ringstack.services.orchestration.fault import TOO_DEEP, StackFault

T = TypeVar("T")
STACKS_PATH = "/v1/{project_id}/stacks"
STACK_PATH = STACKS_PATH + "/{stack_name}/{stack_id}"
BODY_BYTES_MAX = 4 << 20  # A template with all of its files.


REDIRECTED_SUBPATHS = {  # Subpaths and methods that redirect from a path without the stack ID.
    "": "GET PUT PATCH DELETE POST",
    "/preview": "PUT PATCH",
    "/resources": "GET",
    "/resources/{resource_name}": "GET PATCH",
    "/resources/{resource_name}/metadata": "GET",
    "/resources/{resource_name}/signal": "POST",
    "/resources/{resource_name}/events": "GET",
    "/actions": "POST",
    **dict.fromkeys(("/events", "/template", "/environment", "/files", "/outputs"), "GET"),
    "/outputs/{output_key}": "GET",
}


def reject_deep_nesting(
    handler: Callable[[ApiRequest], Awaitable[T]],
) -> Callable[[ApiRequest], Awaitable[T]]:
    """Wrap a handler so that input that exceeds the recursion limit returns 400."""

    async def wrapper(call: ApiRequest) -> T:
        try:
            return await handler(call)
        except RecursionError:
            raise StackFault(400, "StackValidationFailed", TOO_DEEP) from None

    return wrapper


def redirect_rule(method: str) -> str:
    """Return the policy rule for a redirect. Write methods require update permission."""
    return "stacks:lookup" if method == "GET" else "stacks:update"
