"""Workloads of managed guests, databases and Spark."""

from __future__ import annotations

import secrets
import subprocess

from tests.lifecycle.clients import TIMEOUT_S
from tests.lifecycle.tenant import State, Tenant, new_secret
from tests.lifecycle.waiting import until
from tests.lifecycle.workloads.access import create_role
from tests.lifecycle.workloads.servers import COMPUTE, SERVERS
from tests.support import tool_install

DATABASE = "/database/v1.0"
SPARK_TIMEOUT_S = 1500
SPARK_JOB = b"""
import sys, boto3, pyspark
total = pyspark.SparkContext().textFile(f"s3://{sys.argv[1]}/numbers", 1).map(int).sum()
boto3.client("s3").put_object(Bucket=sys.argv[1], Key="sum", Body=str(total))
"""


def create_engine_image(tenant: Tenant) -> State:
    """Publish PostgreSQL's image, as the operator does."""
    return {"image": tenant.endpoint.node.json("image", "build", "postgresql")["id"]}


def verify_agent(tenant: Tenant, state: State) -> None:
    """Have the agent add a database user. The project cannot access the server or its image."""
    database = tenant.state_of("database")
    _wait_for_engine(tenant, database)
    name, password = f"user_{secrets.token_hex(4)}", new_secret()
    user = {"name": name, "password": password, "databases": [{"name": "orders"}]}
    tenant.api.call("POST", f"{database['path']}/users", {"users": [user]})
    login = f"{database['login']} user={name} password={password}"
    until(lambda: _accepts(login), "the new database user", TIMEOUT_S)
    server_id = tenant.admin.show(database["path"])["server_id"]
    for path in (f"{SERVERS}/{server_id}", f"/image/v2/images/{state['image']}"):
        assert tenant.admin.request("GET", path).ok
        assert tenant.api.request("GET", path).status_code == 404


def _accepts(login: str) -> bool:
    result = subprocess.run(["psql", "-Xc", "SELECT", login], capture_output=True, check=False)
    return result.returncode == 0


def _wait_for_engine(tenant: Tenant, state: State) -> None:
    until(lambda: _accepts(state["login"]), "the start of PostgreSQL", TIMEOUT_S)
    # The status is ERROR from the loss of a host until the agent's next report.
    until(lambda: tenant.api.show(state["path"])["status"] == "ACTIVE", "the report", TIMEOUT_S)


def create_database(tenant: Tenant) -> State:
    """Create a PostgreSQL instance with a floating IP and a table."""
    tenant.state_of("managed-guests")
    password, databases = new_secret(), [{"name": "orders"}]
    instance_id = tenant.create(
        f"{DATABASE}/instances",
        "instance",
        name="orders",
        flavorRef=tenant.api.id_of(f"{COMPUTE}/flavors", "small"),
        volume={"size": 1},
        datastore={"type": "postgresql"},
        nics=[{"net-id": tenant.state_of("network")["network"]}],
        access={"is_public": True},
        databases=databases,
        users=[{"name": "app", "password": password, "databases": databases}],
    )
    path, ca_file = f"{DATABASE}/instances/{instance_id}", tenant.directory / "database.crt"
    addresses = tenant.api.wait_for(path, "ACTIVE")["addresses"]
    (address,) = (entry["address"] for entry in addresses if entry["type"] == "public")
    ca_file.write_text(tenant.api.show(f"{DATABASE}/ca-certificate")["pem"])
    login = (
        f"host={address} dbname=orders user=app password={password} connect_timeout=60 "
        f"sslmode=verify-full sslrootcert={ca_file}"
    )
    tool_install.run("psql", "-Xc", "CREATE TABLE journal (id serial, entry text)", login)
    state = {"path": path, "login": login, "journal": []}
    verify_database(tenant, state)
    return state


def verify_database(tenant: Tenant, state: State) -> None:
    """Insert a row over verified TLS, and read all rows."""
    _wait_for_engine(tenant, state)
    entry = new_secret()
    sql = f"INSERT INTO journal (entry) VALUES ('{entry}'); SELECT entry FROM journal ORDER BY id"
    rows = tool_install.run("psql", "-XAtqc", sql, state["login"]).split()
    state["journal"].append(entry)
    assert rows == state["journal"]


def create_application(tenant: Tenant) -> State:
    """Create a Spark application, with the role, the program and the input of a job."""
    s3, bucket = tenant.aws("s3"), f"{tenant.name}-tables"
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="job.py", Body=SPARK_JOB)
    s3.put_object(Bucket=bucket, Key="numbers", Body=b"20\n22\n")
    application = tenant.aws("emr-serverless").create_application(
        name="reports", type="SPARK", releaseLabel="emr-spark-8.0.0", tags={"team": "shop"}
    )
    role = create_role(tenant, "job", {"Service": "emr-serverless.amazonaws.com"}, bucket)
    return {"id": application["applicationId"], "bucket": bucket, "role": role}


def verify_application(tenant: Tenant, state: State) -> None:
    """Start and stop the application. A job takes too long for every stage; see `run_spark_job`."""
    emr = tenant.aws("emr-serverless")
    for action, result in ((emr.start_application, "STARTED"), (emr.stop_application, "STOPPED")):
        action(applicationId=state["id"])
        application = emr.get_application(applicationId=state["id"])["application"]
        assert (application["state"], application["tags"]) == (result, {"team": "shop"})


def run_spark_job(tenant: Tenant) -> None:
    """Publish Spark's image, and run the application's job. Without KVM, this takes minutes."""
    tenant.endpoint.node.ringstack("image", "build", "spark")
    emr, state = tenant.aws("emr-serverless"), tenant.state_of("data-processing")
    driver = {
        "entryPoint": f"s3://{state['bucket']}/job.py",
        "entryPointArguments": [state["bucket"]],
        # A short job uses less processor time without the optimizing compiler.
        "sparkSubmitParameters": "--conf spark.driver.extraJavaOptions=-XX:TieredStopAtLevel=1",
    }
    run_id = emr.start_job_run(
        applicationId=state["id"], executionRoleArn=state["role"], jobDriver={"sparkSubmit": driver}
    )["jobRunId"]

    def has_succeeded() -> bool:
        run = emr.get_job_run(applicationId=state["id"], jobRunId=run_id)["jobRun"]
        assert run["state"] not in {"FAILED", "CANCELLED"}, run["stateDetails"]
        return bool(run["state"] == "SUCCESS")

    until(has_succeeded, "the Spark job", SPARK_TIMEOUT_S)
    assert tenant.aws("s3").get_object(Bucket=state["bucket"], Key="sum")["Body"].read() == b"42"
