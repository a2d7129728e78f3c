"""Realistic resources of every kind for the gallery, in addition to those of `pictures`."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

from ringstack.dashboard.pages.compute.stack_creation import EXAMPLE_TEXTS
from tests.dashboard.bare_metal_resources import enroll_node
from tests.dashboard.cloud_resources import CloudResources
from tests.dashboard.data_resources import create_in_cloud
from tests.dashboard.page_checks import wait_for_text
from tests.support.running_cloud import RunningCloud
from tests.support.tls_certificates import self_signed

REPORT = "reports/2026/quarterly-report-for-the-board.txt"
TOOLS_TEMPLATE = {
    "heat_template_version": "2018-08-31",
    "description": "The key pair and flavor of the build servers.",
    "resources": {
        "key": {"type": "OS::Nova::KeyPair", "properties": {"name": "build-agent"}},
        "flavor": {"type": "OS::Nova::Flavor", "properties": {"ram": 4096, "vcpus": 2}},
    },
}


def create_documents(resources: CloudResources) -> None:
    """Create a versioned bucket that has every kind of setting."""
    s3, post, path = resources.s3, resources.post, "/console/bucket/documents"
    s3.create_bucket(Bucket="documents", ObjectLockEnabledForBucket=True)
    for name in (REPORT, REPORT, REPORT, "index.html", "draft.txt", "public/prices.csv"):
        body = b"Revenue grew by 12% in the third quarter.\n" * 6
        s3.put_object(Bucket="documents", Key=name, Body=body, ContentType="text/plain")
    s3.delete_object(Bucket="documents", Key="draft.txt")
    post(f"{path}/access/open", below="public/", sure="yes")
    post(f"{path}/lifecycle/add", below="tmp/", days="30", sure="yes")
    post(f"{path}/website/serve", index="index.html", error="404.html")
    rule = {"AllowedOrigins": ["https://www.example.org"], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(Bucket="documents", CORSConfiguration={"CORSRules": [rule]})


def create_queues(resources: CloudResources) -> None:
    """Create queues with messages in every state, a finished redrive, and topics."""
    sqs, sns, post = resources.aws_client("sqs"), resources.aws_client("sns"), resources.post
    post("/console/queues", name="thumbnails", dead_letter_queue="/new", max_receives="1")
    post("/console/queues", name="payments", type="fifo")
    post("/console/queue/payments.fifo/send", body="charge 49.90 EUR", group="customer-1042")
    url = sqs.get_queue_url(QueueName="thumbnails")["QueueUrl"]

    def send(first: int, count: int, delay_s: int = 0) -> None:
        for number in range(first, first + count):
            body = json.dumps({"bucket": "photos", "key": f"2026/IMG_{number}.jpeg", "width": 320})
            sqs.send_message(QueueUrl=url, MessageBody=body, DelaySeconds=delay_s)

    for is_redriven in (True, False):
        send(4100 + is_redriven, 1)
        for _ in range(2):  # The second receive moves the messages to the dead-letter queue.
            sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, VisibilityTimeout=0)
        if is_redriven:
            page = "/console/queue/thumbnails-dead-letters"
            post(f"{page}/redrive")
            wait_for_text(partial(resources.visitor.get, page), "completed")
    send(4200, 3)
    send(4300, 1, delay_s=900)
    sqs.receive_message(QueueUrl=url, VisibilityTimeout=3600)
    sns.create_topic(Name="deployments")
    topic = sns.create_topic(Name="uploads")["TopicArn"]
    arn = topic.replace(":sns:", ":sqs:").replace("uploads", "thumbnails")
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn)
    sns.subscribe(TopicArn=topic, Protocol="https", Endpoint="https://hooks.example.org/uploads")


def create_infrastructure(resources: CloudResources) -> None:
    """Create a snapshot, a backup, a security group, stacks and alarms."""
    make, post = resources.create, resources.post
    volume_type = {"name": "with-history", "extra_specs": {"ringstack:retention_s": "3600"}}
    resources.api_request("POST", "/volume/v3/{own}/types", {"volume_type": volume_type})
    volume = make("volume", "volume", name="wiki-data", size=5, volume_type="with-history")
    make("snapshot", "snapshot", name="before-upgrade", volume_id=volume)
    make("backup", "backup", name="wiki-weekly", volume_id=volume)
    group = make("guard", "security_group", name="web-servers", description="HTTP and HTTPS")
    for port in (80, 443):
        rule: dict[str, Any] = {"security_group_id": group, "direction": "ingress"}
        rule |= {"protocol": "tcp", "port_range_min": port, "port_range_max": port}
        body = {"security_group_rule": rule}
        resources.api_request("POST", "/network/v2.0/security-group-rules", body)
    make("stack", "", stack_name="staging-network", template=EXAMPLE_TEXTS["network"])
    make("stack", "", stack_name="build-tools", template=TOOLS_TEMPLATE)
    for name, threshold in (("web-cpu-high", "80"), ("web-cpu-busy", "0")):
        post(
            "/console/alarms",
            name=name,
            resource=resources.id_of("server", "web"),
            metric="cpu_util",
            comparison="gt",
            threshold=threshold,
            minutes="1",
            url="https://chat.example.org/hooks/operations",
        )


def create_load_balancer(resources: CloudResources) -> None:
    """Create a load balancer with a floating IP and an L7 policy, and a certificate."""
    certificate = self_signed("shop.example.org")
    pem = {"chain": certificate.chain, "private_key": certificate.key}
    resources.post("/console/certificates", name="shop.example.org", **pem)
    [private] = (network for network in resources.all("network") if network["name"] == "private")
    resources.post(
        "/console/load-balancers",
        name="shop",
        subnet=private["subnets"][0],
        protocol="HTTP",
        server=resources.id_of("server", "web"),
        check="TCP",
        outside=resources.id_of("network", "public"),
    )
    resources.settle("balancer")
    rule = {"type": "PATH", "compare_type": "STARTS_WITH", "value": "/admin"}
    policy = {"listener_id": resources.id_of("listener", "http-80"), "action": "REJECT"}
    body = {"l7policy": {**policy, "rules": [rule]}}
    resources.api_request("POST", "/load-balancer/v2/lbaas/l7policies", body)
    resources.settle("balancer")


def create_identities(resources: CloudResources) -> None:
    """Create users, a group, a project, keys and an identity provider."""
    make, post, request = resources.create, resources.post, resources.api_request
    project = make("project", "project", name="research", description="Data analysis")
    user = make("user", "user", name="maria.santos", email="maria.santos@example.org")
    group = make("group", "group", name="developers")
    request("PUT", f"/identity/v3/groups/{group}/users/{user}")
    [role] = request("GET", "/identity/v3/roles?name=member")["roles"]
    for scope in (project, resources.own):
        for actor in (f"users/{user}", f"groups/{group}", "users/{me}"):
            request("PUT", f"/identity/v3/projects/{scope}/{actor}/roles/{role['id']}")
    post(
        "/console/keys", name="nightly-backup", scope="chosen", bucket="backups", permission="read"
    )
    make("credential", "application_credential", name="terraform")
    iam = resources.aws_client("iam")
    iam.create_user(UserName="photo-uploader")
    statement = {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::photos/*"}
    policy = json.dumps({"Statement": statement})
    iam.put_user_policy(UserName="photo-uploader", PolicyName="upload", PolicyDocument=policy)
    issuer = "https://login.example.org/realms/staff"
    post("/console/providers", name="company", issuer=issuer, claim="sub", groups="developers")


def create_resources(cloud: RunningCloud) -> None:
    """Create the gallery's resources. The server `web` of `pictures` must exist."""
    resources = CloudResources(cloud)
    create_documents(resources)
    create_queues(resources)
    create_infrastructure(resources)
    create_load_balancer(resources)
    for number in (1, 2, 3):
        enroll_node(resources.post, f"rack1-node{number}", number)
    resources.post("/console/machine/rack1-node2/maintenance", reason="Replacing a fan")
    create_in_cloud(resources, "orders", "s3://documents/reports/")
    create_identities(resources)
    cloud.command("backup", "create")
