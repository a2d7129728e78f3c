"""SQS requests in both the JSON and the query protocol."""

from __future__ import annotations

import json

import pytest

from tests.support import virtual_time
from tests.support.queues.sqs_harness import ACCOUNTS, SqsHarness

OWNER, OTHER = ACCOUNTS["own"], ACCOUNTS["other"]
ARN = f"arn:aws:sqs:local:{OWNER}:"


def in_both_protocols(test):
    """Run a test in virtual time, and pass it a harness and a client of the project "own"."""

    @pytest.mark.parametrize("protocol", ["json", "query"])
    def wrapper(protocol):
        async def start(world):
            harness = SqsHarness(world.env(), protocol)
            await test(harness, harness.client())

        virtual_time.run(start)

    return wrapper


def redrive_policy(name, count=1):
    return json.dumps({"deadLetterTargetArn": ARN + name, "maxReceiveCount": count})


def bodies(messages):
    return [message["Body"] for message in messages]
