"""A real botocore EC2 client whose requests go to an in-process harness."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from types import SimpleNamespace
from typing import Any

import botocore.session
import pytest
from botocore import UNSIGNED
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.services.orchestration_harness import OrchestrationHarness


@cache
def _session() -> Any:
    """Return one session for all clients, because it caches the large service model."""
    return botocore.session.Session()


def ec2_client(harness: OrchestrationHarness, who: str = "demo") -> Any:
    """Return a client for a caller of the harness. Call `harness.finish()` instead of a waiter."""
    config = Config(signature_version=UNSIGNED, retries={"total_max_attempts": 1})
    client = _session().create_client(
        "ec2", "RegionOne", endpoint_url="http://cloud.test:5000/ec2", config=config
    )

    def send(request: Any, **_: Any) -> Any:
        form = "application/x-www-form-urlencoded; charset=utf-8"
        raw = request.body.encode()
        reply = harness.call("POST", "/", who=who, raw=raw, prefix="/ec2", content_type=form)

        def stream() -> Iterator[bytes]:
            yield reply.raw

        return AWSResponse(request.url, reply.status, reply.headers, SimpleNamespace(stream=stream))

    client.meta.events.register("before-send", send)
    return client


def error_code(action: Callable[..., Any], **parameters: Any) -> str:
    """Call a client method that must fail, and return the error's code."""
    with pytest.raises(ClientError) as caught:
        action(**parameters)
    return str(caught.value.response["Error"]["Code"])
