"""A highly available cloud has no special node, and starts again without an operator."""

from __future__ import annotations

from collections.abc import Iterator

import botocore.exceptions
import pytest

from core.auth import keyring
from tests.ha import roles
from tests.ha.load import BUCKET, NETWORKS, create_load_resources, s3_client
from tests.support.labs.ha_lab import Api, HaLab, Machine, until

pytestmark = [pytest.mark.slow, pytest.mark.long]
CREATE_SERVER = ("openstack", "server", "create", "--flavor", "load", "--image", "load")
STATUS_ONLY = ("--no-network", "--wait", "-f", "value", "-c", "status")
TIMEOUT_S = 120.0


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HaLab]:
    """One cloud for all tests. Only the last test leaves it damaged."""
    roles.install_packages()
    with HaLab(tmp_path_factory.mktemp("logs"), hosts="fake") as lab:
        create_load_resources(lab)
        s3_client(lab, lab.nodes[0]).put_object(Bucket=BUCKET, Key="kept", Body=b"data")
        lab.nodes[0].command("ha", "enable")
        yield lab


def create_network(api: Api, name: str) -> bool:
    """Return True if a network was created, or False after a 503 with Retry-After."""
    response = api.request("POST", NETWORKS, {"network": {"name": name}})
    assert response.ok or (response.status_code == 503 and "Retry-After" in response.headers)
    return response.ok


def read_object(lab: HaLab, machine: Machine) -> bytes:
    """Return the fixture's object, or nothing after a 503."""
    try:
        return s3_client(lab, machine).get_object(Bucket=BUCKET, Key="kept")["Body"].read()
    except botocore.exceptions.ClientError as error:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
    assert status == 503
    return b""


def test_two_machines_start_after_a_power_cut(lab: HaLab) -> None:
    """The machine that stays off had the PostgreSQL primary, and the others start one by one."""
    missing = roles.holder(lab, "database")
    early, late = lab.others(missing)
    api = missing.api()
    assert create_network(api, "before")
    for machine in lab.nodes:
        machine.cut_off()
    for machine in lab.nodes:
        machine.power_off()
    early.power_on()
    assert not create_network(api.at(early), "alone")
    late.power_on()

    for machine in (early, late):
        assert until(lambda m=machine: read_object(lab, m), "S3", TIMEOUT_S) == b"data"
        until(lambda m=machine: create_network(api.at(m), m.name), "the APIs", TIMEOUT_S)
        assert machine.api().id_of(NETWORKS, "before")
    assert late.client(*CREATE_SERVER, *STATUS_ONLY, "web").stdout.strip() == "ACTIVE"
    missing.power_on()
    roles.wait_until_healthy(missing)
    until(lambda: api.request("GET", NETWORKS).ok, "the last machine's APIs", TIMEOUT_S)
    names = {network["name"] for network in api.call("GET", NETWORKS)["networks"]}
    assert names == {"before", early.name, late.name}


def test_policy_change_on_one_node_applies_on_all_nodes(lab: HaLab) -> None:
    """The change also outlasts its node, and its removal reaches that node when it returns."""
    _, author, other = lab.nodes
    api = author.api()

    def statuses(*machines: Machine) -> set[int]:
        body = {"network": {}}
        return {api.at(node).request("POST", NETWORKS, body).status_code for node in machines}

    assert statuses(*lab.nodes) == {201}
    (author.installation.policy / "network.yaml").write_text('create_network: "!"\n')
    until(lambda: statuses(*lab.nodes) == {403}, "the new policy")
    author.power_off()
    survivors = lab.others(author)
    until(lambda: statuses(*survivors) == {403}, "the APIs", TIMEOUT_S)
    (other.installation.policy / "network.yaml").unlink()
    until(lambda: statuses(*survivors) == {201}, "the default policy", TIMEOUT_S)
    author.power_on()
    until(lambda: statuses(author) == {201}, "the default policy on the returned node", TIMEOUT_S)
    roles.wait_until_healthy(author)


def test_survivors_do_the_work_of_a_lost_first_node(lab: HaLab) -> None:
    first, second, third = lab.nodes
    api = first.api().at(second)
    first.delete_disks()
    until(lambda: create_network(api, "after"), "the database failover", TIMEOUT_S)
    assert second.client(*CREATE_SERVER, *STATUS_ONLY, "web").stdout.strip() == "ACTIVE"

    fourth = lab.add_node(via=third)
    third.command("node", "remove", first.name, "--lost")
    second.command("ring", "apply")
    assert len(fourth.devices()) == 1
    assert until(lambda: read_object(lab, fourth), "S3 on the new node") == b"data"

    old_keys = keyring.read(third.installation.keys)
    fourth.command("token-key", "rotate")
    until(lambda: keyring.read(third.installation.keys) != old_keys, "the rotated keys")
    assert third.api().at(fourth).id_of(NETWORKS, "after") == api.id_of(NETWORKS, "after")
