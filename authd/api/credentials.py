"""Keystone API for `/v3/credentials` and `/v3/users/{user_id}/credentials/OS-EC2`."""

from __future__ import annotations

from typing import Annotated, TypedDict

from authd.api.attributes import RequiredText, extra_attributes
from authd.api.resource import Resource, crud_routes
from authd.credential import credentials
from authd.credential.credentials import DecryptedCredential
from authd.credential.delegation import reject_delegated
from authd.identity import users
from authd.resource import projects
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.fields import NOT_EMPTY, Identifier
from core.api.listing import collection
from core.api.route import Route
from core.api.validation import length, wrapped
from core.cooperative_yield import iterate_cooperatively
from core.json_types import JsonObject

RESERVED = frozenset({"blob", "project_id", "type", "user_id"})
EC2 = credentials.EC2
POLICY_BATCH_SIZE = 50  # Policy checks to run before yielding to other tasks.
DECRYPT_BATCH_SIZE = 100

Blob = Annotated[str, length(0, 65_536)]


class _Optional(TypedDict, total=False):
    project_id: Identifier | None


class _NewCredential(_Optional):
    blob: Blob
    type: RequiredText
    user_id: Identifier


class _CredentialChanges(_Optional, total=False):
    blob: Blob
    type: RequiredText
    user_id: Identifier


CREATE_BODY = wrapped("credential", _NewCredential)
UPDATE_BODY = wrapped("credential", _CredentialChanges, NOT_EMPTY)


class _Ec2CreateBody(TypedDict):
    tenant_id: Identifier


def authorize(call: ApiRequest, owner_id: str) -> None:
    """Enforce the policy rule for a user's credentials, and reject delegated callers."""
    call.allow(credential={"user_id": owner_id})
    reject_delegated(call.identity)


def may_read_secret(call: ApiRequest, row: DecryptedCredential) -> bool:
    """Return True if the caller may read a credential's secret.

    System readers may not, because the secret would let them sign as another user.
    """
    return call.is_allowed("identity:update_credential", credential={"user_id": row["user_id"]})


def render(call: ApiRequest, row: DecryptedCredential) -> JsonObject:
    """Render a credential, with an empty blob unless the caller may read the secret."""
    return {
        **row["extra"],
        "id": row["id"],
        "user_id": row["user_id"],
        "project_id": row["project_id"],
        "type": row["type"],
        "blob": row["blob"] if may_read_secret(call, row) else "",
        "links": {"self": call.url("v3", "credentials", row["id"])},
    }


def render_ec2(call: ApiRequest, row: DecryptedCredential) -> JsonObject:
    """Render an EC2 credential for the OS-EC2 API."""
    blob = credentials.parse_ec2_blob(row["blob"])
    access = blob["access"]
    return {
        "user_id": row["user_id"],
        "tenant_id": row["project_id"],
        "access": access,
        "secret": blob.get("secret") if may_read_secret(call, row) else None,
        "trust_id": blob.get("trust_id"),
        "links": {"self": call.url("v3", "users", row["user_id"], "credentials", "OS-EC2", access)},
    }


def check_project(call: ApiRequest, project_id: str | None) -> None:
    """Raise a 403 Fault if a non-administrator names a project outside their scope.

    Otherwise a token for one project could create a long-term key for another (CVE-2026-43001).
    """
    if project_id != call.identity.project_id and not call.is_allowed("admin_required"):
        raise forbidden("An EC2 credential must be for the project that the token is scoped to.")


def _reject_scoped(*types: str) -> None:
    """Raise a 400 Fault if a type is that of scoped keys, which this API cannot validate."""
    if credentials.SCOPED in map(str.lower, types):
        raise bad_request(
            "A scoped access key cannot be changed, and can only be created with "
            "POST /v3/users/{user_id}/access_keys."
        )


class Credentials(Resource):
    """Operations on credentials."""

    def routes(self) -> list[Route]:
        return crud_routes(self, "/v3/credentials", "credential", CREATE_BODY, UPDATE_BODY)

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the credentials that the caller may see."""
        authorize(call, call.identity.user_id)
        filters = call.query.exact("user_id", "type")
        async with self._database.read() as db:
            user_ids = (
                [filters["user_id"]]
                if "user_id" in filters
                else await credentials.list_user_ids(db)
            )
        visible_user_ids = [
            user_id
            async for user_id in iterate_cooperatively(user_ids, POLICY_BATCH_SIZE)
            if call.is_allowed("identity:get_credential", credential={"user_id": user_id})
        ]
        async with self._database.read() as db:
            credential_rows = await credentials.list_for_users(
                db, visible_user_ids, filters.get("type")
            )
        visible = [
            credentials.decrypt_row(self._service.vault, row)
            async for row in iterate_cooperatively(credential_rows, DECRYPT_BATCH_SIZE)
        ]
        return collection(call, "credentials", visible, render)

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a credential. An EC2 credential's ID is derived from its access key."""
        attributes = call.body_as(_NewCredential)
        authorize(call, attributes["user_id"])
        _reject_scoped(attributes["type"])
        row: DecryptedCredential = {
            "id": self._service.new_id(),
            "user_id": attributes["user_id"],
            "project_id": attributes.get("project_id"),
            "type": attributes["type"],
            "blob": attributes["blob"],
            "extra": extra_attributes(attributes, RESERVED),
        }
        if row["type"].lower() == EC2:
            if row["project_id"] is None:
                raise bad_request("Expecting to find project_id in an EC2 credential.")
            check_project(call, row["project_id"])
            blob = credentials.parse_ec2_blob(row["blob"])
            row["id"] = credentials.ec2_id(blob["access"])
            if any(blob.get(name) for name in credentials.DELEGATION_FIELDS):
                raise bad_request(
                    "The blob must not set trust_id, app_cred_id, access_token_id or access_id."
                )
        async with self._database.write() as db:
            await users.get(db, row["user_id"])
            await credentials.create(db, self._service.vault, row)
        return {"credential": render(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a credential."""
        async with self._database.read() as db:
            row = await credentials.get(db, self._service.vault, call.variables["credential_id"])
        authorize(call, row["user_id"])
        return {"credential": render(call, row)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a credential. The caller must also be authorized for any new owner."""
        attributes = call.body_as(_CredentialChanges)
        async with self._database.write() as db:
            row = await credentials.get(db, self._service.vault, call.variables["credential_id"])
            authorize(call, row["user_id"])
            if "user_id" in attributes:
                call.allow(credential={"user_id": attributes["user_id"]})
                await users.get(db, attributes["user_id"])
            updated: DecryptedCredential = {
                "id": row["id"],
                "user_id": attributes.get("user_id", row["user_id"]),
                "project_id": attributes.get("project_id", row["project_id"]),
                "type": attributes.get("type", row["type"]),
                "blob": attributes.get("blob", row["blob"]),
                "extra": row["extra"] | extra_attributes(attributes, RESERVED),
            }
            _reject_scoped(row["type"], updated["type"])
            self._check_ec2_changes(row, updated)
            if row["type"].lower() == EC2 and "project_id" in attributes:
                check_project(call, attributes["project_id"])
            await credentials.update(db, self._service.vault, row, updated, self._service.now_us())
        return {"credential": render(call, updated)}

    def _check_ec2_changes(self, row: DecryptedCredential, updated: DecryptedCredential) -> None:
        """Raise a 400 Fault if an update changes a protected part of an EC2 credential.

        The type cannot change to or from EC2. The blob's `DELEGATION_FIELDS`, such as the trust
        that created the credential, cannot change either. The access key and the secret may change.
        """
        was_ec2, will_be_ec2 = row["type"].lower() == EC2, updated["type"].lower() == EC2
        if was_ec2 != will_be_ec2:
            raise bad_request("A credential's type cannot be changed to or from EC2.")
        if not was_ec2:
            return
        old = credentials.parse_ec2_blob(row["blob"])
        new = credentials.parse_ec2_blob(updated["blob"])
        for name in credentials.DELEGATION_FIELDS:
            if old.get(name) != new.get(name):
                raise bad_request(f"{name} can not be updated for credential")

    async def delete(self, call: ApiRequest) -> None:
        """Delete a credential."""
        async with self._database.write() as db:
            row = await credentials.get(db, self._service.vault, call.variables["credential_id"])
            authorize(call, row["user_id"])
            await credentials.delete(db, row, self._service.now_us())


class Ec2Credentials(Resource):
    """Operations on a user's EC2 credentials."""

    def routes(self) -> list[Route]:
        path = "/v3/users/{user_id}/credentials/OS-EC2"
        item_path = path + "/{credential_id}"
        return [
            Route("GET", path, "identity:ec2_list_credentials", self.list),
            Route("POST", path, "identity:ec2_create_credential", self.create, 201, _Ec2CreateBody),
            Route("GET", item_path, "identity:ec2_get_credential", self.show),
            Route("DELETE", item_path, "identity:ec2_delete_credential", self.delete, 204),
        ]

    async def list(self, call: ApiRequest) -> JsonObject:
        """List a user's EC2 credentials."""
        call.allow()
        reject_delegated(call.identity)
        user_id = call.variables["user_id"]
        async with self._database.read() as db:
            await users.get(db, user_id)
            credential_rows = await credentials.list_for_user(db, self._service.vault, user_id, EC2)
        return collection(call, "credentials", credential_rows, render_ec2)

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create an access key and a secret for a user in a project."""
        user_id, project_id = call.variables["user_id"], call.body_as(_Ec2CreateBody)["tenant_id"]
        authorize(call, user_id)
        check_project(call, project_id)
        access, secret = self._service.new_id(), self._service.new_id()
        blob: credentials.Ec2Blob = {"access": access, "secret": secret, "trust_id": None}
        row = credentials.new_ec2_row(user_id, project_id, blob)
        row["extra"] = {credentials.CREATED: self._service.now_us()}
        async with self._database.write() as db:
            await users.get(db, user_id)
            await projects.get(db, project_id)
            await credentials.create(db, self._service.vault, row)
        return {"credential": render_ec2(call, row)}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show an EC2 credential by its access key."""
        # Access keys are random, so a 404 does not help guess them.
        call.not_found_is_public = True
        async with self._database.read() as db:
            row = await credentials.get_by_access(
                db, self._service.vault, call.variables["credential_id"]
            )
        authorize(call, row["user_id"])
        return {"credential": render_ec2(call, row)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete an EC2 credential by its access key."""
        # Access keys are random, so a 404 does not help guess them.
        call.not_found_is_public = True
        async with self._database.write() as db:
            row = await credentials.get_by_access(
                db, self._service.vault, call.variables["credential_id"]
            )
            authorize(call, row["user_id"])
            await credentials.delete(db, row, self._service.now_us())
