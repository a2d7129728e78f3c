"""`/v3/users/{user_id}/access_keys`, an extension for named, scoped and expiring S3 access keys.

A key with the permission `full` is an ordinary EC2 credential. All other keys are scoped keys
(`authd.credential.scoped_keys`). The routes use the policy rules of Keystone's credential API,
because they grant nothing that `/v3/credentials` does not grant.
"""

from __future__ import annotations

from typing import Annotated, Literal, Required, TypedDict

from authd.accounts import members
from authd.api.application_credentials import parse_expiry
from authd.api.credentials import authorize, check_project, may_read_secret
from authd.api.resource import Resource
from authd.assignment import grants
from authd.credential import credentials, scoped_keys
from authd.credential.access_keys import INACTIVE, STATUS
from authd.credential.credentials import CONSOLE, CREATED, EC2, NAME, SCOPED, DecryptedCredential
from authd.credential.delegation import reject_delegated
from authd.credential.scoped_keys import BUCKET_NAME, BUCKETS_MAX, ScopedKey
from authd.identity import users
from authd.resource import projects
from authd.tables.user import UserRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden, not_found
from core.api.fields import UNIQUE, Identifier, Name
from core.api.route import Route
from core.api.validation import closed, length, matches, wrapped
from core.auth.key_scope import OPERATOR_ROLES, READER_ROLES
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import TIME_US_MAX, format_seconds

_BucketName = Annotated[str, length(1, 63), matches(BUCKET_NAME)]


@closed
class _NewKey(TypedDict, total=False):
    name: Required[Name]
    project_id: Required[Identifier]
    permission: Required[Literal["read", "read-write", "full"]]
    buckets: Annotated[list[_BucketName], length(1, BUCKETS_MAX), UNIQUE] | None
    expires_at: str | None
    console: bool


CREATE_BODY = wrapped("access_key", _NewKey)


def _render(call: ApiRequest, row: DecryptedCredential, *, is_iam_user: bool) -> JsonObject | None:
    """Render an access key, or return None if the credential is not one.

    The secret of a scoped key is omitted. Clients can store any value in `extra`.
    """
    name, created_us = row["extra"].get(NAME), row["extra"].get(CREATED)
    has_time = isinstance(created_us, int) and 0 < created_us <= TIME_US_MAX
    body: JsonObject = {
        "name": name if isinstance(name, str) else None,
        "user_id": row["user_id"],
        "project_id": row["project_id"],
        "created_at": format_seconds(created_us) if has_time else None,
    }
    if row["type"].lower() == EC2:
        blob = credentials.parse_ec2_blob(row["blob"])
        return body | {
            "id": blob["access"],
            "secret": blob.get("secret") if may_read_secret(call, row) else None,
            "permission": "iam" if is_iam_user else "full",
            "buckets": None,
            "expires_at": None,
            "enabled": row["extra"].get(STATUS) != INACTIVE,
            "console": row["extra"].get(CONSOLE) is True,
        }
    key = scoped_keys.parse(row)
    if key is None:
        return None
    return body | {
        "id": key.access,
        "secret": None,
        "permission": key.permission,
        "buckets": key.buckets,
        "expires_at": format_seconds(key.expires_us) if key.expires_us else None,
        "enabled": True,
        "console": False,
    }


def _check_combination(call: ApiRequest, attributes: _NewKey) -> None:
    """Raise a Fault if the attributes contradict each other (400) or are not permitted (403)."""
    if attributes["permission"] != "full":
        if attributes.get("console"):
            raise bad_request("The console's key must have the permission 'full'.")
        return
    if attributes.get("buckets") or attributes.get("expires_at") is not None:
        raise bad_request(
            "A key with full access can change policies and create other keys, so it cannot have "
            "an expiry or a list of buckets. Choose read or read-write access."
        )
    owner = {"user_id": call.variables["user_id"]}
    if not attributes.get("console") and not call.is_allowed(
        "identity:ec2_create_credential", credential=owner
    ):
        raise forbidden("Your role cannot create a key with full access. Choose read access.")


async def _check_owner(db: Connection, user: UserRow, attributes: _NewKey) -> None:
    """Raise a 400 Fault if the user's roles do not include the permission of a scoped key."""
    roles = await grants.effective_roles(db, user["id"], "project", attributes["project_id"])
    permission = attributes["permission"]
    sufficient = OPERATOR_ROLES | READER_ROLES if permission == "read" else OPERATOR_ROLES
    if sufficient.isdisjoint(role["name"] for role in roles):
        raise bad_request(
            f"User {user['name']} has no role with {permission} access to the project's buckets. "
            "A key cannot exceed the role of its user."
        )
    if not scoped_keys.supports_user_name(user["name"]):
        raise bad_request("A user with a slash in the name can only have keys with full access.")


class AccessKeys(Resource):
    """Operations on a user's S3 access keys."""

    def routes(self) -> list[Route]:
        path = "/v3/users/{user_id}/access_keys"
        return [
            Route("GET", path, "identity:ec2_list_credentials", self.list),
            Route("POST", path, "identity:create_credential", self.create, 201, CREATE_BODY),
            Route("DELETE", path + "/{access}", "identity:delete_credential", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List a user's EC2 credentials and scoped keys, including expired keys."""
        call.allow()
        reject_delegated(call.identity)
        user_id, vault = call.variables["user_id"], self._service.vault
        async with self._database.read() as db:
            await users.get(db, user_id)
            is_iam_user = await rows.by_id(db, members.TABLE, user_id) is not None
            stored = await credentials.list_for_users(db, [user_id], None)
        keys = (
            _render(call, credentials.decrypt_row(vault, row), is_iam_user=is_iam_user)
            for row in stored
            if row["type"].lower() in {EC2, SCOPED}
        )
        return {"access_keys": [key for key in keys if key is not None]}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an access key. With `console`, return the existing console key if there is one."""
        user_id, attributes = call.variables["user_id"], call.body_as(_NewKey)
        authorize(call, user_id)
        check_project(call, attributes["project_id"])
        _check_combination(call, attributes)
        secret = self._service.new_id()
        row = self._new_row(user_id, attributes, secret)
        async with self._database.write() as db:
            user = await users.get(db, user_id)
            await projects.get(db, attributes["project_id"])
            if await rows.by_id(db, members.TABLE, user_id) is not None:
                raise bad_request("Create the keys of an IAM user with: aws iam create-access-key")
            if row["type"] == SCOPED:
                await _check_owner(db, user, attributes)
            if attributes.get("console") and (existing := await self._console_key(db, row)):
                return {"access_key": _render(call, existing, is_iam_user=False)}
            await credentials.create(db, self._service.vault, row)
        return {"access_key": {**(_render(call, row, is_iam_user=False) or {}), "secret": secret}}

    def _new_row(self, user_id: str, attributes: _NewKey, secret: str) -> DecryptedCredential:
        access, now_us = self._service.new_id(), self._service.now_us()
        project_id, permission = attributes["project_id"], attributes["permission"]
        if permission == "full":
            row = credentials.new_ec2_row(user_id, project_id, {"access": access, "secret": secret})
        else:
            buckets = tuple(sorted(attributes.get("buckets") or ())) or None
            expires_us = parse_expiry(attributes.get("expires_at"), now_us) or 0
            key = ScopedKey(access, secret, permission, buckets, expires_us)
            row = scoped_keys.new_row(user_id, project_id, key)
        row["extra"] = {NAME: attributes["name"], CREATED: now_us}
        if attributes.get("console"):
            row["extra"][CONSOLE] = True
        return row

    async def _console_key(
        self, db: Connection, new: DecryptedCredential
    ) -> DecryptedCredential | None:
        """Return the active console key that has the same user and project as `new`, or None."""
        for row in await credentials.list_for_user(db, self._service.vault, new["user_id"], EC2):
            is_active = row["extra"].get(STATUS) != INACTIVE
            is_console = row["extra"].get(CONSOLE) is True
            if is_console and is_active and row["project_id"] == new["project_id"]:
                return row
        return None

    async def delete(self, call: ApiRequest) -> None:
        """Delete one of a user's access keys."""
        user_id, access = call.variables["user_id"], call.variables["access"]
        authorize(call, user_id)
        vault = self._service.vault
        async with self._database.write() as db:
            scoped = await scoped_keys.find(db, vault, access)
            row = scoped[0] if scoped else await credentials.get_by_access(db, vault, access)
            if row["user_id"] != user_id:
                raise not_found("credential", access)
            await credentials.delete(db, row, self._service.now_us())
