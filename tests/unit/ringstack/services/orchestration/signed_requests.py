"""Signed requests to the CloudFormation API."""

from __future__ import annotations

import datetime as dt

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from core.http.server import Request
from tests.support.services.orchestration_harness import OrchestrationHarness


class FixedClockSigner(SigV4Auth):
    """Botocore's SigV4 signer, using the harness's clock."""

    def add_auth(self, request: AWSRequest) -> None:
        self._modify_request_before_signing(request)
        text = self.string_to_sign(request, self.canonical_request(request))
        self._inject_signature_to_request(request, self.signature(text, request))


def send_signed(
    harness: OrchestrationHarness, access: str, secret: str, body: bytes, query: str = ""
) -> int:
    """Send a request signed by botocore and return the response status."""
    url = "http://cloud.test:5000/cloudformation/"
    aws_request = AWSRequest("POST", url, {"Host": "cloud.test:5000"}, body)
    after = dt.datetime.fromtimestamp(harness.env.wall_us() // 1_000_000, dt.UTC)
    aws_request.context["timestamp"] = after.strftime("%Y%m%dT%H%M%SZ")
    FixedClockSigner(Credentials(access, secret), "cloudformation", "here").add_auth(aws_request)
    headers = {
        name.lower().encode(): str(value).encode() for name, value in aws_request.headers.items()
    }
    request = Request("POST", "/cloudformation/", query, headers)
    request.body.feed(body)
    request.body.finish()
    return harness.run(harness.apps["/cloudformation"].handle(request)).status
