"""The largest and costliest requests that each API accepts from a member with default quotas.

Each row creates the data that it needs in a new project, and returns the prepared request. Its
expected status ensures that the request reaches the costly code.
"""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from tests.support.remote_write import encode_series
from tests.support.tenant_client import Send, Tenant

NETWORK = "/network/v2.0"
FORM = "application/x-www-form-urlencoded"
VERSION = {"heat_template_version": "2021-04-16"}
WIDE_TAGS = [{"Key": f"{n}".ljust(128, "\u4e00"), "Value": "\u4e00" * 256} for n in range(50)]
OBJECT_STORE = "object-store"  # The proxy, which is not a service of the control plane.


class Row(NamedTuple):
    """One request. `statuses` includes 400 if a slow machine may reach the deadline."""

    service: str
    statuses: tuple[int, ...]
    prepare: Callable[[Tenant], Send]


ROWS: list[Row] = []


def row(service: str, *statuses: int) -> Callable[[Callable[[Tenant], Send]], None]:
    """Add the decorated function to `ROWS`."""
    return lambda prepare: ROWS.append(Row(service, statuses, prepare))


def _repeat(count: int, action: Callable[[int], object]) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(action, range(count)))


def _create(tenant: Tenant, kind: str, **fields: Any) -> str:
    path = f"{NETWORK}/{kind.replace('_', '-')}s"
    return str(tenant.call("POST", path, {kind: fields})[kind]["id"])


def _network(tenant: Tenant) -> tuple[str, str]:
    network_id = _create(tenant, "network")
    subnet = {"network_id": network_id, "ip_version": 4, "cidr": "10.0.0.0/16"}
    return network_id, _create(tenant, "subnet", **subnet)


@row("identity", 201, 409)
def credential_with_access_rules(tenant: Tenant) -> Send:
    rules = [{"service": "compute", "method": "GET", "path": f"/{n}/**"} for n in range(1000)]
    path = f"/identity/v3/users/{tenant.user_id}/application_credentials"
    body = {"application_credential": {"name": "c", "access_rules": rules}}
    return tenant.prepare("POST", path, body)


@row("iam", 200)
def listing_of_tagged_roles(tenant: Tenant) -> Send:
    iam = Tenant.administrator(tenant.cloud).new_tenant("manager", tenant).aws("iam")
    principal = {"Service": "ec2.amazonaws.com"}
    statement = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": principal}
    trust = json.dumps({"Version": "2012-10-17", "Statement": [statement] * 20})
    role = {"AssumeRolePolicyDocument": trust, "Description": "d" * 1000, "Tags": WIDE_TAGS[:5]}
    _repeat(1000, lambda number: iam.create_role(RoleName=f"r{number}", **role))
    return tenant.prepare_aws(iam.list_roles, MaxItems=1000)


@row("messaging", 200)
def queues_filtered_by_metadata(tenant: Tenant) -> Send:
    metadata = json.dumps({f"{n:x}": [] for n in range(6000)}, separators=(",", ":")).encode()
    for number in range(1000):
        create = tenant.prepare("PUT", f"/messaging/v2/queues/q{number}", metadata)
        while (status := create()) == 503:  # The project's request limit.
            time.sleep(0.05)
        assert status == 201, tenant.last_reply
    return tenant.prepare("GET", "/messaging/v2/queues?1=x&detailed=true")


@row("messaging", 200)
def publication_to_filtered_subscriptions(tenant: Tenant) -> Send:
    sns, sqs = tenant.aws("sns"), tenant.aws("sqs")
    topic = sns.create_topic(Name="t")["TopicArn"]
    for number in range(200):
        sqs.create_queue(QueueName=f"q{number}")
        policy = {"k": [{"wildcard": f"*a*a*{number}b"}, {"suffix": "b"}]}
        attributes = {"FilterPolicy": json.dumps(policy), "FilterPolicyScope": "MessageBody"}
        queue = topic.replace(":sns:", ":sqs:").removesuffix("t") + f"q{number}"
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue, Attributes=attributes)
    message = json.dumps({"k": ["a" * 20] * 100})
    entries = [{"Id": f"m{n}", "Message": message} for n in range(10)]
    return tenant.prepare_aws(sns.publish_batch, TopicArn=topic, PublishBatchRequestEntries=entries)


@row("messaging", 200)
def message_of_escaped_characters(tenant: Tenant) -> Send:
    sqs = tenant.aws("sqs")
    url = sqs.create_queue(QueueName="q")["QueueUrl"]
    return tenant.prepare_aws(sqs.send_message, QueueUrl=url, MessageBody="\u00e9" * 500_000)


@row("messaging", 400)
def form_of_escaped_characters(tenant: Tenant) -> Send:
    sns = tenant.aws("sns")
    topic = sns.create_topic(Name="t")["TopicArn"]
    return tenant.prepare_aws(sns.publish, TopicArn=topic, Message="\u00e9" * 690_000)


@row("image", 200)
def listing_of_images_with_properties(tenant: Tenant) -> Send:
    image = {f"p{n}": "x" * 550 for n in range(128)} | {"tags": [f"{n:200}" for n in range(128)]}
    _repeat(1000, lambda _: tenant.call("POST", "/image/v2/images", image))
    return tenant.prepare("GET", "/image/v2/images?limit=1000")


@row("block-storage", 200)
def listing_of_volumes_with_metadata(tenant: Tenant) -> Send:
    body = {"volume": {"size": 1, "metadata": {f"{n:255}": "x" * 255 for n in range(128)}}}
    create = tenant.prepare("POST", "/volume/v3/volumes", body)
    assert {create() for _ in range(10)} == {202}, tenant.last_reply
    return tenant.prepare("GET", "/volume/v3/volumes/detail")


@row("network", 201)
def bulk_of_ports(tenant: Tenant) -> Send:
    network_id, _ = _network(tenant)
    ports = [{"network_id": network_id, "name": f"p{n}"} for n in range(495)]
    return tenant.prepare("POST", f"{NETWORK}/ports", {"ports": ports})


@row("network", 201, 400)
def bulk_of_subnet_pools(tenant: Tenant) -> Send:
    prefixes = [f"10.{n}.0.0/24" for n in range(12)]
    pools = [{"name": "p", "prefixes": prefixes}] * 500
    return tenant.prepare("POST", f"{NETWORK}/subnetpools", {"subnetpools": pools})


@row("network", 200)
def listing_of_address_groups(tenant: Tenant) -> Send:
    addresses = [f"10.{n // 250}.{n % 250}.0/25" for n in range(1000)]
    _repeat(200, lambda _: _create(tenant, "address_group", name="g", addresses=addresses))
    return tenant.prepare("GET", f"{NETWORK}/address-groups")


@row("key-manager", 200)
def listing_of_secrets(tenant: Tenant) -> Send:
    body = {"payload": "x" * 20_000, "payload_content_type": "text/plain"}
    _repeat(100, lambda _: tenant.call("POST", "/key-manager/v1/secrets", body))
    return tenant.prepare("GET", "/key-manager/v1/secrets?limit=100")


@row("compute-api", 202)
def as_many_servers_as_allowed(tenant: Tenant) -> Send:
    network_id, _ = _network(tenant)
    formats = {"disk_format": "raw", "container_format": "bare"}
    image_id = tenant.call("POST", "/image/v2/images", formats)["id"]
    path = f"/image/v2/images/{image_id}/file"
    tenant.call("PUT", path, bytes(4096), Content_Type="application/octet-stream")
    body = {"flavor": {"name": tenant.name, "vcpus": 1, "ram": 64, "disk": 1}}
    admin = Tenant.administrator(tenant.cloud)
    flavor = admin.call("POST", "/compute/v2.1/flavors", body)["flavor"]["id"]
    server = {"name": "s", "imageRef": image_id, "flavorRef": flavor, "max_count": 1000}
    server |= {
        "networks": [{"uuid": network_id}],
        "metadata": {f"{n}": "x" * 255 for n in range(128)},
    }
    return tenant.prepare("POST", "/compute/v2.1/servers", {"server": server})


def _balancer(tenant: Tenant, listener: dict[str, Any]) -> Send:
    listeners = [{"protocol": "HTTP", "protocol_port": 80, **listener}]
    body = {"loadbalancer": {"vip_subnet_id": _network(tenant)[1], "listeners": listeners}}
    return tenant.prepare("POST", "/load-balancer/v2/lbaas/loadbalancers", body)


@row("load-balancer", 201, 400)
def balancer_with_members(tenant: Tenant) -> Send:
    members = [{"address": "10.0.1.1", "protocol_port": n} for n in range(1, 1001)]
    pool = {"protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN", "members": members}
    return _balancer(tenant, {"default_pool": pool})


@row("load-balancer", 201, 400)
def balancer_with_patterns(tenant: Tenant) -> Send:
    def policy(number: int) -> dict[str, Any]:
        values = (f"(?i){number}x{n}" + "[ -~]" * 48 for n in range(50))
        rules = [{"type": "PATH", "compare_type": "REGEX", "value": value} for value in values]
        return {"action": "REJECT", "rules": rules}

    return _balancer(tenant, {"l7policies": [policy(number) for number in range(20)]})


def _group(tenant: Tenant) -> tuple[Any, str]:
    ec2 = tenant.aws("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
    return ec2, ec2.create_security_group(GroupName="g", Description="g", VpcId=vpc)["GroupId"]


def _rules(count: int, port: int = 1, tags: Any = ()) -> dict[str, Any]:
    ranges = [{"CidrIp": f"10.0.{n // 250}.{n % 250}/32"} for n in range(count)]
    permission = {"IpProtocol": "tcp", "FromPort": port, "ToPort": port, "IpRanges": ranges}
    tagged = [{"ResourceType": "security-group-rule", "Tags": list(tags)}]
    return {"IpPermissions": [permission], "TagSpecifications": tagged}


def _tagged_rules(tenant: Tenant) -> tuple[Any, str, list[str]]:
    ec2, group = _group(tenant)
    replies = [
        ec2.authorize_security_group_ingress(GroupId=group, **_rules(10, port, WIDE_TAGS))
        for port in range(1, 10)
    ]
    rules = [rule for reply in replies for rule in reply["SecurityGroupRules"]]
    return ec2, group, [rule["SecurityGroupRuleId"] for rule in rules]


@row("ec2", 412)
def rules_up_to_the_quota(tenant: Tenant) -> Send:
    ec2, group = _group(tenant)
    action = ec2.authorize_security_group_ingress
    return tenant.prepare_aws(action, DryRun=True, GroupId=group, **_rules(90, tags=WIDE_TAGS))


@row("ec2", 412, 400)
def modification_of_tagged_rules(tenant: Tenant) -> Send:
    ec2, group, rule_ids = _tagged_rules(tenant)
    changes = [
        {
            "SecurityGroupRuleId": rule_id,
            "SecurityGroupRule": {"IpProtocol": "-1", "CidrIpv4": f"10.9.9.{number}/32"},
        }
        for number, rule_id in enumerate(rule_ids)
    ]
    action = ec2.modify_security_group_rules
    return tenant.prepare_aws(action, DryRun=True, GroupId=group, SecurityGroupRules=changes)


@row("ec2", 200)
def description_of_tagged_rules(tenant: Tenant) -> Send:
    return tenant.prepare_aws(_tagged_rules(tenant)[0].describe_security_group_rules)


@row("ec2", 412, 400)
def tags_for_many_resources(tenant: Tenant) -> Send:
    ec2, gateways = tenant.aws("ec2"), list[str]()
    for _ in range(1000):
        gateways.append(ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"])
    return tenant.prepare_aws(ec2.create_tags, DryRun=True, Resources=gateways, Tags=WIDE_TAGS)


@row("ec2", 200)
def listing_of_all_tags(tenant: Tenant) -> Send:
    ec2 = tenant.aws("ec2")
    tags = [{"Key": f"{n}".ljust(128, "k"), "Value": "v" * 256} for n in range(50)]
    tagged = [{"ResourceType": "internet-gateway", "Tags": tags}]
    _repeat(1000, lambda _: ec2.create_internet_gateway(TagSpecifications=tagged))
    return tenant.prepare_aws(ec2.describe_tags)


@row("ec2", 200)
def listing_of_tagged_gateways(tenant: Tenant) -> Send:
    ec2 = tenant.aws("ec2")
    tags = [{"Key": f"{n}".ljust(128, "k"), "Value": "v" * 256} for n in range(50)]
    tagged = [{"ResourceType": "internet-gateway", "Tags": tags}]
    _repeat(1000, lambda _: ec2.create_internet_gateway(TagSpecifications=tagged))
    return tenant.prepare_aws(ec2.describe_internet_gateways)


@row("managed-guests", 401, 403, 404)
def report_without_a_guest_token(tenant: Tenant) -> Send:
    return tenant.prepare("POST", "/managed-guests/ports/p/report", [[]] * 20_000)


@row("database", 400, 404)
def instance_with_users_and_grants(tenant: Tenant) -> Send:
    names = [{"name": f"d{n}"} for n in range(200)]
    users = [{"name": f"u{n}", "password": "p" * 20, "databases": names[:30]} for n in range(200)]
    instance = {"name": "d", "flavorRef": "1", "volume": {"size": 1}}
    body = {"instance": instance | {"databases": names, "users": users}}
    return tenant.prepare("POST", f"/database/v1.0/{tenant.project_id}/instances", body)


@row("data-processing", 200, 400)
def application_with_settings(tenant: Tenant) -> Send:
    properties = {f"spark.sql.p{n}": "x" * 300 for n in range(100)}
    return tenant.prepare_aws(
        tenant.aws("emr-serverless", "/emr-serverless").create_application,
        releaseLabel="emr-7.0.0",
        type="SPARK",
        runtimeConfiguration=[{"classification": "spark-defaults", "properties": properties}],
        tags={f"{n}".ljust(128, "k"): "v" * 256 for n in range(50)},
    )


@row("baremetal", 404)
def patch_of_a_node(tenant: Tenant) -> Send:
    patch = [{"op": "add", "path": f"/extra/{n}", "value": 1} for n in range(2000)]
    return tenant.prepare("PATCH", f"/baremetal/v1/nodes/{tenant.client_id}", patch)


def _stacks(tenant: Tenant) -> str:
    return f"/orchestration/v1/{tenant.project_id}/stacks"


def _stack(tenant: Tenant, **body: Any) -> tuple[str, str]:
    """Create a stack, and return its path and its final status."""
    name = f"s{secrets.token_hex(4)}"
    stack_id = tenant.call("POST", _stacks(tenant), {"stack_name": name, **body})["stack"]["id"]
    path = f"{_stacks(tenant)}/{name}/{stack_id}"
    return path, tenant.wait_for_stack(path)


def _preview(tenant: Tenant, **body: Any) -> Send:
    return tenant.prepare("POST", f"{_stacks(tenant)}/preview", {"stack_name": "s", **body})


@row("orchestration", 413)
def body_of_small_values(tenant: Tenant) -> Send:
    return _preview(tenant, template=VERSION | {"description": [[]] * 1_390_000})


@row("orchestration", 400)
def body_of_small_files(tenant: Tenant) -> Send:
    return _preview(tenant, template={}, files={f"{n:x}": "" for n in range(199_000)})


@row("orchestration", 400, 413)
def adoption_of_small_values(tenant: Tenant) -> Send:
    data = {"template": VERSION, "resources": {"a": [[]] * 1_390_000}}
    body = {"stack_name": "s", "adopt_stack_data": json.dumps(data, separators=(",", ":"))}
    return tenant.prepare("POST", _stacks(tenant), body)


@row("orchestration", 200)
def yaml_with_many_nodes(tenant: Tenant) -> Send:
    items = ", ".join(["1.5e3"] * 45_000)
    text = f"heat_template_version: 2021-04-16\noutputs: {{a: {{value: [{items}]}}}}"
    return _preview(tenant, template=text)


@row("orchestration", 200)
def many_slow_patterns(tenant: Tenant) -> Send:
    def parameter(number: int) -> dict[str, Any]:
        constraint = {"allowed_pattern": "a{0,1000}" * 4 + f"|{number}"}
        return {"type": "string", "default": "a", "constraints": [constraint]}

    return _preview(
        tenant, template=VERSION | {"parameters": {f"p{n}": parameter(n) for n in range(30)}}
    )


@row("orchestration", 200, 400)
def slow_functions(tenant: Tenant) -> Send:
    replaced = {f"{'a' * 50}{n}b": "x" for n in range(3000)}
    outputs = {
        "text": {"value": {"str_replace": {"template": "a" * 200_000, "params": replaced}}},
        "yaql": {"value": {"yaql": {"expression": "pow(9, pow(9, 9))", "data": 1}}},
    }
    resources = {name: {"type": "OS::Heat::Value", "properties": o} for name, o in outputs.items()}
    return _preview(tenant, template=VERSION | {"resources": resources})


@row("orchestration", 201)
def stack_with_slow_registry_patterns(tenant: Tenant) -> Send:
    patterns = {f"*{'a' * 120}b{n}*": {"hooks": "pre-delete"} for n in range(80)}
    resources = {f"{n}".rjust(250, "a"): {"type": "OS::Heat::None"} for n in range(10)}
    body: dict[str, Any] = {"template": VERSION | {"resources": resources}}
    body["environment"] = {"resource_registry": {"resources": patterns}}
    return lambda: 201 if _stack(tenant, **body)[1] == "CREATE_COMPLETE" else 500


@row("orchestration", 201)
def stack_with_a_large_group(tenant: Tenant) -> Send:
    member = {"type": "OS::Heat::Value", "properties": {"value": "x" * 100}}
    group = {
        "type": "OS::Heat::ResourceGroup",
        "properties": {"count": 990, "resource_def": member},
    }
    template = VERSION | {"resources": {"group": group}}
    return lambda: 201 if _stack(tenant, template=template)[1] == "CREATE_COMPLETE" else 500


@row("orchestration", 200)
def reader_of_a_stack_with_adopted_keys(tenant: Tenant) -> Send:
    kind, names = "OS::Zaqar::SignedQueueURL", [f"r{n}" for n in range(300)]
    template = VERSION | {
        "description": "." * 400_000,
        "resources": {name: {"type": kind, "properties": {"queue": "q"}} for name in names},
    }
    grant = {"expires": "", "paths": [], "methods": [], "project": ""}
    resources = {
        name: {
            "type": kind,
            "resource_id": "x",
            "resource_data": {"key": f"{'.' * 40}{name}{'.' * 40}", "grant": grant},
        }
        for name in names
    }
    path, status = _stack(
        tenant, adopt_stack_data=json.dumps({"template": template, "resources": resources})
    )
    assert status == "ADOPT_COMPLETE", tenant.last_reply
    reader = Tenant.administrator(tenant.cloud).new_tenant("reader", tenant)
    return reader.prepare("GET", f"{path}/template")


@row("orchestration", 400)
def cloudformation_form_of_escapes(tenant: Tenant) -> Send:
    client = tenant.aws("cloudformation")
    return tenant.prepare_aws(client.validate_template, TemplateBody="[" * 690_000)


def _query(tenant: Tenant, query: str) -> Send:
    body = urlencode({"query": query}).encode()
    return tenant.prepare("POST", "/prometheus/api/v1/query", body, Content_Type=FORM)


def _write(tenant: Tenant, labels: list[dict[str, str]], samples: int) -> Send:
    now_ms = int(time.time() * 1000)
    points = [(now_ms - 1000 * n, 1.0) for n in range(samples, 0, -1)]
    body = encode_series((each | {"__name__": "m"}, points) for each in labels)
    headers = {"Content_Type": "application/x-protobuf", "Content_Encoding": "snappy"}
    return tenant.prepare("POST", "/prometheus/api/v1/write", body, **headers)


@row("telemetry", 200)
def query_with_slow_patterns(tenant: Tenant) -> Send:
    return _query(tenant, "m{" + ",".join(f'a=~"\\\\w{{{n}}}"' for n in range(60, 90)) + "}")


@row("telemetry", 200, 422)
def query_with_a_slow_match(tenant: Tenant) -> Send:
    bits = (f"{secrets.randbits(2000):b}" for _ in range(200))
    assert _write(tenant, [{"a": text} for text in bits], 1)() == 204, tenant.last_reply
    return _query(tenant, 'm{a=~"(.*1[01]{999}|.*0[01]{998}|.*10[01]{997})2"}')


@row("telemetry", 204)
def write_of_many_series(tenant: Tenant) -> Send:
    return _write(tenant, [{"a": str(n), "b": "x" * 100} for n in range(20_000)], 5)


@row("telemetry", 200, 422)
def query_of_many_series(tenant: Tenant) -> Send:
    assert _write(tenant, [{"a": str(n)} for n in range(20_000)], 5)() == 204, tenant.last_reply
    return _query(tenant, "quantile_over_time(0.5, m[5m]) + on (a) rate(m[5m])")


@row("telemetry", 202)
def batch_of_measures(tenant: Tenant) -> Send:
    metric = tenant.call("POST", "/metric/v1/metric", {"archive_policy_name": "high"})["id"]
    now_s = int(time.time())
    stamps = (time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now_s - n)) for n in range(20_000))
    measures = [{"timestamp": stamp, "value": 1} for stamp in stamps]
    return tenant.prepare("POST", f"/metric/v1/metric/{metric}/measures", measures)


@row("telemetry", 202, 400, 403)
def batch_of_new_metrics(tenant: Tenant) -> Send:
    tenant.call("POST", "/metric/v1/resource/generic", {"id": tenant.client_id})
    entry = {
        "archive_policy_name": "low",
        "measures": [{"timestamp": int(time.time()), "value": 1}],
    }
    body = {tenant.client_id: {f"m{n}": entry for n in range(10_000)}}
    path = "/metric/v1/batch/resources/metrics/measures?create_metrics=true"
    return tenant.prepare("POST", path, body)


@row("operate", 200)
def search_of_the_activity(tenant: Tenant) -> Send:
    return tenant.prepare("GET", f"/operate/v1/activity?limit=100&project={tenant.project_id}")


def _bucket(tenant: Tenant) -> tuple[Any, str]:
    s3, name = tenant.aws("s3"), f"b{secrets.token_hex(6)}"
    s3.create_bucket(Bucket=name)
    return s3, name


@row(OBJECT_STORE, 200)
def deletion_of_objects_under_a_policy(tenant: Tenant) -> Send:
    s3, bucket = _bucket(tenant)
    resources = [f"arn:aws:s3:::{bucket}/{'*a' * 20}?{n}" for n in range(20)]
    resources += [f"arn:aws:s3:::{bucket}/{'*a' * 30}*{n}b*" for n in range(150)]
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [denial]}))
    objects = [{"Key": f"{n}".rjust(1024, "a")} for n in range(1000)]
    return tenant.prepare_aws(s3.delete_objects, Bucket=bucket, Delete={"Objects": objects})


@row(OBJECT_STORE, 400)
def completion_of_many_parts(tenant: Tenant) -> Send:
    s3, bucket = _bucket(tenant)
    upload = {"Bucket": bucket, "Key": "k"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [{"PartNumber": n, "ETag": "0" * 32} for n in range(1, 10_001)]
    action = s3.complete_multipart_upload
    return tenant.prepare_aws(action, MultipartUpload={"Parts": parts}, **upload)


@row(OBJECT_STORE, 201)
def manifest_of_many_segments(tenant: Tenant) -> Send:
    tenant.call("PUT", f"{tenant.account}/c")
    tenant.call("PUT", f"{tenant.account}/c/{'s' * 700}", b"x")
    segments = [{"path": f"/c/{'s' * 700}", "range": "0-0"}] * 10_000
    return tenant.prepare("PUT", f"{tenant.account}/c/m?multipart-manifest=put", segments)


@row(OBJECT_STORE, 400, 413)
def manifest_of_small_values(tenant: Tenant) -> Send:
    tenant.call("PUT", f"{tenant.account}/c")
    return tenant.prepare("PUT", f"{tenant.account}/c/m?multipart-manifest=put", [[]] * 2_790_000)


@row(OBJECT_STORE, 200)
def bulk_deletion(tenant: Tenant) -> Send:
    tenant.call("PUT", f"{tenant.account}/c")
    lines = "\n".join(quote(f"c/{n}" + "\u00e9" * 500) for n in range(10_000)).encode()
    return tenant.prepare("POST", f"{tenant.account}?bulk-delete", lines, Content_Type="text/plain")


@row(OBJECT_STORE, 200)
def listing_of_long_names(tenant: Tenant) -> Send:
    tenant.call("PUT", f"{tenant.account}/c")
    name = quote("&" * 1000)
    _repeat(10_000, lambda n: tenant.call("PUT", f"{tenant.account}/c/{n}{name}", b""))
    return tenant.prepare("GET", f"{tenant.account}/c?format=xml")
