"""Workloads of orchestration, telemetry and the operator API."""

from __future__ import annotations

import json
import secrets
from datetime import UTC, datetime, timedelta

from tests.lifecycle.clients import TIMEOUT_S
from tests.lifecycle.tenant import State, Tenant, new_secret
from tests.lifecycle.waiting import until
from tests.lifecycle.workloads.messaging import CLIENT_ID, QUEUES, pop_messages
from tests.lifecycle.workloads.storage import VOLUMES

METRICS, ALARMS = "/metric/v1/metric", "/alarming/v2/alarms"
HEAT_TEMPLATE = """
heat_template_version: 2018-08-31
parameters:
  password: {type: string, hidden: true}
  revision: {type: string, default: first}
resources:
  salt: {type: OS::Heat::RandomString}
  container:
    type: OS::Swift::Container
    properties:
      name: settings
      X-Container-Meta:
        salt: {get_attr: [salt, value]}
        login: {list_join: [":", [get_param: revision, get_param: password]]}
"""
CLOUDFORMATION_TEMPLATE = """
Parameters:
  Timeout: {Type: Number, Default: 30}
Resources:
  Jobs:
    Type: AWS::SQS::Queue
    Properties: {QueueName: jobs, VisibilityTimeout: !Ref Timeout}
"""
WAITER = {"Delay": 1, "MaxAttempts": TIMEOUT_S}


def _container_settings(tenant: Tenant) -> tuple[str, str]:
    headers = tenant.api.request("HEAD", f"/v1/AUTH_{tenant.project_id}/settings").headers
    return headers["X-Container-Meta-Salt"], headers["X-Container-Meta-Login"]


def create_stacks(tenant: Tenant) -> State:
    """Create a Heat stack with a hidden parameter, and a CloudFormation stack."""
    stacks, password = f"/orchestration/v1/{tenant.project_id}/stacks", new_secret()
    stack = tenant.api.create(
        stacks, "", stack_name="shop", template=HEAT_TEMPLATE, parameters={"password": password}
    )
    path, bucket = f"{stacks}/shop/{stack['id']}", f"{tenant.name}-templates"
    tenant.api.wait_for(path, "CREATE_COMPLETE", "stack_status")
    s3, cloudformation = tenant.aws("s3"), tenant.aws("cloudformation")
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="jobs.yaml", Body=CLOUDFORMATION_TEMPLATE)
    cloudformation.create_stack(StackName="jobs", TemplateBody=CLOUDFORMATION_TEMPLATE)
    cloudformation.get_waiter("stack_create_complete").wait(StackName="jobs", WaiterConfig=WAITER)
    salt, _ = _container_settings(tenant)
    return {"path": path, "password": password, "salt": salt, "bucket": bucket, "revision": 30}


def verify_stacks(tenant: Tenant, state: State) -> None:
    """Update both stacks. The generated value and the hidden parameter must stay the same."""
    state["revision"] += 1
    revision = str(state["revision"])
    tenant.api.call("PATCH", state["path"], {"parameters": {"revision": revision}})
    tenant.api.wait_for(state["path"], "UPDATE_COMPLETE", "stack_status")
    assert _container_settings(tenant) == (state["salt"], f"{revision}:{state['password']}")
    cloudformation, sqs = tenant.aws("cloudformation"), tenant.aws("sqs")
    cloudformation.update_stack(
        StackName="jobs",
        TemplateURL=f"{tenant.endpoint.object_url}/{state['bucket']}/jobs.yaml",
        Parameters=[{"ParameterKey": "Timeout", "ParameterValue": revision}],
    )
    cloudformation.get_waiter("stack_update_complete").wait(StackName="jobs", WaiterConfig=WAITER)
    url = sqs.get_queue_url(QueueName="jobs")["QueueUrl"]
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert attributes["VisibilityTimeout"] == revision


def _add_measure(tenant: Tenant, state: State) -> None:
    moment = state["start"] + timedelta(minutes=len(state["values"]))
    measure = {"timestamp": moment.isoformat(), "value": secrets.randbelow(1000)}
    tenant.api.call("POST", state["measures"], [measure])
    state["values"].append(measure["value"])


def create_alarm(tenant: Tenant) -> State:
    """Create a metric with a measure, and an alarm that notifies a queue through a trust."""
    metric_id = tenant.create(
        METRICS, "", name="orders", unit="order", archive_policy_name="medium"
    )
    tenant.api.call("PUT", f"{QUEUES}/alerts", Client_ID=CLIENT_ID)
    tenant.api.create(
        ALARMS,
        "",
        name="new-volume",
        type="event",
        alarm_actions=["trust+zaqar://?queue_name=alerts"],
        event_rule={"event_type": "volume.create.end"},
        repeat_actions=True,
    )
    state = {
        "measures": f"{METRICS}/{metric_id}/measures",
        "start": datetime.now(UTC) - timedelta(hours=1),
        "values": [],
    }
    _add_measure(tenant, state)
    return state


def verify_alarm(tenant: Tenant, state: State) -> None:
    """Add a measure, read all measures, and receive the alarm's notification."""
    _add_measure(tenant, state)
    measures = tenant.api.call("GET", f"{state['measures']}?granularity=60&refresh=true")
    assert [value for _, _, value in measures] == state["values"]
    volume_id = tenant.api.create(VOLUMES, "volume", size=1)["id"]
    until(lambda: volume_id in json.dumps(pop_messages(tenant, "alerts")), "the alarm", TIMEOUT_S)
    tenant.api.delete(f"{VOLUMES}/{volume_id}")


def create_traced_object(tenant: Tenant) -> State:
    """Upload an object whose devices the operator looks up."""
    account = f"AUTH_{tenant.project_id}"
    tenant.api.call("PUT", f"/v1/{account}/traced")
    tenant.api.call("PUT", f"/v1/{account}/traced/object", b"data")
    return {"query": f"account={account}&container=traced&name=object"}


def verify_operator_api(tenant: Tenant, state: State) -> None:
    """Locate the object on every node, and find a change in the audit log."""
    placement = tenant.admin.call("GET", f"/operate/v1/why/object?{state['query']}")
    assert all(endpoint.node.name in json.dumps(placement) for endpoint in tenant.endpoints)
    groups = "/network/v2.0/security-groups"
    group_id = tenant.api.create(groups, "security_group", name="audited")["id"]
    tenant.api.delete(f"{groups}/{group_id}")
    activity = f"/operate/v1/activity?project={tenant.project_id}&limit=100"
    until(lambda: group_id in json.dumps(tenant.api.call("GET", activity)), "the audit event")
