"""Workloads of the identity service, IAM, the key manager and the web console."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest
import requests
from botocore.exceptions import ClientError

from tests.lifecycle.clients import TOKENS, AccessKey, Session, password_login
from tests.lifecycle.tenant import IDENTITY, State, Tenant, new_secret
from tests.support.tls_certificates import self_signed

NETWORKS, SECRETS = "/network/v2.0/networks", "/key-manager/v1/secrets"
HOST_NAME = "shop.example.org"


def allow(**statement: Any) -> str:
    """Return an IAM policy with one statement."""
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


def create_role(tenant: Tenant, name: str, principal: dict[str, str], bucket: str) -> str:
    """Create a role with full access to one bucket, and return its ARN."""
    iam, trust = tenant.aws("iam"), allow(Principal=principal, Action="sts:AssumeRole")
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)["Role"]
    access = allow(Action="s3:*", Resource=[f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"])
    iam.put_role_policy(RoleName=name, PolicyName="bucket", PolicyDocument=access)
    return str(role["Arn"])


def create_identity(tenant: Tenant) -> State:
    """Create an application credential, and an auditor in a group with the role `reader`."""
    admin, name, password = tenant.admin, f"{tenant.name}-auditor", new_secret()
    user_id = admin.create(f"{IDENTITY}/users", "user", name=name, password=password)["id"]
    group = "groups/" + admin.create(f"{IDENTITY}/groups", "group", name=name)["id"]
    admin.call("PUT", f"{IDENTITY}/{group}/users/{user_id}")
    role_id = admin.id_of(f"{IDENTITY}/roles", "reader")
    admin.call("PUT", f"{IDENTITY}/projects/{tenant.project_id}/{group}/roles/{role_id}")
    kind, secret = "application_credential", new_secret()
    credential_id = tenant.create(f"{tenant.user_path}/{kind}s", kind, name="ci", secret=secret)
    identity = {"methods": [kind], kind: {"id": credential_id, "secret": secret}}
    return {"id": user_id, "name": name, "password": password, "login": identity, "revoked": []}


def verify_identity(tenant: Tenant, state: State) -> None:
    """Use both logins, and change the auditor's password. No revoked token works on any node."""
    account = f"/v1/AUTH_{tenant.project_id}"
    application = Session(tenant.endpoint, {"auth": {"identity": state["login"]}})
    for endpoint in tenant.endpoints:
        assert endpoint.request("HEAD", account, headers={"X-Auth-Token": application.token}).ok
        for token in state["revoked"]:
            for path in (account, NETWORKS):
                response = endpoint.request("GET", path, headers={"X-Auth-Token": token})
                assert response.status_code == 401
    login = password_login(state["name"], state["password"], tenant.name)
    auditor = Session(tenant.endpoint, login)
    assert auditor.id_of(NETWORKS, "shop") == tenant.state_of("network")["network"]
    assert auditor.request("POST", NETWORKS, {"network": {}}).status_code == 403
    change = {"original_password": state["password"], "password": new_secret()}
    auditor.call("POST", f"{IDENTITY}/users/{state['id']}/password", {"user": change})
    state.update(password=change["password"], revoked=[*state["revoked"], auditor.token])
    assert tenant.endpoint.request("POST", TOKENS, json=login).status_code == 401


def create_iam(tenant: Tenant) -> State:
    """Create a user with read access to a bucket, and a role with write access."""
    iam, bucket = tenant.aws("iam"), f"{tenant.name}-reports"
    tenant.aws("s3").create_bucket(Bucket=bucket)
    user_arn = iam.create_user(UserName="analyst")["User"]["Arn"]
    document = allow(Action=["s3:GetObject", "sts:AssumeRole"], Resource="*")
    policy = iam.create_policy(PolicyName="read", PolicyDocument=document)["Policy"]
    iam.attach_user_policy(UserName="analyst", PolicyArn=policy["Arn"])
    key = iam.create_access_key(UserName="analyst")["AccessKey"]
    return {
        "bucket": bucket,
        "key": AccessKey(key["AccessKeyId"], key["SecretAccessKey"]),
        "role": create_role(tenant, "writer", {"AWS": user_arn}, bucket),
    }


def verify_iam(tenant: Tenant, state: State) -> None:
    """Write with temporary credentials from another node, and read with the user's key."""
    sts = tenant.endpoints[0].aws("sts", state["key"])
    session = sts.assume_role(RoleArn=state["role"], RoleSessionName="report")["Credentials"]
    key = AccessKey(session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"])
    report, body = {"Bucket": state["bucket"], "Key": "report"}, new_secret().encode()
    tenant.endpoint.aws("s3", key).put_object(**report, Body=body)
    s3 = tenant.endpoint.aws("s3", state["key"])
    assert s3.get_object(**report)["Body"].read() == body
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(**report)


def create_certificate(tenant: Tenant) -> State:
    """Store the load balancer's certificate and key."""
    certificate = self_signed(HOST_NAME)
    secret = tenant.api.create(
        SECRETS,
        "",
        payload=base64.b64encode(certificate.bundle).decode(),
        payload_content_type="application/octet-stream",
        payload_content_encoding="base64",
    )
    return {"url": secret["secret_ref"], "certificate": certificate}


def verify_certificate(tenant: Tenant, state: State) -> None:
    """Decrypt the secret on every node."""
    path = f"{SECRETS}/{state['url'].rpartition('/')[2]}/payload"
    for endpoint in tenant.endpoints:
        response = endpoint.request("GET", path, headers={"X-Auth-Token": tenant.api.token})
        assert response.content == state["certificate"].bundle


def _console(tenant: Tenant, path: str, form: dict[str, str] | None = None) -> requests.Response:
    """Log in with the console's form, and then load a page or submit another form."""
    send, headers = tenant.endpoint.request, {"Origin": tenant.endpoint.api_url}
    fields = {"name": tenant.name, "password": tenant.password}
    login = send("POST", "/console/login", data=fields, headers=headers, allow_redirects=False)
    assert {cookie.secure for cookie in login.cookies} == {True}, login.text
    method = "POST" if form else "GET"
    response = send(method, f"/console{path}", data=form, headers=headers, cookies=login.cookies)
    assert response.ok, response.text
    return response


def create_in_console(tenant: Tenant) -> State:
    """Create a bucket with the console's form."""
    bucket = f"{tenant.name}-from-console"
    page = _console(tenant, "/buckets", {"name": bucket})
    tenant.aws("s3").put_object(Bucket=bucket, Key="holiday.jpg", Body=b"picture")
    return {"page": page.url.partition("/console")[2]}


def verify_console(tenant: Tenant, state: State) -> None:
    """Load one page that queries the object store, and one that queries the control plane."""
    assert "holiday.jpg" in _console(tenant, state["page"]).text
    assert tenant.state_of("compute-api")["address"] in _console(tenant, "/servers").text
