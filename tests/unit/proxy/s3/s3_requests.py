"""S3 requests for policies, objects and multipart uploads, and their errors."""

from __future__ import annotations

import json

import pytest
from botocore.exceptions import ClientError

from store.record import BodyDigest, Draft, ObjectName

MIB = 1024 * 1024
BIG = b"a" * (5 * MIB)


def statement(bucket, action, effect="Deny", principal="*", **condition):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    base = {"Effect": effect, "Principal": principal, "Action": action, "Resource": resources}
    return {**base, "Condition": condition} if condition else base


def set_policy(s3, bucket, *statements):
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    s3.put_bucket_policy(Bucket=bucket, Policy=text)


def store_object(harness, bucket, name, body, draft):
    async def pieces():
        for piece in (body,):
            yield piece

    def finish(digest: BodyDigest) -> Draft:
        del digest
        return draft

    where = ObjectName("AUTH_admin", bucket, name)
    return harness.run(harness.store.put_object(where, pieces(), finish))


class Upload:
    """Multipart upload in progress, driven through boto3."""

    def __init__(self, s3, bucket, key="k", **options):
        self.s3, self.where = s3, {"Bucket": bucket, "Key": key}
        self.id = s3.create_multipart_upload(**self.where, **options)["UploadId"]
        self.parts = {}

    def put(self, number, body, **options):
        response = self.s3.upload_part(
            **self.where, UploadId=self.id, PartNumber=number, Body=body, **options
        )
        self.parts[number] = response["ETag"]
        return response

    @property
    def list(self):
        return [{"PartNumber": n, "ETag": etag} for n, etag in sorted(self.parts.items())]

    def complete(self, parts=None, **options):
        return self.s3.complete_multipart_upload(
            **self.where,
            UploadId=self.id,
            MultipartUpload={"Parts": self.list if parts is None else parts},
            **options,
        )

    def abort(self):
        return self.s3.abort_multipart_upload(**self.where, UploadId=self.id)

    def read(self):
        return self.s3.get_object(**self.where)["Body"].read()


def client_error(call, **options) -> tuple[str, int]:
    with pytest.raises(ClientError) as caught:
        call(**options)
    response = caught.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]
