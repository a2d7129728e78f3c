"""The creation of imported users through the IAM and identity APIs.

A user has no imported key while its policies change, so an interruption never leaves it with an
Allow that lacks its Deny.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from urllib.parse import unquote, urlencode

from core.errors import Conflict, Refused
from core.http.client import BODY_BYTES_MAX
from core.json_types import JsonObject
from proxy.transfer.client import Rejected, RemoteBucket, S3Client, parse_xml
from ringstack.importer import policies
from ringstack.importer.minio_export import Key, User
from ringstack.importer.report import Report

CREDENTIALS = "/identity/v3/credentials"
PAGE_BYTES_MAX = 4 << 20


async def has_root_access(source: S3Client) -> bool:
    """Return True if MinIO confirms that the import's key is a user that may do everything."""
    admin = RemoteBucket(source, "minio")
    try:
        reply = await admin.call("GET", "admin/v3/accountinfo", size_max=BODY_BYTES_MAX)
    except Rejected:
        return False
    account = reply.json() or {}
    statements = policies.from_minio(account.get("Policy") or {}, lambda _: None)
    everything = policies.from_minio(
        {"Statement": {"Effect": "Allow", **policies.EVERYTHING}}, lambda _: None
    )
    return account.get("AccountName") == source.account.access_key and statements == everything


class UserImport:
    """The users of one source in one project. Their IAM `path` identifies the source.

    `call` sends a request to an OpenStack API as the administrator.
    """

    def __init__(
        self,
        client: S3Client,
        call: Callable[..., Awaitable[JsonObject]],
        project_id: str,
        path: str,
    ) -> None:
        self._service = RemoteBucket(client)
        self._service.account = client.account._replace(service="iam")
        self._call, self._project_id, self._path = call, project_id, path

    async def run(self, users: Mapping[str, User], report: Report, *, dry_run: bool) -> None:
        """Create or update `users`, and delete the imported keys of all other imported users."""
        existing = {row["UserName"].lower(): row for row in await self._list("ListUsers")}
        for row in existing.values():
            if row["Path"] == self._path and row["UserName"] not in users:
                for credential_id in (await self._keys(row["UserId"])).values():
                    report.note(
                        f"user {row['UserName']}", "it is no longer imported, and loses its keys"
                    )
                    if not dry_run:
                        await self._call("DELETE", f"{CREDENTIALS}/{credential_id}")
        for name, user in users.items():
            row = existing.setdefault(name.lower(), {"Path": self._path, "UserName": name})
            if (row["Path"], row["UserName"]) != (self._path, name):
                report.problem(f"user {name}", f"the project already has a user {row['UserName']}")
                continue
            try:
                if not dry_run:
                    await self._update(name, user, report, exists="UserId" in row)
                report.counts["users"] += 1
            except Refused as error:
                report.problem(f"user {name}", error.message)

    async def _update(self, name: str, user: User, report: Report, *, exists: bool) -> None:
        path = {} if exists else {"Path": self._path}
        created = await self._iam("GetUser" if exists else "CreateUser", UserName=name, **path)
        user_id, prefix = (
            created.findtext(".//{*}UserId"),
            created.findtext(".//{*}Arn").split(":user/")[0],
        )
        desired = {f"{prefix}:policy/minio/{policy}": policy for policy in user.policies}
        rows = await self._list("ListAttachedUserPolicies", UserName=name, PathPrefix="/minio/")
        attached, keys = {row["PolicyArn"] for row in rows}, await self._keys(user_id)
        for key in list(keys):
            if key not in user.keys or attached != desired.keys():
                await self._call("DELETE", f"{CREDENTIALS}/{keys.pop(key)}")
        for arn in attached - desired.keys():
            await self._iam("DetachUserPolicy", UserName=name, PolicyArn=arn)
        for arn in desired.keys() - attached:
            await self._create_policy(arn, desired[arn], user.policies[desired[arn]])
            await self._iam("AttachUserPolicy", UserName=name, PolicyArn=arn)
        for key in user.keys - keys.keys():
            credential = {
                "type": "ec2",
                "user_id": user_id,
                "project_id": self._project_id,
                "blob": json.dumps({"access": key.access, "secret": key.secret}),
                "created_us": self._service.client.env.wall_us(),
                "status": key.status,
                "session_policy": key.session_policy,
            }
            try:
                await self._call("POST", CREDENTIALS, {"credential": credential})
            except Conflict:
                report.problem(
                    f"key {key.access}", "another user of this cloud has the same key ID"
                )

    async def _create_policy(self, arn: str, name: str, text: str) -> None:
        try:
            await self._iam("CreatePolicy", PolicyName=name, Path="/minio/", PolicyDocument=text)
        except Rejected as error:
            if error.code != "EntityAlreadyExists":
                raise
            number = (await self._iam("GetPolicy", PolicyArn=arn)).findtext(
                ".//{*}DefaultVersionId"
            )
            version = await self._iam("GetPolicyVersion", PolicyArn=arn, VersionId=number)
            if unquote(version.findtext(".//{*}Document")) != text:
                raise Conflict("Edited", f"the policy {name} was edited after its import") from None

    async def _keys(self, user_id: str) -> dict[Key, str]:
        """Return the credential ID of each imported key. Only those have a `session_policy`."""
        rows = (await self._call("GET", f"{CREDENTIALS}?type=ec2&user_id={user_id}"))["credentials"]
        return {
            Key(blob["access"], blob["secret"], row["status"], row["session_policy"]): row["id"]
            for row in rows
            if "session_policy" in row and (blob := json.loads(row["blob"]))
        }

    async def _iam(self, action: str, **parameters: str) -> Any:
        form = urlencode({"Action": action, "Version": "2010-05-08", **parameters}).encode()
        headers = {"content-type": "application/x-www-form-urlencoded"}
        reply = await self._service.call("POST", "", {}, headers, form, size_max=PAGE_BYTES_MAX)
        return parse_xml(reply.body)

    async def _list(self, action: str, **parameters: str) -> list[dict[str, str]]:
        rows = []
        while True:
            page = await self._iam(action, **parameters)
            rows += [
                {field.tag.rpartition("}")[2]: field.text for field in member}
                for member in page.findall("*/*/{*}member")
            ]
            if not (marker := page.findtext(".//{*}Marker")):
                return rows
            parameters["Marker"] = marker
