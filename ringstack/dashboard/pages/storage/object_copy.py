"""CopyObject parameters that preserve an object's properties when it is renamed or restored."""

from __future__ import annotations

from collections.abc import Mapping

from ringstack.dashboard.pages.storage.s3_client import Bucket, parse

# CopyObject copies the content type, metadata and tags, but these only if the request repeats them.
REPEATED_HEADERS = (
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-bucket-key-enabled",
)


async def preserving_parameters(
    bucket: Bucket, name: str, headers: Mapping[str, str], version_id: str = ""
) -> dict[str, str]:
    """Return the parameters that give a copy the ACL, storage class and encryption of its source.

    `headers` are the source's HeadObject response headers. Raises the errors of `Bucket.request`.
    """
    repeated = {key: headers[key] for key in REPEATED_HEADERS if key in headers}
    return repeated | await _grants(bucket, name, version_id)


async def _grants(bucket: Bucket, name: str, version_id: str) -> dict[str, str]:
    """Return an object's ACL as `x-amz-grant-…` headers, or no headers if it is private."""
    query = {"acl": ""} | ({"versionId": version_id} if version_id else {})
    acl = parse((await bucket.request("GET", name, query=query)).body)
    grantees: dict[str, list[str]] = {}
    for grant_list in acl.find_all("AccessControlList"):
        for grant in grant_list.find_all("Grant"):
            header = "x-amz-grant-" + grant.text_at("Permission").lower().replace("_", "-")
            group = grant.text_at("Grantee", "URI")
            grantee = f'uri="{group}"' if group else f'id="{grant.text_at("Grantee", "ID")}"'
            grantees.setdefault(header, []).append(grantee)
    if grantees == {"x-amz-grant-full-control": [f'id="{acl.text_at("Owner", "ID")}"']}:
        return {}
    return {header: ",".join(values) for header, values in grantees.items()}
