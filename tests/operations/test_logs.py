"""The logs of a real cloud: callers in access lines, rotation, and planted secrets."""

from __future__ import annotations

import base64
import contextlib
import hmac
import json
import socket
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from core.installation import Installation
from ringstack.machine.metrics_port import metrics_address
from tests.access.cloud import PASSWORD, VictimCloud
from tests.api.compute_hosts import memory_hosts
from tests.support.labs.two_node_lab import until
from tests.support.planted_secrets import PlantedSecrets, encodings
from tests.support.running_cloud import RunningCloud
from tests.support.servers.postgres import ROLE, PostgresServer
from tests.system.nodes import free_ports

pytestmark = [pytest.mark.slow, pytest.mark.long]

EXPIRES = 4_000_000_000
LOGIN = "POST /identity/v3/auth/tokens HTTP/1.1"
DEAD = "127.0.0.1:9"  # Refuses connections.


def aws(cloud: RunningCloud, service: str, **overrides: str) -> Any:
    credentials = {
        "aws_access_key_id": cloud.env["AWS_ACCESS_KEY_ID"],
        "aws_secret_access_key": cloud.env["AWS_SECRET_ACCESS_KEY"],
    }
    return boto3.client(
        service,
        endpoint_url=cloud.env["AWS_ENDPOINT_URL"],
        region_name="us-east-1",
        config=Config(
            signature_version="s3v4" if service == "s3" else "v4", retries={"max_attempts": 0}
        ),
        **credentials | overrides,
    )


def records(cloud: RunningCloud, *arguments: str) -> list[dict[str, Any]]:
    lines = cloud.command("logs", "--json", "--since", "1d", *arguments).splitlines()
    return [json.loads(line) for line in lines]


def swift_login(cloud: RunningCloud, key: str = "") -> requests.Response:
    headers = {"X-Auth-User": "admin:admin", "X-Auth-Key": key or cloud.env["OS_PASSWORD"]}
    return requests.get(f"{cloud.env['AWS_ENDPOINT_URL']}/auth/v1.0", headers=headers, timeout=60)


def temp_url_signature(url: str, key: str) -> str:
    return hmac.digest(
        key.encode(), f"GET\n{EXPIRES}\n{urlsplit(url).path}".encode(), "sha256"
    ).hex()


def test_access_lines_name_the_caller_and_survive_rotation(tmp_path) -> None:
    cloud = RunningCloud(tmp_path / "data")
    cloud.up("--devices", "3")
    cloud.down()
    cloud.command("config", "set", "log.file_mib", "1", "log.keep_files", "100")
    cloud.up()
    try:
        s3, http = aws(cloud, "s3"), requests.Session()
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="o", Body=b"data")
        login = swift_login(cloud).headers
        url, token = f"{login['X-Storage-Url']}/photos/o", {"X-Auth-Token": login["X-Auth-Token"]}
        http.post(login["X-Storage-Url"], headers={**token, "X-Account-Meta-Temp-URL-Key": "k"})
        query = {"temp_url_sig": temp_url_signature(url, "k"), "temp_url_expires": EXPIRES}
        presigned = s3.generate_presigned_url("get_object", {"Bucket": "photos", "Key": "o"})
        users = f"{cloud.env['OS_AUTH_URL'].removesuffix('/v3')}/v3/users"
        expected = {}
        for response, caller in (
            (http.get(url, headers=token), ("token", "admin")),
            (http.get(url, headers={"X-Auth-Token": "bad"}), ("failed", None)),
            (http.get(url), ("anonymous", None)),
            (http.get(url, params=query), ("temp-url", None)),
            (http.get(url, params=query | {"temp_url_expires": EXPIRES + 1}), ("failed", None)),
            (http.get(presigned), ("presigned", "admin")),
            (http.get(presigned.replace("/o?", "/p?")), ("failed", "admin")),
            (http.get(presigned.partition("?")[0]), ("anonymous", None)),
            (http.get(users, headers=token), ("token", "admin")),
            (http.get(users, headers={"X-Auth-Token": "bad"}), ("failed", None)),
        ):
            headers = response.headers
            expected[headers.get("x-amz-request-id") or headers["x-openstack-request-id"]] = caller
        for _ in range(3):  # The later reads take the short path.
            reply = s3.get_object(Bucket="photos", Key="o")
            reply["Body"].read()
            expected[reply["ResponseMetadata"]["RequestId"]] = ("signature", "admin")

        def is_rotated_after_more_requests() -> bool:
            for _ in range(100):
                response = http.get(f"{url}{'x' * 900}")
                expected[response.headers["x-trans-id"]] = ("anonymous", None)
            return len(list((cloud.data / "logs").glob("proxy-*.log.*"))) >= 2

        while not is_rotated_after_more_requests():
            assert len(expected) < 50_000
    finally:
        cloud.end()
    lines = [line for line in records(cloud) if line["type"] == "access"]
    logged = [line for line in lines if line["request_id"] in expected]
    assert len(logged) == len(expected)
    assert {line["request_id"]: (line["auth"], line.get("user")) for line in logged} == expected
    assert [line["time"] for line in lines] == sorted(line["time"] for line in lines)
    assert records(cloud, "--level", "error") == []
    actions = {event["action"] for event in records(cloud, "--audit")}
    assert actions >= {"config set", "CreateBucket", "Login", "PostAccount"}


class Planter:
    """A client that sends secrets to a cloud in successful, failing and malformed requests."""

    def __init__(self, cloud: RunningCloud, secrets: PlantedSecrets) -> None:
        self.cloud, self.secrets = cloud, secrets
        self.api = VictimCloud(cloud)
        self.origin = "http://" + urlsplit(cloud.env["OS_AUTH_URL"]).netloc
        secrets.add("password of a user", PASSWORD)
        secrets.add("token of the administrator", self.api.admin)
        for name, token in self.api.callers.items():
            if token:
                secrets.add(f"token of {name}", token)

    def send(self, method: str, service: str, path: str, body: Any, status: int) -> Any:
        """Send a request as the tenant, and then broken and unauthorized variants of it."""
        api, path, body = (
            self.api,
            self.api.fill_placeholders(path),
            self.api.fill_placeholders(body),
        )
        reply = api.call(api.victim, method, service, path, body)
        assert reply.status == status, (path, reply.status, reply.body)
        api.call(self.secrets["invalid token"], method, service, path, body)
        api.call(api.victim, method, service, path, {"unknown": body})
        api.call(api.victim, method, service, path, [body])
        headers = {"X-Auth-Token": api.victim, "Content-Type": "application/json"}
        url, truncated = f"{self.origin}/{service}{path}", json.dumps(body)[:-1]
        requests.request(method, url, data=truncated, headers=headers, timeout=60)
        return reply.body

    def log_in(self, method: str, payload: Any, status: int) -> None:
        body = {"auth": {"identity": {"methods": [method], method: payload}}}
        self.send("POST", "identity", "/v3/auth/tokens", body, status)

    def identity(self) -> None:
        secrets, user = self.secrets, "/v3/users/<user>"
        self.log_in(
            "password", {"user": {"id": "<user>", "password": secrets["wrong password"]}}, 401
        )
        swapped = {"name": secrets["password as a name"], "domain": {"id": "default"}}
        self.log_in("password", {"user": {**swapped, "password": "admin"}}, 401)
        self.log_in("totp", {"user": {"id": "<user>", "passcode": secrets["passcode"]}}, 401)
        self.log_in("token", {"id": secrets["token in a body"]}, 404)
        credential = {"name": "planted", "secret": secrets["application credential"]}
        body = {"application_credential": credential}
        created = self.send("POST", "identity", f"{user}/application_credentials", body, 201)
        credential_id = created["application_credential"]["id"]
        for name, status in (("application credential", 201), ("wrong credential", 401)):
            self.log_in(
                "application_credential", {"id": credential_id, "secret": secrets[name]}, status
            )
        for path in ("identity/v3/OS-OAUTH2/token", "prometheus/api/v1/query"):
            auth = credential_id, secrets[f"basic authentication for {path}"]
            requests.post(
                f"{self.origin}/{path}", {"grant_type": "client_credentials"}, auth=auth, timeout=60
            )
        created = self.send(
            "POST", "identity", f"{user}/credentials/OS-EC2", {"tenant_id": "<project>"}, 201
        )
        secrets.add("EC2 secret", created["credential"]["secret"])
        blob = {"type": "cert", "user_id": "<user>", "blob": secrets["credential blob"]}
        self.send("POST", "identity", "/v3/credentials", {"credential": blob}, 201)
        change = {"original_password": secrets["old password"], "password": secrets["new password"]}
        self.send("POST", "identity", f"{user}/password", {"user": change}, 401)
        for path in (
            f"v2.0/tokens/{self.api.admin}",
            f"v3/auth/tokens/{secrets['token in a path']}",
        ):
            requests.delete(f"{self.origin}/identity/{path}", timeout=60)

    def compute(self) -> None:
        secrets, server = self.secrets, "/v2.1/servers/<server>"
        user_data = base64.b64encode(secrets["user data"].encode()).decode()
        fields = {"name": "planted", "imageRef": "<image>", "flavorRef": "<flavor>"}
        fields |= {"networks": "none", "adminPass": secrets["adminPass"], "user_data": user_data}
        body = {"server": {**fields, "metadata": {"key": secrets["server metadata"]}}}
        self.send("POST", "compute", "/v2.1/servers", body, 202)
        console = {"remote_console": {"protocol": "vnc", "type": "novnc"}}
        url = self.send("POST", "compute", f"{server}/remote-consoles", console, 200)[
            "remote_console"
        ]["url"]
        token = secrets.add("console token", unquote(url).rpartition("=")[2])
        requests.get(url, timeout=60)
        self.api.call(self.api.admin, "GET", "compute", f"/v2.1/os-console-auth-tokens/{token}")
        for action in ("changePassword", "rescue"):
            body = {action: {"adminPass": secrets[f"password of {action}"]}}
            self.api.call(
                self.api.victim,
                "POST",
                "compute",
                self.api.fill_placeholders(f"{server}/action"),
                body,
            )

    def storage_services(self) -> None:
        secrets = self.secrets
        volume = self.send("POST", "volume", "/v3/volumes", {"volume": {"size": 1}}, 202)["volume"]
        path = f"/v3/volumes/{volume['id']}"
        until(
            lambda: (
                self.api.get(self.api.victim, "volume", path)["volume"]["status"] == "available"
            ),
            "the volume",
        )
        body = {"transfer": {"volume_id": volume["id"]}}
        transfer = self.send("POST", "volume", "/v3/volume-transfers", body, 202)["transfer"]
        secrets.add("transfer key", transfer["auth_key"])
        accept = {"accept": {"auth_key": secrets["wrong transfer key"]}}
        self.send("POST", "volume", f"/v3/volume-transfers/{transfer['id']}/accept", accept, 400)
        for uri in (
            f"http://user:{secrets['password in an image URL']}@images.invalid/a",
            f"http://images.invalid/a?sig={secrets['signature in an image URL']}",
        ):
            image = {"disk_format": "raw", "container_format": "bare"}
            image_id = self.send("POST", "image", "/v2/images", image, 201)["id"]
            body = {"method": {"name": "web-download", "uri": uri}}
            self.api.call(self.api.victim, "POST", "image", f"/v2/images/{image_id}/import", body)

    def alarms(self) -> None:
        urls = [
            f"http://hooks.invalid/services/{self.secrets['webhook path']}",
            f"http://hooks.invalid/?k={self.secrets['webhook query']}",
        ]
        body = {"name": "planted", "type": "event", "event_rule": {}, "alarm_actions": urls}
        alarm = self.send("POST", "alarming", "/v2/alarms", body, 201)
        url = f"{self.origin}/alarming/v2/alarms/{alarm['alarm_id']}/state"
        assert requests.put(
            url, json="alarm", headers={"X-Auth-Token": self.api.victim}, timeout=60
        ).ok
        body = {
            **body,
            "name": "login",
            "alarm_actions": [f"http://u:{self.secrets['webhook password']}@{DEAD}/"],
        }
        self.api.call(self.api.victim, "POST", "alarming", "/v2/alarms", body)

    def stacks(self) -> None:
        """One stack succeeds, and one fails with an error message that quotes its parameter."""
        hidden, stacks = {"get_param": "hidden"}, f"/v1/{self.api.project}/stacks"
        for name, status, resource in (
            ("good", "CREATE_COMPLETE", {"type": "OS::Heat::WaitConditionHandle"}),
            (
                "bad",
                "CREATE_FAILED",
                {"type": "OS::Neutron::Port", "properties": {"network": hidden}},
            ),
        ):
            template = {
                "heat_template_version": "2018-08-31",
                "parameters": {"hidden": {"type": "string", "hidden": True}},
                "resources": {"r": resource},
            }
            parameters = {"hidden": self.secrets[f"hidden parameter of the {name} stack"]}
            body = {"stack_name": name, "template": template, "parameters": parameters}
            stack = self.send("POST", "orchestration", stacks, body, 201)["stack"]
            path = f"{stacks}/{name}/{stack['id']}"
            until(
                lambda path=path, status=status: (
                    self.api.get(self.api.victim, "orchestration", path)["stack"]["stack_status"]
                    == status
                ),
                status,
            )
            if name == "good":
                handle = self.api.get(self.api.victim, "orchestration", f"{path}/resources/r")
                endpoint = handle["resource"]["attributes"]["endpoint"]
                resource_id, secret = endpoint.split("/")[-2:]
                signal = f"/signal/{resource_id}/{self.secrets.add('signal URL', secret)}"
                self.send(
                    "POST", "orchestration", signal, {"data": self.secrets["signal data"]}, 200
                )

    def s3(self) -> None:
        secrets, s3, iam = self.secrets, aws(self.cloud, "s3"), aws(self.cloud, "iam")
        s3.create_bucket(Bucket="planted")
        where = {"Bucket": "planted", "Key": "o"}
        right, wrong = (
            secrets.add(name, f"{secrets[f'{name} seed']:x<32}")
            for name in ("SSE-C key", "wrong SSE-C key")
        )
        s3.put_object(
            **where,
            Body=secrets["object body"],
            Metadata={"k": secrets["object metadata"]},
            SSECustomerAlgorithm="AES256",
            SSECustomerKey=right,
        )
        with pytest.raises(ClientError):
            s3.get_object(**where, SSECustomerAlgorithm="AES256", SSECustomerKey=wrong)
        url = s3.generate_presigned_url("get_object", where)
        secrets.add("presigned signature", parse_qs(urlsplit(url).query)["X-Amz-Signature"][0])
        for target in (url, url.replace("/o?", "/p?"), url.replace("?", "%3F"), f"{url}&%zz"):
            requests.get(target, timeout=60)
        form = s3.generate_presigned_post(**where)
        secrets.add("form signature", form["fields"]["x-amz-signature"])
        assert requests.post(form["url"], form["fields"], files={"file": b"x"}, timeout=60).ok
        iam.create_user(UserName="planted")
        key = iam.create_access_key(UserName="planted")["AccessKey"]
        secrets.add("IAM secret key", key["SecretAccessKey"])
        with pytest.raises(ClientError):
            iam.create_login_profile(UserName="planted", Password=secrets["IAM password"])
        session = aws(self.cloud, "sts").get_session_token()["Credentials"]
        temporary = {
            "aws_access_key_id": session["AccessKeyId"],
            "aws_secret_access_key": secrets.add("STS secret key", session["SecretAccessKey"]),
            "aws_session_token": secrets.add("STS session token", session["SessionToken"]),
        }
        aws(self.cloud, "s3", **temporary).create_bucket(Bucket="temporary")
        for field in temporary:
            overrides = temporary | {field: secrets[f"wrong {field}"]}
            with pytest.raises(ClientError):
                aws(self.cloud, "s3", **overrides).create_bucket(Bucket="refused")
            with pytest.raises(ClientError):
                aws(self.cloud, "iam", **overrides).create_user(UserName="refused")

    def swift(self) -> None:
        secrets, login = self.secrets, swift_login(self.cloud).headers
        assert swift_login(self.cloud, secrets["wrong Swift key"]).status_code == 401
        account = login["X-Storage-Url"]
        token = {"X-Auth-Token": secrets.add("Swift token", login["X-Auth-Token"])}
        for url, header in ((account, "Account"), (f"{account}/planted", "Container")):
            key = {f"X-{header}-Meta-Temp-URL-Key": secrets[f"{header} temp URL key"]}
            assert requests.post(url, headers=token | key, timeout=60).ok
        url = f"{account}/planted/o"
        signature = temp_url_signature(url, secrets["Account temp URL key"])
        for expires in (EXPIRES, 1, "never"):
            requests.get(url, {"temp_url_sig": signature, "temp_url_expires": expires}, timeout=60)
        secrets.add("temp URL signature", signature)

    def console(self) -> None:
        origin = {"Origin": self.origin}
        form = {"name": "admin", "password": self.secrets["console password"]}
        requests.post(f"{self.origin}/console/login", form, headers=origin, timeout=60)
        link = next(word for word in self.cloud.command("console").split() if "ticket=" in word)
        ticket = self.secrets.add("console ticket", parse_qs(urlsplit(link).query)["ticket"][0])
        browser = requests.Session()
        browser.get(link)
        browser.post(f"{self.origin}/console/enter", {"ticket": ticket}, headers=origin)
        assert len(browser.cookies) == 2  # The token and the renewal key.
        for name, cookie in browser.cookies.items():
            self.secrets.add(f"console cookie {name}", cookie)

    def malformed_http(self) -> None:
        for name in ("OS_AUTH_URL", "AWS_ENDPOINT_URL"):
            address = urlsplit(self.cloud.env[name])
            for number, head in enumerate((
                "GET /?password={} x HTTP/1.1",
                "GET / HTTP/1.1\r\nX-Auth-Token {}",
                "GET / HTTP/1.1\r\nAuthorization: AWS4-HMAC-SHA256 {}\x00",
                "GET http://user:{}@host/ HTTP/1.1",
                f"{LOGIN}\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{{}}",
            )):  # fmt: skip
                request = head.format(self.secrets[f"malformed request {number} to {name}"])
                with socket.create_connection((address.hostname, address.port), 60) as client:
                    client.sendall(f"{request}\r\n\r\n".encode())
                    client.shutdown(socket.SHUT_WR)
                    with contextlib.suppress(ConnectionError):
                        client.recv(4096)

    def commands(self) -> None:
        cloud, secrets = self.cloud, self.secrets
        secrets.add("join token", json.loads(cloud.command("node", "token", "--json"))["token"])
        secrets.add("recovery key", cloud.command("backup", "key").strip())
        cloud.command("backup", "create", check=False)  # The S3 destination is unreachable.
        cloud.command("password")
        stored = json.loads((cloud.data / "secrets.json").read_text())
        for name in ("cluster_key", "token_key", "secret_key", "key", "demo_key"):
            secrets.add(f"installation {name}", stored[name])
        secrets.add("first administrator password", cloud.env["OS_PASSWORD"])

    def metrics(self) -> Iterator[str]:
        """Yield the metrics of every daemon, of the node's endpoint and of the query API."""
        for row in self.cloud.processes():
            if port := row["ports"].get("metrics"):
                yield requests.get(f"http://127.0.0.1:{port}/metrics", timeout=60).text
        self.secrets.add("metrics token", self.cloud.command("metrics", "token").strip())
        host, port = metrics_address(Installation(self.cloud.data).config())
        bearer = {"Authorization": f"Bearer {self.secrets['wrong metrics token']}"}
        assert (
            requests.get(f"http://{host}:{port}/metrics", headers=bearer, timeout=60).status_code
            == 401
        )
        yield self.cloud.command("metrics", "show")
        for path in ("series?match[]=%7B__name__%3D~%22.%2B%22%7D", "labels"):
            yield json.dumps(self.api.get(self.api.admin, "prometheus", f"/api/v1/{path}"))


def test_the_search_finds_encoded_secrets() -> None:
    secrets = PlantedSecrets()
    secret = secrets["one"]
    basic = [base64.b64encode(f"{user}:{secret}!".encode()).decode() for user in ("a", "ab", "abc")]
    for text in (*basic, *encodings(secret)):
        assert list(secrets.leaks_in(f"before {text} after")) == ["one"]


def test_planted_secrets_appear_in_no_log_and_no_metric(tmp_path, postgres: PostgresServer) -> None:
    cloud, secrets = RunningCloud(tmp_path / "data"), PlantedSecrets()
    login = f"{ROLE}:{secrets['database password']}@"
    database = postgres.new_database().replace(f"{ROLE}@", login)
    cluster_address = f"127.0.0.1:{free_ports()}"
    cloud.up("--devices", "3", "--database", database, "--cluster-listen", cluster_address)
    cloud.down()
    settings = {
        "backup.s3_endpoint": f"http://{DEAD}",
        "backup.s3_bucket": "backups",
        "backup.s3_access_key": "backup",
        "backup.s3_secret_key": secrets["secret key of the backup destination"],
        "smtp.host": "127.0.0.1",
        "smtp.sender": "alarms@example.org",
        "smtp.user": "alarms",
        "smtp.password": secrets["password of the mail server"],
    }
    assignments = [word for pair in settings.items() for word in pair]
    cloud.command("config", "set", "log.level=debug", *assignments)
    cloud.up()
    try:
        with memory_hosts(cloud, 1):
            planter = Planter(cloud, secrets)
            planter.identity()
            planter.compute()
            planter.storage_services()
            planter.alarms()
            planter.stacks()
            planter.s3()
            planter.swift()
            planter.console()
            planter.malformed_http()
            texts = list(planter.metrics())
            planter.commands()
        with postgres.stopped():
            planter.api.call("", "POST", "identity", "/v3/auth/tokens", {})
            assert swift_login(cloud, secrets["key during an outage"]).status_code >= 400
    finally:
        cloud.end()
    files = [path for name in ("logs", "audit") for path in (cloud.data / name).iterdir()]
    texts += [path.read_text(errors="replace") for path in files]
    assert len(set(secrets.values())) >= 50
    assert len(records(cloud, "--audit")) > 100
    assert secrets.leaks_in("\n".join(texts)) == {}
