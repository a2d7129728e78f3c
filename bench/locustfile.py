"""A mixed workload for locust: 70 % GET, 20 % PUT, 5 % LIST and 5 % DELETE.

Half of the requests use each API, on the same names drawn by Zipf's law. An object's content is
derived from its name, so each GET is compared byte for byte. A 404 for a recently deleted name is
counted separately and is not a failure.

The target comes from the environment variables that `ringstack env` prints, plus BENCH_CONTAINER.
`ringstack bench mixed` sets them.
"""

# mypy: disable-error-code="misc,arg-type,no-any-unimported,untyped-decorator"
from __future__ import annotations

import hashlib
import os
import random
import time
from collections.abc import Callable, Mapping
from typing import Any

import requests
from locust import FastHttpUser, constant, task

from bench.key import KEY_COUNT, key_body, key_name
from bench.zipf import Zipf
from core.aws.sigv4 import canonical_query
from ringstack.object_client.sign import EMPTY_SHA256, Signer

CONTAINER = os.environ["BENCH_CONTAINER"]
ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
KEYS = Zipf(KEY_COUNT)
LIST_LIMIT = 100
NOT_FOUND = 404


class MixedUser(FastHttpUser):
    """The request mix. Subclasses build the requests for each API."""

    abstract = True
    host = ENDPOINT
    wait_time = constant(0)
    api = ""

    def build_request(
        self, method: str, name: str, body: bytes = b"", query: Mapping[str, str] | None = None
    ) -> tuple[str, dict[str, str]]:
        """Return the path and headers of a request."""
        raise NotImplementedError

    def request(
        self,
        method: str,
        name: str,
        *,
        validate: Callable[[Any], str],
        body: bytes = b"",
        query: Mapping[str, str] | None = None,
    ) -> None:
        """Send a request and record the result.

        `validate` returns an error message for a bad response, or "".
        """
        path, headers = self.build_request(method, name, body, query)
        kind = "LIST" if query else method
        with self.client.request(
            method,
            path,
            data=body or None,
            headers=headers,
            name=f"{kind} {self.api}",
            catch_response=True,
        ) as response:
            problem = validate(response)
            if problem:
                response.failure(problem)
            else:
                response.success()

    @task(70)
    def get(self) -> None:
        """Read a popular object."""
        number = KEYS.rank(random.random())

        def validate(response: Any) -> str:
            if response.status_code == NOT_FOUND:
                response.request_meta["name"] = f"GET {self.api} (deleted)"
                return ""
            if response.status_code != 200:
                return f"status {response.status_code}"
            return "" if response.content == key_body(number) else "wrong bytes"

        self.request("GET", key_name(number), validate=validate)

    @task(20)
    def put(self) -> None:
        """Write a popular object."""
        number = KEYS.rank(random.random())
        self.request("PUT", key_name(number), body=key_body(number), validate=_check_put)

    @task(5)
    def list(self) -> None:
        """List a short page from a random position."""
        after = key_name(random.randrange(KEY_COUNT))
        self.request("GET", "", query=self.listing_query(after), validate=_check_list)

    @task(5)
    def delete(self) -> None:
        """Delete a popular object, which may already be deleted."""
        self.request("DELETE", key_name(KEYS.rank(random.random())), validate=_check_delete)

    def listing_query(self, after: str) -> Mapping[str, str]:
        """Return the query parameters for a listing."""
        raise NotImplementedError


def _check_put(response: Any) -> str:
    return "" if response.status_code in {200, 201} else f"status {response.status_code}"


def _check_list(response: Any) -> str:
    return "" if response.status_code == 200 else f"status {response.status_code}"


def _check_delete(response: Any) -> str:
    return "" if response.status_code in {204, NOT_FOUND} else f"status {response.status_code}"


class S3User(MixedUser):
    """A user that sends signed S3 requests."""

    api = "s3"
    signer = Signer(
        ENDPOINT.partition("//")[2],
        os.environ["AWS_ACCESS_KEY_ID"],
        os.environ["AWS_SECRET_ACCESS_KEY"],
        region=os.environ["AWS_DEFAULT_REGION"],
    )

    def build_request(
        self, method: str, name: str, body: bytes = b"", query: Mapping[str, str] | None = None
    ) -> tuple[str, dict[str, str]]:
        """Return the path and headers, signed with the SHA-256 of the body."""
        path = f"/{CONTAINER}/{name}" if name else f"/{CONTAINER}"
        text = canonical_query((query or {}).items())
        fields = self.signer.fields(
            method,
            path,
            timestamp=time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()),
            payload_hash=hashlib.sha256(body).hexdigest() if body else EMPTY_SHA256,
            query=text,
        )
        return f"{path}?{text}" if text else path, fields

    def listing_query(self, after: str) -> Mapping[str, str]:
        """Return the query parameters for ListObjectsV2."""
        return {"list-type": "2", "start-after": after, "max-keys": str(LIST_LIMIT)}


class SwiftUser(MixedUser):
    """A user that sends Swift requests with a token."""

    api = "swift"

    def on_start(self) -> None:
        """Use the token from the environment, or else log in."""
        if token := os.environ.get("OS_AUTH_TOKEN"):
            self.fields = {"X-Auth-Token": token}
            self.base = os.environ["OS_STORAGE_URL"].removeprefix(ENDPOINT)
            return
        response = requests.get(
            os.environ["ST_AUTH"],
            headers={"X-Auth-User": os.environ["ST_USER"], "X-Auth-Key": os.environ["ST_KEY"]},
            timeout=30,
        )
        response.raise_for_status()
        self.fields = {"X-Auth-Token": response.headers["X-Auth-Token"]}
        self.base = response.headers["X-Storage-Url"].removeprefix(ENDPOINT)

    def build_request(
        self, method: str, name: str, body: bytes = b"", query: Mapping[str, str] | None = None
    ) -> tuple[str, dict[str, str]]:
        """Return the path and the headers with the token."""
        del method, body
        path = f"{self.base}/{CONTAINER}/{name}" if name else f"{self.base}/{CONTAINER}"
        return f"{path}?{canonical_query(query.items())}" if query else path, self.fields

    def listing_query(self, after: str) -> Mapping[str, str]:
        """Return the query parameters for a JSON listing."""
        return {"format": "json", "marker": after, "limit": str(LIST_LIMIT)}
