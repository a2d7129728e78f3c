"""Paths, redirects and the handler wrapper of the stack routes."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from stackd.fault import (
    MALFORMED_VALUE_ERRORS,
    StackFault,
    reraise_programming_error,
)

TOP = "/v1/{project_id}/stacks"
ONE = TOP + "/{stack_name}/{stack_id}"
BODY_BYTES_MAX = 4 << 20  # A template with all of its files.


BY_NAME = {  # Subpaths and methods that redirect from a path without the stack ID.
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


def plainly(handler: Any) -> Any:
    """Wrap a handler so that malformed template values return 400 instead of 500."""

    async def wrapper(call: ApiRequest) -> Any:
        try:
            return await handler(call)
        except MALFORMED_VALUE_ERRORS as error:
            reraise_programming_error(error)
            text_ = f"a value in the request is not of the form expected ({type(error).__name__})"
            raise StackFault(400, "StackValidationFailed", text_) from error

    return wrapper


def rule_of(method: str) -> str:
    """Return the policy rule for a redirect. Write methods require update permission."""
    return "stacks:lookup" if method == "GET" else "stacks:update"
