"""The EC2 paths of the metadata service: IMDSv2 tokens, role credentials and instance identity.

The compute service identifies the guest and passes its requests here. Nothing in this module is
written to a config drive. Reference: Amazon EC2 User Guide, "Access instance metadata".
"""

from __future__ import annotations

import base64
import re

import msgspec

from authd.accounts import members
from authd.accounts.sessions import SECOND_US, IssuedSession
from authd.identity_api import IdentityAPI
from authd.read_model import MemberRow
from authd.service import RoleGrant
from computed.guest import metadata
from computed.guest.metadata import MetadataInputs
from computed.read_model import ServerRow, server
from computed.service import Service as ComputeService
from core.api.call import ApiRequest, ApiResponse
from core.auth.identity_wire import KeyReply
from core.aws.identity_policy import trusts_service
from core.aws.policy import parse_trust
from core.errors import Corrupt
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Changes, Connection
from core.timestamps import format_seconds
from networkd.read_model import network
from ringstack.services.ec2.mapping.ids import AMI, INSTANCE
from ringstack.services.ec2.mapping.instance_settings import options_of
from ringstack.services.ec2.service import Service
from ringstack.services.ec2.tables import record as record_table

PRINCIPAL = "ec2.amazonaws.com"
TOKEN_HEADER, TTL_HEADER = "x-aws-ec2-metadata-token", "x-aws-ec2-metadata-token-ttl-seconds"
TOKEN_TTL_S_MAX = 21_600
SESSION_S, RENEW_BEFORE_S = 6 * 3600, 3600
SESSIONS_MAX = 4096  # The size of the cache in one API process.
S3_ENDPOINT = "http://169.254.169.254"  # See `networkd.agent.s3_relay`.


def server_of(key: KeyReply) -> str:
    """Return the UUID of the server to which a temporary key was issued, or "" for any other key.

    The session's name does not prove this, because the caller of AssumeRole chooses it.
    """
    is_instance = key.parent is not None and key.parent.user_id == PRINCIPAL
    return key.identity.access_key.partition("/")[0] if is_instance else ""


def _reply(status: int, body: bytes, *headers: tuple[str, str]) -> ApiResponse:
    """Return a response. Its `Server` header marks a 401 or 403 as intended for the guest."""
    common = ("Content-Type", "text/plain"), ("Server", "EC2ws")
    return ApiResponse(body, status=status, headers=(*common, *headers))


def _document(fields: JsonObject) -> str:
    return msgspec.json.format(msgspec.json.encode(fields)).decode()


async def _record_of(db: Connection, row: ServerRow) -> JsonObject:
    stored = await rows.first_by(db, record_table, project_id=row["project_id"], id=row["id"])
    return stored["data"] if stored else {}


def _is_trusted(role: MemberRow) -> bool:
    """Return True if the role's trust policy lets EC2 assume the role."""
    return trusts_service(parse_trust(role["trust"]), PRINCIPAL)


async def _is_private_path(db: Connection, inputs: MetadataInputs, port_id: str) -> bool:
    """Return True if no other tenant can intercept responses on the network of a guest's port.

    A network's owner can claim a guest's address by ARP, and so can any machine on an external
    network.
    """
    network_id = next(nic["network_id"] for nic in inputs.nics if nic["port_id"] == port_id)
    row = await rows.by_id(db, network, network_id)
    return (
        row is not None and not row["external"] and row["project_id"] == inputs.server["project_id"]
    )


def _grant(server_id: str, record: JsonObject, role: MemberRow) -> str:
    """Return the grant of an instance's sessions. A new association or role changes it."""
    return f"{server_id}/{record['association']['Uuid']}/{role['id']}"


class InstanceMetadata:
    """The handler of guests' EC2 metadata requests, with its cache of role sessions."""

    def __init__(self, service: Service, identity: IdentityAPI) -> None:
        self._service, self._identity = service, identity
        self._sessions: dict[str, IssuedSession] = {}  # By grant, oldest first.

    def register(self, compute: ComputeService) -> None:
        """Subscribe to metadata requests, lookups of instances' keys, and server deletions."""
        compute.ec2_metadata[:] = [self.handle]
        self._identity.role_grants[PRINCIPAL] = self._role_of_grant
        self._service.database.accounting_hooks.append(self._end_associations)

    async def _role_of_grant(self, db: Connection, grant: str) -> RoleGrant | None:
        row = await rows.by_id(db, server, grant.partition("/")[0])
        if row is None or row["deleted_us"]:
            return None
        record = await _record_of(db, row)
        if "association" not in record:
            return None
        role = await members.role_of_profile(db, record["association"]["Id"])
        if role is None or grant != _grant(row["id"], record, role):
            return None
        return RoleGrant(role) if _is_trusted(role) else None

    async def _end_associations(self, db: Connection, changes: Changes) -> None:
        """Remove the profiles of deleted servers, and revoke the cached copies of their keys."""
        server_ids = sorted(changes.get("server", ()))
        for row in await rows.filter_in(db, server, "id", server_ids) if server_ids else ():
            record = await _record_of(db, row) if row["deleted_us"] else {}
            if record.pop("association", None):
                columns = record_table.c
                conditions = columns.project_id == row["project_id"], columns.id == row["id"]
                await rows.update_where(db, record_table, {"data": record}, *conditions)
                await members.invalidate_permissions(db, row["project_id"], self._service.now_us())

    async def handle(
        self, call: ApiRequest, path: list[str], inputs: MetadataInputs
    ) -> ApiResponse:
        """Respond to a token request, or to a GET of any path outside `/openstack`."""
        async with self._service.database.read() as db:
            record = await _record_of(db, inputs.server)
        options, token_name = options_of(record), f"metadata token {inputs.server['id']}"
        if options["HttpEndpoint"] == "disabled":
            return _reply(403, b"the metadata endpoint of this instance is disabled")
        if call.request.method == "PUT":
            ttl = call.request.header(TTL_HEADER) or ""
            return self._issue_token(token_name, ttl, options["HttpPutResponseHopLimit"])
        token = call.request.header(TOKEN_HEADER)
        if (token or options["HttpTokens"] == "required") and not self._is_valid(token_name, token):
            return _reply(401, b"the metadata token is missing, invalid or expired")
        path = path[1:] if path[:1] == ["ec2"] else path
        if path[:2] == ["latest", "dynamic"]:
            identity = {"document": await self._identity_document(inputs, record)}
            body = metadata.ec2_entry({"instance-identity": identity}, path[2:])
        elif path[1:2] == ["meta-data"] and path[0] in metadata.EC2_VERSIONS:
            tree = self._tree(inputs, record, path[0])
            if "association" in record and path[0] == "latest":
                tree["iam"] = await self._iam_tree(call, inputs, record)
            body = metadata.ec2_entry(tree, path[2:])
        else:
            body = metadata.render_path("/".join(["ec2", *path]), inputs, b"")
        return _reply(404, b"not found") if body is None else _reply(200, body)

    def _issue_token(self, name: str, ttl: str, hop_limit: int) -> ApiResponse:
        if not re.fullmatch(r"[0-9]{1,5}", ttl) or not 1 <= int(ttl) <= TOKEN_TTL_S_MAX:
            return _reply(400, f"{TTL_HEADER} must be from 1 to {TOKEN_TTL_S_MAX}".encode())
        ends_us = self._service.now_us() + int(ttl) * SECOND_US
        token = base64.urlsafe_b64encode(self._identity.vault.encrypt(name, str(ends_us)))
        return _reply(200, token, (TTL_HEADER, ttl), ("X-Hop-Limit", str(hop_limit)))

    def _is_valid(self, name: str, token: str | None) -> bool:
        try:
            ends_us = self._identity.vault.decrypt(name, base64.urlsafe_b64decode(token or ""))
        except (Corrupt, ValueError):
            return False
        return self._service.now_us() < int(ends_us)

    def _tree(self, inputs: MetadataInputs, record: JsonObject, version: str) -> JsonObject:
        tree, row = metadata.ec2_tree(inputs, version), inputs.server
        # cloud-init would initialize a guest again if its ID changed.
        if record.get("has_ec2_id"):
            tree["instance-id"] = INSTANCE.ec2_id(row["id"])
            tree["ami-id"] = AMI.ec2_id(row["image_id"]) if row["image_id"] else tree["ami-id"]
        if version == "latest":
            tree["placement"]["region"] = self._service.region
            tree["services"] = {"partition": "aws", "s3-endpoint": S3_ENDPOINT}
        return tree

    async def _identity_document(self, inputs: MetadataInputs, record: JsonObject) -> str:
        tree, row = self._tree(inputs, record, "latest"), inputs.server
        fields = {
            "accountId": await self._service.account_number_of(row["project_id"]),
            "availabilityZone": row["availability_zone"],
            "imageId": tree["ami-id"],
            "instanceId": INSTANCE.ec2_id(row["id"]),
            "instanceType": tree["instance-type"],
            "pendingTime": format_seconds(row["created_us"]),
            "privateIp": tree["local-ipv4"],
            "region": self._service.region,
            "version": "2017-09-30",
        }
        return _document(fields)

    async def _iam_tree(
        self, call: ApiRequest, inputs: MetadataInputs, record: JsonObject
    ) -> JsonObject:
        row, association = inputs.server, record["association"]
        success = {"Code": "Success", "LastUpdated": format_seconds(self._service.now_us())}
        profile = {"InstanceProfileArn": association["Arn"], "InstanceProfileId": association["Id"]}
        credentials = {}
        async with self._service.database.read() as db:
            if role := await members.role_of_profile(db, association["Id"]):
                if not _is_trusted(role):
                    text = f"The trust policy of the role does not allow {PRINCIPAL}."
                    fields = {"Code": "AssumeRoleUnauthorizedAccess", "Message": text}
                elif not await _is_private_path(db, inputs, call.variables["port_id"]):
                    text = "Credentials are not served on external or other projects' networks."
                    fields = {"Code": "UntrustedNetwork", "Message": text}
                else:
                    fields = self._credentials(row["id"], _grant(row["id"], record, role), role)
                credentials[role["name"]] = _document(success | fields)
        return {"info": _document(success | profile), "security-credentials": credentials}

    def _credentials(self, server_id: str, grant: str, role: MemberRow) -> dict[str, str]:
        issued = self._sessions.pop(grant, None)
        renew_us = self._service.now_us() + RENEW_BEFORE_S * SECOND_US
        if issued is None or issued.session.ends_us <= renew_us:
            issued = self._identity.issue_service_session(
                PRINCIPAL, grant, role["id"], INSTANCE.ec2_id(server_id), SESSION_S
            )
        self._sessions[grant] = issued
        if len(self._sessions) > SESSIONS_MAX:
            del self._sessions[next(iter(self._sessions))]
        return {
            "Type": "AWS-HMAC",
            "AccessKeyId": issued.access,
            "SecretAccessKey": issued.session.secret,
            "Token": issued.token,
            "Expiration": format_seconds(issued.session.ends_us),
        }
