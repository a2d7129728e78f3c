from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from core.errors import Refused
from core.installation import IDENTITY
from ring.build import next_epoch
from ring.epoch import Epoch
from ring.goal import Goal, Throttle
from ring.store import RingStore
from ringstack.cli.cluster.ring import parse_policy
from ringstack.cli.main import main
from tests.unit.ringstack.noded.cluster import add_node, create_primary


class Operator:
    """Runner of `ringstack ring` commands on one data directory."""

    def __init__(self, data: Path) -> None:
        self.data = data

    def run(self, command: str, *arguments: str) -> Result:
        return CliRunner().invoke(main, ["ring", command, "--data", str(self.data), *arguments])

    def ok(self, command: str, *arguments: str) -> str:
        result = self.run(command, *arguments)
        assert result.exit_code == 0, result.output
        return result.output

    def json(self, command: str, *arguments: str) -> Any:
        return json.loads(self.ok(command, "--json", *arguments))

    def fails(self, command: str, *arguments: str) -> str:
        result = self.run(command, *arguments)
        assert result.exit_code != 0, result.output
        assert result.exception is None or isinstance(result.exception, SystemExit)
        return result.output

    def add(self, number: int) -> None:
        name = f"n{number // 2}"
        location_options = ("--node", name, "--address", f"unix:run/{name}.sock")
        self.ok("add", *location_options, "--path", f"disks/{number}")


@pytest.fixture
def operator(tmp_path: Path) -> Operator:
    """Return an operator for a ring of four devices on two nodes, at epoch 1."""
    ring_operator = Operator(tmp_path / "cloud")
    ring_operator.ok(
        "create", "--part-power", "6", "--policy", "gold:replicated:3", "--policy", "ec:erasure:2+1"
    )
    for number in range(4):
        ring_operator.add(number)
    ring_operator.ok("apply")
    return ring_operator


def test_a_ring_is_created_filled_and_applied(operator: Operator) -> None:
    """The first epoch has all devices and both policies, and nothing is staged."""
    status = operator.json("status")
    assert (status["epoch"], status["partitions"], status["devices"]) == (1, 64, 4)
    assert status["staged"] == status["damaged"] == []
    assert [table["dispersion_percent"] for table in status["tables"]] == [0]
    ring_json = operator.json("show")
    assert [policy["name"] for policy in ring_json["policies"]] == ["gold", "ec"]
    assert ring_json["policies"][1]["codec"] == "isa_l_rs_cauchy"
    assert [device["partitions"]["3"] for device in ring_json["devices"]] == [64, 64, 32, 32]


def test_ring_cannot_be_created_twice(operator: Operator) -> None:
    """A second create would discard the first ring."""
    assert "a ring" in operator.fails("create")


def test_plan_matches_apply(operator: Operator) -> None:
    """The plan lists moves per device, and `status` lists the same staged changes."""
    operator.add(4)
    operator.ok("set-weight", "0", "50")
    plan = operator.json("plan")
    assert (plan["from_epoch"], plan["to_epoch"], plan["pending"]) == (1, 3, 0)
    assert plan["staged"] == ["add device 4 (d4)", "device 0: weight 100 to 50"]
    assert operator.json("status")["staged"] == plan["staged"]
    incoming = {row["device"]: row["partitions_in"] for row in plan["devices"]}
    assert incoming[4] == plan["partitions"] > 0
    assert plan["bytes"] == 0
    assert operator.json("apply") == plan | {"moving": False}
    partition_counts = {
        device["id"]: device["partitions"]["3"] for device in operator.json("show")["devices"]
    }
    assert partition_counts[4] == plan["partitions"]


def test_applying_nothing_writes_nothing(operator: Operator) -> None:
    """The epoch stays 1."""
    assert "Nothing would change" in operator.ok("plan")
    assert "Nothing is staged" in operator.ok("apply")
    assert RingStore(operator.data / "ring").numbers() == [1]


def test_removed_device_leaves_the_ring(operator: Operator) -> None:
    """Its ID is not reused while an epoch still lists it."""
    operator.add(4)
    operator.ok("apply")
    operator.ok("remove", "4")
    operator.ok("add", "--address", "unix:run/x.sock", "--path", "disks/x", "--name", "extra")
    operator.ok("apply")
    assert [device["id"] for device in operator.json("show")["devices"]] == [0, 1, 2, 3, 5]


def test_apply_sets_a_goal_when_devices_hold_data(operator: Operator) -> None:
    """The plan includes the bytes. The epoch stays until the running cloud moves data."""
    operator.add(4)
    log = operator.data / "disks" / "0" / "log"
    log.mkdir(parents=True)
    (log / "000001.seg").write_bytes(b"x" * 6400)
    plan = operator.json("plan")
    out = {row["device"]: row for row in plan["devices"]}
    assert out[0]["bytes_out"] == 100 * out[0]["partitions_out"]
    assert "when the cloud starts" in operator.ok("apply")
    status = operator.json("status")
    assert (status["epoch"], status["moving"], status["paused"]) == (1, True, False)
    goal = RingStore(operator.data / "ring").goal()
    assert goal is not None
    assert [device.id for device in goal.draft.devices] == [0, 1, 2, 3, 4]
    assert goal.planned_parts == plan["partitions"]


def test_a_change_is_paused_throttled_and_aborted(operator: Operator) -> None:
    """Pause, throttle and resume each write a throttle version.

    Abort sets the old devices as the goal.
    """
    assert "no ring change" in operator.fails("abort")
    operator.add(4)
    (operator.data / "disks" / "2" / "log").mkdir(parents=True)
    (operator.data / "disks" / "2" / "log" / "000001.seg").write_bytes(b"x")
    operator.ok("apply")
    operator.ok("pause")
    assert operator.json("status")["paused"]
    operator.ok("throttle", "7")
    operator.ok("resume")
    store = RingStore(operator.data / "ring")
    assert store.throttle() == Throttle(3, False, 7 * 1024 * 1024)
    operator.ok("abort")
    goal = store.goal()
    assert goal is not None
    assert goal.back
    assert [device.id for device in goal.draft.devices] == [0, 1, 2, 3]
    assert operator.json("status")["staged"] == []


def _put_data_on_device(operator: Operator) -> RingStore:
    """Put data on a device, so that only the running cloud can carry out changes."""
    log = operator.data / "disks" / "2" / "log"
    log.mkdir(parents=True)
    (log / "000001.seg").write_bytes(b"x")
    return RingStore(operator.data / "ring")


def _publish_next_epochs(store: RingStore) -> Epoch:
    """Publish the next joint and stable epochs as a running ring change would."""
    goal, current = store.goal(), store.current()
    assert goal is not None
    assert current is not None
    joint = next_epoch(goal.draft, current)
    assert joint is not None
    store.publish(joint)
    store.publish(joint.settled())
    return joint.settled()


def test_reapplying_removal_keeps_a_device_that_is_draining(
    operator: Operator,
) -> None:
    """The device must stay in the ring until the cloud has confirmed that it is empty."""
    store = _put_data_on_device(operator)
    operator.add(4)
    operator.ok("apply")
    _publish_next_epochs(store)
    store.end_goal()
    operator.ok("remove", "2")
    operator.ok("apply")
    moving = _publish_next_epochs(store)
    operator.ok("apply")
    current = store.current()
    assert current is not None
    assert (current.number, 2 in {device.id for device in current.devices}) == (moving.number, True)
    assert store.goal() is not None


def test_abort_reverts_all_applied_changes_and_is_idempotent(
    operator: Operator,
) -> None:
    """The goal becomes the ring before the first change, not an intermediate one."""
    store = _put_data_on_device(operator)
    operator.add(4)
    operator.ok("apply")
    _publish_next_epochs(store)
    operator.ok("set-weight", "0", "50")
    operator.ok("apply")
    for _ in range(2):
        operator.ok("abort")
        goal = store.goal()
        assert goal is not None
        assert [(device.id, device.weight) for device in goal.draft.devices] == [
            (number, 100) for number in range(4)
        ]


def test_replace_adds_a_new_device_in_the_same_location(operator: Operator) -> None:
    """The new device has another ID but the same directory, address and weight."""
    before = {device["id"]: device for device in operator.json("show")["devices"]}
    operator.ok("replace", "d2")
    operator.ok("apply")
    after = {device["id"]: device for device in operator.json("show")["devices"]}
    assert after.keys() == {0, 1, 3, 4}
    for field in ("path", "address", "weight", "zone", "node"):
        assert after[4][field] == before[2][field]
    operator.ok("drain", "4")
    assert operator.json("status")["staged"] == ["device 4: weight 100 to 0"]


def test_replacing_one_of_two_disks_requires_accept_loss(tmp_path: Path) -> None:
    """One disk is not a majority, so the change would wait for the lost one forever."""
    operator = Operator(tmp_path / "cloud")
    operator.ok(
        "create", "--part-power", "6", "--index-replicas", "2", "--policy", "two:replicated:2"
    )
    operator.add(0)
    operator.add(1)
    operator.ok("apply")
    assert "--accept-loss" in operator.fails("replace", "1")
    assert operator.json("status")["staged"] == []
    operator.ok("replace", "1", "--accept-loss")
    epoch = RingStore(operator.data / "ring").current()
    assert epoch is not None
    assert epoch.lost == {1}
    assert {device.id for device in epoch.index_sets(0)[0]} == {0}


def test_locate_resolves_accounts_but_not_containers(operator: Operator) -> None:
    """Accounts are placed by name, but only a running cloud can locate a container."""
    account = operator.json("locate", "AUTH_test")
    assert len(account["primaries"]) == 3
    assert account["note"] is None
    object_location = operator.json("locate", "AUTH_test", "photos", "cat.jpg")
    assert object_location["primaries"] == account["primaries"]
    assert "photos" in object_location["note"]
    assert "running cloud" in operator.ok("locate", "AUTH_test", "photos")


def test_a_key_is_located_under_a_policy(operator: Operator) -> None:
    """The key is a hexadecimal blob ID, and the policy name is case-insensitive."""
    located = operator.json("locate", "--key", "00ff" * 8, "--policy", "EC")
    assert located["key"] == "00ff" * 8
    assert len(located["primaries"]) == 3
    assert [device["id"] for device in located["handoffs"]] != []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("locate",), "Specify either"),
        (("locate", "a", "--key", "00"), "Specify either"),
        (("locate", "a", "b", "c", "d"), "Specify either"),
        (("locate", "--key", "zz"), "hexadecimal"),
        (("locate", "--key", "00", "--policy", "no"), "no policy no"),
        (("set-weight", "9", "1"), "no device 9"),
        (("remove", "9"), "no device 9"),
        (("add", "--address", "nowhere", "--path", "x"), "must be unix"),
        (("add", "--node", "n9", "--path", "x"), "--address"),
        (("add", "--node", "n/9", "--address", "unix:x", "--path", "x"), "node 'n/9'"),
        (("add", "--address", "unix:x", "--path", "x", "--name", "d1"), "already"),
    ],
)
def test_invalid_arguments_give_a_clear_error(
    operator: Operator, arguments: tuple[str, ...], message: str
) -> None:
    """The exit code is nonzero and there is no traceback."""
    output = operator.fails(*arguments)
    assert message in output
    assert "Traceback" not in output


def test_commands_fail_before_the_ring_is_created(tmp_path: Path) -> None:
    for command in ("plan", "apply", "status", "show"):
        assert "no ring" in Operator(tmp_path).fails(command)


def test_too_few_devices_are_reported(tmp_path: Path) -> None:
    """Both plan and apply fail, and no epoch is written."""
    ring_operator = Operator(tmp_path)
    ring_operator.ok("create")
    ring_operator.add(0)
    for command in ("plan", "apply"):
        assert "3 replicas need 3 devices" in ring_operator.fails(command)
    assert ring_operator.json("status")["epoch"] is None


def test_a_damaged_epoch_is_reported(operator: Operator) -> None:
    """Status falls back to the last intact epoch and names the damaged file."""
    (operator.data / "ring" / "ring-000002.epoch").write_bytes(b"torn")
    status = operator.json("status")
    assert status["epoch"] == 1
    assert "ring-000002.epoch" in status["damaged"][0]
    assert "damaged" in operator.ok("status")


def test_human_readable_output_has_the_same_facts(operator: Operator) -> None:
    assert "Epoch 1: 64 partitions, 4 devices." in operator.ok("status")
    assert "d3" in operator.ok("show")
    assert "erasure 2+1" in operator.ok("show", "--staged")
    assert "handoff 0" in operator.ok("locate", "AUTH_test")
    operator.add(4)
    assert "would move" in operator.ok("plan")
    assert "epoch 3" in operator.ok("apply")


@pytest.mark.parametrize("spec", ["", "gold", "gold:replicated", "gold:replicated:x", "a:b:3"])
@pytest.mark.parametrize("suffix", ["", ":erasure:4", ":erasure:4+"])
def test_malformed_policy_is_rejected(spec: str, suffix: str) -> None:
    """The error shows the accepted formats."""
    with pytest.raises(Refused, match="NAME:erasure"):
        parse_policy(0, spec + suffix)


def test_an_erasure_policy_may_name_its_codec() -> None:
    """Only policy 0 is the default."""
    policy = parse_policy(1, "cold:erasure:4+2:zfec")
    assert (policy.data, policy.parity, policy.codec, policy.is_default) == (4, 2, "zfec", False)


def test_ring_is_readable_on_all_nodes_but_changed_on_primary(tmp_path: Path) -> None:
    """On another node, the error names the primary node."""
    alpha = create_primary(tmp_path / "alpha")
    beta = add_node(alpha, tmp_path / "beta", "beta")
    other = Operator(beta.data)
    assert other.json("status")["staged"] == []
    assert len(other.json("show")["devices"]) == 3
    for command in (("add", "--path", "x"), ("remove", "0"), ("drain", "0"), ("apply",)):
        assert "managed on primary node alpha" in other.fails(*command)


def test_plan_warns_that_two_machines_cannot_lose_a_node(tmp_path: Path) -> None:
    """There is no such warning for one or three machines."""
    alpha = create_primary(tmp_path / "alpha")
    operator = Operator(alpha.data)
    assert operator.json("plan")["cannot_lose"] == []
    add_node(alpha, tmp_path / "beta", "beta")
    assert operator.json("plan")["cannot_lose"] == ["alpha"]
    assert "stops when alpha is down" in operator.ok("plan")
    add_node(alpha, tmp_path / "gamma", "gamma", "h:9")
    assert operator.json("plan")["cannot_lose"] == []


def test_unstage_discards_staged_changes(operator: Operator) -> None:
    """The desired devices revert to the ring's, or to those of the change in progress."""
    operator.add(4)
    assert operator.json("status")["staged"]
    operator.ok("unstage")
    assert operator.json("status")["staged"] == []
    log = operator.data / "disks" / "0" / "log"
    log.mkdir(parents=True)
    (log / "000001.seg").write_bytes(b"x")
    operator.add(4)
    operator.ok("apply")
    operator.ok("set-weight", "0", "50")
    operator.ok("unstage")
    assert operator.json("plan")["staged"] == ["add device 4 (d4)"]


def test_replace_is_rejected_while_old_device_is_mounted(tmp_path: Path) -> None:
    """The new device could never start in that directory, even if the cloud is down."""
    installation = create_primary(tmp_path / "cloud")
    operator, identity_file = Operator(installation.data), installation.devices / "d1" / IDENTITY
    identity_file.parent.mkdir(parents=True)
    identity_file.touch()
    assert "mount the new disk" in operator.fails("replace", "1", "--accept-loss")
    assert operator.json("status")["staged"] == []
    identity_file.unlink()
    operator.ok("replace", "1")


def test_follow_fails_if_the_cloud_is_not_running(tmp_path: Path) -> None:
    installation = create_primary(tmp_path / "cloud")
    store = RingStore(installation.ring)
    store.write_goal(Goal(store.draft(), 0, 1, 0, 0))
    assert "ringstack up" in Operator(installation.data).fails("follow")
