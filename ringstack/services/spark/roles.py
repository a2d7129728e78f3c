"""Execution roles, and the temporary keys that job runs get for them."""

from __future__ import annotations

import msgspec

from authd.accounts import members
from authd.read_model import MemberRow
from authd.service import RoleGrant
from core.auth.issuer import Issuer
from core.aws.identity_policy import trusts_service
from core.aws.policy import parse_trust
from core.sql import rows
from core.sql.database import Connection
from core.timestamps import SECOND_US
from ringstack.services.managed_guests.agent.spark_state import Credentials
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import RunRow, job_run

PRINCIPAL = "emr-serverless.amazonaws.com"
SESSION_S = 6 * 3600
RENEW_AFTER_US = SESSION_S // 2 * SECOND_US


def is_trusted(role: MemberRow) -> bool:
    """Return True if the role's trust policy lets this service assume the role."""
    return trusts_service(parse_trust(role["trust"]), PRINCIPAL)


async def role_of_grant(db: Connection, grant: str) -> RoleGrant | None:
    """Return the role and the issuer of a job run's sessions, or None if they are revoked."""
    for phase in ("running", "stopping"):
        if run := await rows.first_by(db, job_run, phase=phase, grant_id=grant):
            role = await rows.by_id(db, members.TABLE, run["role_id"])
            if role is None or not is_trusted(role):
                return None
            issuer = run["plan"].get("issuer")
            return RoleGrant(role, Issuer.decode(issuer) if issuer else None)
    return None


def issue_credentials(service: Service, run: RunRow) -> Credentials:
    """Create a session of the run's role, which may also write the run's default log prefix."""
    log_policy = ""
    if run["plan"]["default_log_bucket"]:
        resource = f"arn:aws:s3:::{run['plan']['log_uri'].removeprefix('s3://')}/*"
        statement = {"Effect": "Allow", "Action": "s3:PutObject", "Resource": resource}
        document = {"Version": "2012-10-17", "Statement": [statement]}
        log_policy = msgspec.json.encode(document).decode()
    issued = service.identity.issue_service_session(
        PRINCIPAL, run["grant_id"], run["role_id"], run["id"], SESSION_S, added_policy=log_policy
    )
    return {
        "access_key_id": issued.access,
        "secret_access_key": issued.session.secret,
        "session_token": issued.token,
        "expires_s": issued.session.ends_us // SECOND_US,
    }
