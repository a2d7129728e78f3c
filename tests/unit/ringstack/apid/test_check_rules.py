"""Each consistency rule detects and describes its difference; a healthy cloud has none."""

from __future__ import annotations

import copy
import json
from typing import Any

import pytest

from ringstack.apid.check.compare import Difference, compare, persistent_differences
from ringstack.apid.check.facts import COLUMNS, OBSERVED
from ringstack.apid.check.repair import REPAIRERS
from ringstack.apid.check.rules import RULES

NOW_US = 10**15
HOUR_US = 3600 * 10**6
Tables = dict[str, list[dict[str, Any]]]

HEALTHY: Tables = {
    "compute_server": [
        {"id": "S", "name": "web", "vm_state": "active", "host": "h1", "deleted_us": 0},
        {"id": "GONE", "name": "old", "vm_state": "deleted", "deleted_us": 5, "updated_us": 5},
    ],
    "compute_disk": [
        {"id": "D", "server_id": "S", "volume_id": "V", "attachment_id": "A", "plugged": True}
        | {"device": "/dev/vda"}
    ],
    "compute_nic": [
        {"id": "N", "server_id": "S", "port_id": "P", "mac": "fa:16"}
        | {"addresses": [{"addr": "10.0.0.5"}, {"addr": "203.0.113.9"}]}
    ],
    "compute_host": [{"id": "H", "name": "h1", "heartbeat_us": NOW_US}],
    "compute_sent_state": [{"host": "h1", "server_id": "S"}],
    "compute_inventory": [{"id": "I", "provider_id": "H", "resource_class": "VCPU", "used": 2}],
    "compute_allocation": [
        {"consumer_id": "S", "provider_id": "H", "resource_class": "VCPU", "used": 2}
    ],
    "block_volume": [
        {"id": "V", "name": "root", "status": "in-use", "engine_id": "V"},
        {"id": "W", "name": "data", "status": "available", "engine_id": "W2"},
    ],
    "block_snapshot": [
        {"id": "X", "name": "monday", "volume_id": "W", "status": "available"}
        | {"engine_id": "W2", "engine_snapshot_id": "X"}
    ],
    "block_attachment": [
        {"id": "A", "volume_id": "V", "instance_id": "S", "status": "attached"}
        | {"connection": {"data": {"node": "n1"}}}
    ],
    "block_backup": [
        {"id": "B", "name": "b", "volume_id": "W", "status": "available", "container": "c"}
        | {"prefix": "p", "engine_id": "W2", "engine_snapshot_id": "backup-B"}
    ],
    "block_unmanaged": [{"engine_id": "U"}],
    "image_image": [
        {"id": "M", "name": "debian", "status": "active", "size": 9, "volume_id": "image-1"},
        {"id": "Q", "name": "mine", "status": "queued", "created_us": NOW_US, "volume_id": ""},
    ],
    "network_port": [
        {"id": "P", "name": "", "device_id": "S", "device_owner": "compute:nova"},
        {"id": "F", "name": "", "device_id": "FIP", "device_owner": "network:floatingip"},
        {"id": "R1", "name": "", "device_id": "R", "device_owner": "network:router_interface"},
        {"id": "FREE", "name": "spare", "device_id": "", "device_owner": ""},
        {"id": "VIP", "name": "a user's own", "device_id": "S", "device_owner": ""},
    ],
    "network_address": [{"port_id": "P", "address": "10.0.0.5"}],
    "network_floatingip": [
        {"id": "FIP", "floating_ip_address": "203.0.113.9", "floating_port_id": "F"}
        | {"port_id": "P"}
    ],
    "network_router": [{"id": "R"}],
    "now": [{"us": NOW_US}],
    "host": [{"name": "h1"}],
    "machine": [{"server_id": "S", "host": "h1", "power": "running"}],
    "plugged": [
        {"server_id": "S", "host": "h1", "device_id": "A"},
        {"server_id": "S", "host": "h1", "device_id": "P"},
    ],
    "data": [
        *({"id": name, "service": "block-storage", "size": 9} for name in ("V", "W2", "U")),
        *({"id": name, "service": "images", "size": 9} for name in ("image-1", "image-1-raw")),
        {"id": "an-operators-own", "service": "", "size": 9},
    ],
    "pin": [{"volume_id": "W2", "id": "X"}, {"volume_id": "W2", "id": "backup-B"}],
    "backup": [{"id": "B"}],
    "node": [{"name": "n1"}, {"name": ""}],
    "export": [{"id": "A", "volume_id": "V", "node": "n1", "read_only": False, "clients": 1}],
}


def job(kind: str, subject: str, **columns: Any) -> dict[str, Any]:
    times = {"lease_us": NOW_US, "deadline_us": NOW_US + HOUR_US}
    return {"id": "J", "kind": kind, "subject_id": subject, "parameters": {}, **times, **columns}


def differences_in(tables: Tables) -> list[Difference]:
    """Return the differences for the given rows, treating omitted columns as empty."""
    facts = {}
    for table, columns in (COLUMNS | OBSERVED).items():
        names = [column.strip() for column in columns.split(",")]
        rows = []
        for row in tables.get(table, []):
            assert row.keys() <= set(names), table
            defaults = {"observed_fault": "", "addresses": [], "size": 0, "properties": {}} | row
            values = [defaults.get(name) for name in names]
            rows.append(
                tuple(
                    json.dumps(value) if isinstance(value, dict | list) else value
                    for value in values
                )
            )
        facts[table] = rows
    return compare(facts)


# Each case is a code, edits to the healthy cloud, and the expected text. A (table, row number) key
# updates a row, or deletes it if the value is None. A table key appends a row.
RESERVED = {"status": "reserved"}
Edits = dict[str | tuple[str, int], dict[str, Any] | None]
CASES: list[tuple[str, Edits, str]] = [
    ("volume-without-data", {("data", 1): None}, "volume data (W) is available, but the ring"),
    ("snapshot-without-data", {("pin", 0): None}, "snapshot monday (X) of volume W"),
    ("backup-without-data", {("backup", 0): None}, "backup b (B) of volume W"),
    ("image-without-data", {("data", 3): None}, "image debian (M) is active, but the ring"),
    (
        "orphaned-volume-data",
        {"data": {"id": "Z", "service": "block-storage", "size": 4096}},
        (
            "the ring stores volume Z (4096 bytes) for block storage, but no volume or "
            "snapshot references it"
        ),
    ),
    (
        "orphaned-image-data",
        {"data": {"id": "image-2", "service": "images", "size": 4096}},
        (
            "the ring stores volume image-2 (4096 bytes) for the image service, but no "
            "image references it"
        ),
    ),
    (
        "orphaned-pin",
        {"pin": {"volume_id": "V", "id": "copy-Y"}},
        "the ring retains pin copy-Y of volume V for Y, which no longer needs it",
    ),
    (
        "volume-status",
        {("block_volume", 1): {"status": "in-use"}},
        "volume data (W) is in-use, but its attachments imply status available",
    ),
    (
        "volume-stuck",
        {("block_volume", 1): {"status": "extending"}},
        ("volume data (W) is extending, but no job is processing it"),
    ),
    ("snapshot-stuck", {("block_snapshot", 0): {"status": "deleting"}}, "(X) of volume W is del"),
    ("backup-stuck", {("block_backup", 0): {"status": "restoring"}}, "(B) of volume W is restor"),
    ("image-stuck", {("image_image", 1): {"status": "saving"}}, "image mine (Q) is saving"),
    (
        "image-queued",
        {("image_image", 1): {"properties": {"image_type": "snapshot"}}},
        "image mine (Q) is queued, but no upload is pending",
    ),
    ("image-queued", {("image_image", 1): {"created_us": 5}}, "image mine (Q) is queued"),
    (
        "disk-without-volume",
        {("compute_disk", 0): {"volume_id": "LOST"}},
        "server web (S) has volume LOST as /dev/vda, but there is no such volume",
    ),
    (
        "disk-without-attachment",
        {("block_attachment", 0): None, ("block_volume", 0): {"status": "available"}}
        | {("export", 0): None},
        "server web (S) has volume V as /dev/vda, but the volume is not attached to it",
    ),
    (
        "attachment-of-deleted-server",
        {"block_attachment": {"id": "A2", "volume_id": "W", "instance_id": "GONE"} | RESERVED}
        | {("block_volume", 1): {"status": "reserved"}},
        "volume data (W) is attached to server old (GONE), which was deleted",
    ),
    (
        "attachment-of-unknown-server",
        {"block_attachment": {"id": "A2", "volume_id": "W", "instance_id": "NEVER"} | RESERVED}
        | {("block_volume", 1): {"status": "reserved"}},
        "volume data (W) is attached to NEVER, which is not a known server",
    ),
    (
        "attachment-unknown-to-server",
        {
            "block_attachment": {
                "id": "A2",
                "volume_id": "W",
                "instance_id": "S",
                "status": "reserved",
            }
        }
        | {("block_volume", 1): {"status": "reserved"}},
        "volume data (W) is reserved for server web (S), but the server does not list the volume",
    ),
    (
        "attachment-without-export",
        {("export", 0): None},
        "volume V is attached to S, but the block",
    ),
    (
        "orphaned-export",
        {"export": {"id": "A9", "volume_id": "W", "node": "n1", "read_only": False, "clients": 0}},
        "the block daemon of node n1 serves volume W for attachment A9, which has ended",
    ),
    (
        "interface-without-port",
        {("compute_nic", 0): {"port_id": "LOST"}, ("network_port", 0): None}
        | {("plugged", 1): {"device_id": "LOST"}, ("network_floatingip", 0): {"port_id": None}},
        "server web (S) has an interface fa:16 on port LOST, but there is no such port",
    ),
    (
        "interface-on-unassigned-port",
        {("network_port", 0): {"device_id": ""}},
        "the port is not assigned",
    ),
    (
        "interface-port-owner-mismatch",
        {("network_port", 0): {"device_id": "GONE"}},
        "server web (S) has an interface on port P, but the port belongs to GONE",
    ),
    (
        "interface-addresses",
        {("network_address", 0): {"address": "10.0.0.6"}},
        "differ from the port",
    ),
    (
        "interface-addresses",
        {("compute_nic", 0): {"addresses": []}},
        ("the addresses of server web (S) on port P differ from the port's addresses"),
    ),
    (
        "port-of-deleted-server",
        {("network_port", 3): {"device_id": "GONE", "device_owner": "compute:nova"}},
        "port spare (FREE) belongs to server old (GONE), which was deleted",
    ),
    (
        "port-of-unknown-server",
        {("network_port", 3): {"device_id": "NEVER", "device_owner": "compute:nova"}},
        "port spare (FREE) belongs to NEVER, which is not a known server",
    ),
    (
        "port-unknown-to-server",
        {("network_port", 3): {"device_id": "S", "device_owner": "compute:nova"}},
        "port spare (FREE) belongs to server web (S), which has no interface on that port",
    ),
    (
        "port-unknown",
        {
            "network_host": {
                "host": "h1",
                "retained": {
                    "LOST": {"owner": "compute:nova", "device_id": "S"},
                    "DHCP": {"owner": "network:dhcp", "device_id": "dhcp-N"},
                },
            }
        },
        "host h1 has a port or router LOST that is not in the database",
    ),
    ("port-without-device", {("network_router", 0): None}, "port R1 serves as network:router_int"),
    (
        "port-without-device",
        {
            ("network_floatingip", 0): None,
            ("compute_nic", 0): {"addresses": [{"addr": "10.0.0.5"}]},
        },
        "port F serves as network:floatingip for FIP, which does not exist",
    ),
    (
        "floating-ip-without-port",
        {
            "network_floatingip": {
                "id": "F2",
                "floating_ip_address": "203.0.113.8",
                "port_id": "LOST",
            }
        },
        "floating IP 203.0.113.8 (F2) is associated with port LOST, but there is no such port",
    ),
    (
        "server-on-unknown-host",
        {("compute_host", 0): None, ("host", 0): None},
        "server web (S) is on host h1, but there is no such host",
    ),
    ("server-stuck", {("compute_server", 0): {"task_state": "deleting"}}, "is active and deleting"),
    (
        "guest-missing",
        {("machine", 0): None, ("plugged", 0): None, ("plugged", 1): None}
        | {("compute_server", 0): {"observed_fault": "no memory"}},
        "server web (S) is active on host h1, but the host does not have its guest: no memory",
    ),
    (
        "guest-unknown",
        {"machine": {"server_id": "NEVER", "host": "h1", "power": "running"}},
        "host h1 has a guest NEVER, but there is no such server",
    ),
    (
        "guest-on-wrong-host",
        {"machine": {"server_id": "S", "host": "h2", "power": "running"}},
        "host h2 has a guest for server web (S), which is on h1",
    ),
    (
        "guest-not-removed",
        {"compute_sent_state": {"host": "h1", "server_id": "GONE"}},
        "host h1 has not completed the requested removal of the guest of server old (GONE)",
    ),
    (
        "guest-lacks-disk",
        {("plugged", 0): None},
        ("server web (S) has volume V as /dev/vda, but its guest on host h1 does not"),
    ),
    (
        "guest-lacks-interface",
        {("plugged", 1): None},
        ("server web (S) has an interface on port P, but its guest on host h1 does not"),
    ),
    (
        "guest-has-unknown-device",
        {"plugged": {"server_id": "S", "host": "h1", "device_id": "A7"}},
        "the guest of server web (S) on host h1 has a device A7 that the server does not list",
    ),
    (
        "server-without-allocation",
        {("compute_allocation", 0): None, ("compute_inventory", 0): {"used": 0}},
        "server web (S) is on host h1, but has no resource allocation there",
    ),
    (
        "orphaned-allocation",
        {"compute_allocation": {"consumer_id": "GONE", "provider_id": "H", "used": 1}},
        "host h1 still has an allocation for GONE, a deleted server or finished migration",
    ),
    (
        "orphaned-allocation",
        {"compute_allocation": {"consumer_id": "MOVE", "provider_id": "H", "used": 1}}
        | {"compute_migration": {"id": "MOVE", "server_id": "S"}},
        "host h1 still has an allocation for MOVE, a deleted server or finished migration",
    ),
    (
        "usage-mismatch",
        {("compute_inventory", 0): {"used": 7}},
        "h1 counts 7 VCPU as used, but",
    ),
    (
        "job-overdue",
        {"block_job": job("volume.extend", "W", deadline_us=NOW_US - HOUR_US)},
        "volume.extend of W is past its deadline",
    ),
    (
        "orphaned-job",
        {"block_job": job("volume.extend", "LOST", lease_us=NOW_US - HOUR_US)},
        "volume.extend of LOST is still pending, but LOST does not exist",
    ),
]


def edited_tables(edits: Edits) -> Tables:
    """Return the healthy cloud's tables with the edits applied."""
    tables = copy.deepcopy(HEALTHY)
    deleted = []
    for target, columns in edits.items():
        if isinstance(target, str):
            assert columns is not None
            tables.setdefault(target, []).append(columns)
        elif columns is None:
            deleted.append((tables[target[0]], tables[target[0]][target[1]]))
        else:
            tables[target[0]][target[1]] |= columns
    for rows, row in deleted:
        rows.remove(row)
    return tables


def test_healthy_cloud_has_no_differences() -> None:
    """Free ports, queued images, and unmanaged or operator-owned volumes are all valid."""
    assert differences_in(HEALTHY) == []


@pytest.mark.parametrize(("code", "edits", "text"), CASES)
def test_each_difference_is_reported_exactly_once(code: str, edits: Edits, text: str) -> None:
    """Each inconsistency yields a single sentence that names both sides."""
    (difference,) = differences_in(edited_tables(edits))
    assert difference.code == code
    assert text in difference.text
    assert "None" not in difference.text


def test_every_rule_has_a_case_and_every_repair_is_implemented() -> None:
    assert {code for code, _, _ in CASES} == RULES.keys()
    assert {code for code, rule in RULES.items() if rule.repair} == REPAIRERS.keys()


def test_resource_with_a_pending_job_is_not_a_difference() -> None:
    """The job may name it as subject or parameter, but an overdue job does not count."""
    stuck = edited_tables({("block_volume", 1): {"status": "extending"}})
    assert differences_in(stuck | {"block_job": [job("volume.extend", "W")]}) == []
    assert (
        differences_in(stuck | {"compute_job": [job("disk.grow", "S", parameters={"volume": "W"})]})
        == []
    )
    late = job("volume.extend", "W", deadline_us=NOW_US - HOUR_US)
    assert {difference.code for difference in differences_in(stuck | {"block_job": [late]})} == {
        "volume-stuck",
        "job-overdue",
    }


def test_difference_that_changes_between_checks_is_transient() -> None:
    """Only a difference that is identical in both checks is reported."""
    first = differences_in(edited_tables({("block_volume", 1): {"status": "extending"}}))
    second = differences_in(edited_tables({("block_volume", 1): {"status": "deleting"}}))
    assert persistent_differences(first, second) == []
    assert persistent_differences(first, first) == first
