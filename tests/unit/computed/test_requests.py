"""Tests of server requests: validation, microversions, filters and metadata."""

from __future__ import annotations

import base64
import json
from typing import Any
from urllib.parse import quote

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import pkcs12

from computed.api.regex_filter import Pattern
from core.api.fault import Fault
from tests.support.services.compute_harness import IMAGE, NETWORK, ComputeHarness


def create_body(**attributes: Any) -> dict[str, Any]:
    body = {"name": "one", "flavorRef": "1", "imageRef": IMAGE, "networks": "none", **attributes}
    return {"server": {key: value for key, value in body.items() if value is not None}}


@pytest.mark.parametrize(
    ("attributes", "word"),
    [
        ({"name": ""}, "name"),
        ({"name": " a"}, "name"),
        ({"name": "a" * 256}, "name"),
        ({"name": "a\u0000"}, "name"),
        ({"flavorRef": "none"}, "Flavor"),
        ({"imageRef": "no"}, "imageRef"),
        ({"imageRef": "99999999-0000-4000-8000-000000000001"}, "could not be found"),
        ({"imageRef": None}, "imageRef"),
        ({"networks": None}, "networks"),
        ({"networks": [{"uuid": "x"}]}, "uuid"),
        ({"networks": [{"uuid": "99999999-0000-4000-8000-000000000001"}]}, "Network"),
        ({"networks": [{"port": "99999999-0000-4000-8000-000000000001"}]}, "Port"),
        ({"key_name": "none"}, "key_name"),
        ({"user_data": "***"}, "base64"),
        ({"availability_zone": "moon"}, "availability zone"),
        ({"min_count": 3, "max_count": 2}, "min_count"),
        ({"min_count": 0}, "min_count"),
        ({"metadata": {"a" * 256: "b"}}, "metadata"),
        ({"metadata": {"a": 1}}, "metadata"),
        ({"accessIPv4": "1.2.3"}, "ipv4"),
        ({"tags": ["a,b"]}, "tags"),
        ({"hostname": "a b"}, "hostname"),
        ({"unheard": 1}, "unheard"),
        ({"config_drive": []}, "config_drive"),
        ({"security_groups": [{"name": "missing"}], "networks": [{"uuid": NETWORK}]}, "missing"),
        ({"block_device_mapping_v2": [{"boot_index": 3}]}, "Block Device Mapping"),
        ({"personality": []}, "personality"),
    ],
)
def test_invalid_create_request_is_rejected(
    shared_harness: ComputeHarness, attributes: Any, word: str
) -> None:
    reply = shared_harness.call("POST", "/servers", create_body(**attributes))
    assert reply.status == 400, reply
    assert word in reply.body["badRequest"]["message"], reply
    assert shared_harness.call("GET", "/servers").body["servers"] == []


def test_image_larger_than_the_flavor_is_rejected(sqlite_harness: ComputeHarness) -> None:
    sqlite_harness.images.change(IMAGE, min_disk=5)
    image_mapping = {
        "uuid": IMAGE,
        "source_type": "image",
        "destination_type": "local",
        "boot_index": 0,
    }
    # Clients also send the image as a block device mapping.
    for form in ({}, {"block_device_mapping_v2": [image_mapping]}):
        reply = sqlite_harness.call("POST", "/servers", create_body(**form))
        assert reply.status == 400
        assert "Flavor's disk is smaller" in reply.body["badRequest"]["message"]


def test_local_disks_cannot_exceed_the_flavor(sqlite_harness: ComputeHarness) -> None:
    """Neither an image's `min_disk` nor blank mappings can bypass flavor and quota."""
    for flavor_id, disk, swap, ephemeral in (("8", 1, 1024, 3), ("9", 0, 0, 0)):
        sizes = {"name": flavor_id, "id": flavor_id, "ram": 64, "vcpus": 1, "disk": disk}
        sizes |= {"OS-FLV-EXT-DATA:ephemeral": ephemeral, "swap": swap}
        sqlite_harness.admin("POST", "/flavors", {"flavor": sizes})
    assert sqlite_harness.call("POST", "/servers", create_body(flavorRef="9")).status == 403

    def blank(*sizes: int, **more: Any) -> list[Any]:
        defaults = {"source_type": "blank", "destination_type": "local", "boot_index": -1}
        return [{**defaults, "volume_size": size, **more} for size in sizes]

    for disks in (blank(4), blank(2, 2), blank(1025, guest_format="swap")):
        reply = sqlite_harness.call(
            "POST", "/servers", create_body(flavorRef="8", block_device_mapping_v2=disks)
        )
        assert (reply.status, "than the instance type" in str(reply.body)) == (400, True), disks
    # The volume would be created with the service's rights.
    typed = blank(1, volume_type="others-alone")
    reply = sqlite_harness.call(
        "POST", "/servers", create_body(flavorRef="8", block_device_mapping_v2=typed)
    )
    assert (reply.status, "cannot have a volume type" in str(reply.body)) == (400, True)
    sqlite_harness.boot(flavorRef="8", block_device_mapping_v2=blank(1, 2))
    assert sorted(volume.size_gb for volume in sqlite_harness.volumes.all_volumes.values()) == [
        1,
        1,
        1,
        2,
    ]
    name = sqlite_harness.boot()["id"]
    sqlite_harness.images.change(IMAGE, min_disk=9000)
    assert sqlite_harness.act(name, "rescue", {}).status == 400
    sqlite_harness.images.change(IMAGE, min_disk=1)
    sqlite_harness.act(name, "rescue", {})
    assert sqlite_harness.status(name) == "RESCUE"
    assert max(volume.size_gb for volume in sqlite_harness.volumes.all_volumes.values()) == 2


def test_fixed_ip_in_use_returns_400(sqlite_harness: ComputeHarness) -> None:
    """Nova does the same, because clients would retry after a 409."""
    (first,) = sqlite_harness.boot()["addresses"]["private"]
    network = {"uuid": NETWORK, "fixed_ip": first["addr"]}
    reply = sqlite_harness.admin("POST", "/servers", create_body(networks=[network]))
    assert reply.status == 400, reply
    assert "in use" in reply.body["badRequest"]["message"]


def test_response_fields_depend_on_the_microversion(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot(description="d", tags=["t"])["id"]
    old = sqlite_harness.call("GET", f"/servers/{name}", version="2.1").body["server"]
    assert "description" not in old
    assert set(old["flavor"]) == {"id", "links"}
    new = sqlite_harness.call("GET", f"/servers/{name}", version="2.96").body["server"]
    assert new["flavor"]["original_name"] == "f1"
    assert (new["description"], new["tags"], new["locked"]) == ("d", ["t"], False)
    assert "OS-EXT-SRV-ATTR:host" not in new
    assert "OS-EXT-SRV-ATTR:host" in sqlite_harness.show(name)
    assert sqlite_harness.call("GET", f"/servers/{name}/tags", version="2.25").status == 404


def test_lists_are_filtered_and_paged(sqlite_harness: ComputeHarness) -> None:
    for name in ("web-1", "web-2", "db"):
        sqlite_harness.begin(name=name, tags=[name[:2]])
    sqlite_harness.run_until_idle()

    def names(query: str) -> list[str]:
        return [
            row["name"] for row in sqlite_harness.call("GET", f"/servers?{query}").body["servers"]
        ]

    assert names("name=web") == ["web-2", "web-1"]
    assert names("name=^web-[0-9]$&sort_key=display_name&sort_dir=asc") == ["web-1", "web-2"]
    assert names("tags=db") == ["db"]
    assert names("not-tags=we") == ["db"]
    assert names("status=ACTIVE&limit=1") == ["db"]
    assert names("status=SHUTOFF") == []
    page = sqlite_harness.call("GET", "/servers?limit=2").body
    assert len(page["servers"]) == 2
    assert "marker=" in page["servers_links"][0]["href"]
    assert sqlite_harness.call("GET", "/servers?status=NONSENSE").status == 400
    assert sqlite_harness.call("GET", "/servers?marker=gone").status == 400
    assert sqlite_harness.call("GET", "/servers?name=(a%2B").status == 400
    assert names("name=^(db|web-1)$") == ["db", "web-1"]
    assert sqlite_harness.call("GET", "/servers?all_tenants=1").status == 403
    assert names("ip=10.0.0.") == ["db", "web-2", "web-1"]


def test_name_patterns_do_not_backtrack() -> None:
    """Matching takes linear time for any pattern."""
    assert not Pattern("a*a*a*a*a*a*a*a*b$").search("a" * 255)
    assert Pattern(r"^.*\-instance\-[0-9]+$").search("my-instance-42")
    assert not Pattern(r"^.*\-instance\-[0-9]+$").search("my-instance-")
    assert not Pattern("(a+)+b").search("a" * 255)


@pytest.mark.parametrize("text", ["[a", "a\\", r"(a)\1", "(?=a)", "(a{30}){30}", r"\pL{200}"])
def test_bad_name_pattern_is_rejected_without_logging(
    text: str, capfd: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(Fault):
        Pattern(text)
    assert not capfd.readouterr().err


def test_metadata_is_looked_up_by_port(sqlite_harness: ComputeHarness) -> None:
    data = base64.b64encode(b"#!/bin/sh\n").decode()
    name = sqlite_harness.boot(user_data=data, metadata={"k": "v"}, config_drive=True)["id"]
    port_id = next(iter(sqlite_harness.networks.ports))

    def get_metadata(path: str) -> Any:
        return sqlite_harness.call(
            "GET", f"/metadata/{port_id}/{path}", who="service", prefix="/compute"
        )

    meta = get_metadata("openstack/latest/meta_data.json").body
    assert (meta["uuid"], meta["meta"]) == (name, {"k": "v"})
    assert get_metadata("openstack/latest/user_data").raw == b"#!/bin/sh\n"
    assert get_metadata("latest/meta-data/local-ipv4").raw == b"10.0.0.2"
    assert b"instance-id" in get_metadata("2009-04-04/meta-data").raw
    assert get_metadata("latest/user-data").raw == b"#!/bin/sh\n"
    assert get_metadata("openstack/latest/network_data.json").body["links"][0]["vif_id"] == port_id
    assert get_metadata("openstack/latest/nothing").status == 404
    assert get_metadata("..%2f..%2fetc").status == 404
    fake = next(fake for fake in sqlite_harness.fakes.values() if name in fake.machines)
    drive = fake.machines[name].domain.config_drive
    assert base64.b64decode(drive["openstack/latest/user_data"]) == b"#!/bin/sh\n"


def test_guest_can_set_its_password_only_once(sqlite_harness: ComputeHarness) -> None:
    """The guest posts the encrypted password, and the user can read and clear it."""
    name = sqlite_harness.boot()["id"]
    path = f"/metadata/{next(iter(sqlite_harness.networks.ports))}/openstack/2013-10-17/password"

    def post(data: bytes, who: str = "service") -> int:
        return sqlite_harness.call("POST", path, raw=data, who=who, prefix="/compute").status

    def stored_password() -> tuple[int, bytes]:
        reply = sqlite_harness.call("GET", path, who="service", prefix="/compute")
        return reply.status, reply.raw

    assert stored_password() == (200, b"")
    assert post(b"secret", who="demo") == 403
    assert post(b"") == 400
    assert post(b"x" * 1021) == 400
    assert post(b"secret") == 200
    assert stored_password() == (200, b"secret")
    assert post(b"other") == 409
    password_path = f"/servers/{name}/os-server-password"
    assert sqlite_harness.call("GET", password_path).body == {"password": "secret"}
    assert sqlite_harness.call("DELETE", password_path).status == 204
    assert post(b"other") == 200
    unknown_port_path = "/metadata/absent/openstack/2013-10-17/password"
    assert (
        sqlite_harness.call(
            "POST", unknown_port_path, raw=b"x", who="service", prefix="/compute"
        ).status
        == 404
    )


def test_key_pairs_can_be_generated_or_imported(sqlite_harness: ComputeHarness) -> None:
    generated = sqlite_harness.call(
        "POST", "/os-keypairs", {"keypair": {"name": "a"}}, version="2.60"
    )
    assert "BEGIN RSA PRIVATE KEY" in generated.body["keypair"]["private_key"]
    imported = {"name": "b", "public_key": generated.body["keypair"]["public_key"]}
    reply = sqlite_harness.call("POST", "/os-keypairs", {"keypair": imported})
    assert reply.status == 201
    assert reply.body["keypair"]["fingerprint"] == generated.body["keypair"]["fingerprint"]
    bad = {"name": "c", "public_key": "ssh-rsa nonsense"}
    assert sqlite_harness.call("POST", "/os-keypairs", {"keypair": bad}).status == 400
    assert sqlite_harness.call("GET", "/os-keypairs/a", who="other").status == 404


def test_console_token_names_one_server_and_expires(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    body = {"remote_console": {"protocol": "vnc", "type": "novnc"}}
    url = sqlite_harness.call("POST", f"/servers/{name}/remote-consoles", body).body[
        "remote_console"
    ]["url"]
    token = url.rpartition("%3D")[2]
    path = f"/os-console-auth-tokens/{token}"
    assert sqlite_harness.call("GET", path).status == 403
    assert sqlite_harness.call("GET", path, who="service").body["console"]["instance_uuid"] == name
    sqlite_harness.env.advance(601)
    assert sqlite_harness.call("GET", path, who="service").status == 404


def test_instance_actions_are_recorded(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    sqlite_harness.act(name, "os-stop")
    actions = sqlite_harness.call("GET", f"/servers/{name}/os-instance-actions").body[
        "instanceActions"
    ]
    assert [entry["action"] for entry in actions] == ["stop", "create"]
    request_id = actions[0]["request_id"]
    path = f"/servers/{name}/os-instance-actions/{request_id}"
    action = sqlite_harness.call("GET", path).body["instanceAction"]
    assert [event["result"] for event in action["events"]] == ["Success"]


def test_locked_server_rejects_non_admin_actions(sqlite_harness: ComputeHarness) -> None:
    name = sqlite_harness.boot()["id"]
    sqlite_harness.act(name, "lock", {"locked_reason": "mine"})
    assert sqlite_harness.act(name, "os-stop").status == 409
    assert sqlite_harness.call("DELETE", f"/servers/{name}").status == 409
    assert sqlite_harness.act(name, "os-stop", who="admin").status == 202
    sqlite_harness.act(name, "unlock")
    assert sqlite_harness.act(name, "os-start").status == 202


def test_user_created_ports_and_volumes_survive_the_server(sqlite_harness: ComputeHarness) -> None:
    port = sqlite_harness.networks.add(project_id="d" * 32)
    volume = sqlite_harness.volumes.add(bootable=True)
    mapping = {
        "uuid": volume.id,
        "source_type": "volume",
        "destination_type": "volume",
        "boot_index": 0,
    }
    row = sqlite_harness.boot(
        imageRef=None, networks=[{"port": port.id}], block_device_mapping_v2=[mapping]
    )
    assert row["status"] == "ACTIVE"
    assert row["image"] == ""
    assert [attached["id"] for attached in row["os-extended-volumes:volumes_attached"]] == [
        volume.id
    ]
    sqlite_harness.call("DELETE", f"/servers/{row['id']}")
    sqlite_harness.run_until_idle()
    assert sqlite_harness.networks.ports[port.id].device_id == ""
    assert sqlite_harness.volumes.all_volumes[volume.id].status == "available"


def test_x509_key_pairs_can_be_generated_or_imported(shared_harness: ComputeHarness) -> None:
    """As in Nova, the subject is the user, the key is PKCS #12 and the hash is SHA-1."""
    keypair_spec = {"name": "made", "type": "x509"}
    generated = shared_harness.call(
        "POST", "/os-keypairs", {"keypair": keypair_spec}, version="2.91"
    ).body["keypair"]
    certificate = x509.load_pem_x509_certificate(generated["public_key"].encode())
    assert certificate.subject.rfc4514_string() == f"CN={generated['user_id']}"
    assert generated["fingerprint"] == certificate.fingerprint(hashes.SHA1()).hex(":")
    store = base64.b64decode(generated["private_key"])
    key, _, _ = pkcs12.load_key_and_certificates(store, b"")
    assert key is not None
    assert key.public_key() == certificate.public_key()
    import_spec = {"name": "given", "type": "x509", "public_key": generated["public_key"]}
    imported = shared_harness.call("POST", "/os-keypairs", {"keypair": import_spec}).body["keypair"]
    assert (imported["type"], imported["fingerprint"]) == ("x509", generated["fingerprint"])
    bad = {"name": "bad", "type": "x509", "public_key": "ssh-rsa AAAA"}
    assert shared_harness.call("POST", "/os-keypairs", {"keypair": bad}).status == 400
    for name in ("made", "given"):
        assert shared_harness.call("DELETE", f"/os-keypairs/{name}").status == 204


def test_usage_does_not_count_future_hours(sqlite_harness: ComputeHarness) -> None:
    """Clients request a period that ends tomorrow."""
    sqlite_harness.boot()
    sqlite_harness.env.advance(3600)
    path = f"/os-simple-tenant-usage/{'d' * 32}?end=2099-01-01T00:00:00"
    used = sqlite_harness.admin("GET", path).body["tenant_usage"]
    assert used["total_hours"] == pytest.approx(1, abs=0.01)
    assert used["total_memory_mb_usage"] == pytest.approx(512, abs=5)


def test_usage_is_paginated(sqlite_harness: ComputeHarness) -> None:
    """From microversion 2.40, pages are of servers regardless of their project."""
    names = [sqlite_harness.begin(name=name, networks="none") for name in "abc"]
    sqlite_harness.run_until_idle()
    path = "/os-simple-tenant-usage"

    def page(query: str, version: str = "2.40", target: str = "") -> tuple[list[str], Any]:
        body = sqlite_harness.admin(
            "GET", f"{path}{target}?detailed=1&{query}", version=version
        ).body
        usages = [body["tenant_usage"]] if target else body["tenant_usages"]
        servers = [
            server_usage["instance_id"]
            for tenant_usage in usages
            for server_usage in tenant_usage.get("server_usages", ())
        ]
        return servers, body.get("tenant_usage_links" if target else "tenant_usages_links")

    assert page("") == (names, None)
    assert page(f"marker={names[-1]}") == ([], None)
    for target in ("", f"/{'d' * 32}"):
        first, links = page("limit=2", target=target)
        assert first == names[:2]
        assert f"marker={names[1]}" in links[0]["href"]
        assert page(f"limit=2&marker={names[1]}", target=target) == (names[2:], None)
    assert page("limit=2", version="2.39") == (names, None)
    assert sqlite_harness.admin("GET", f"{path}?marker=gone", version="2.40").status == 400


def test_changes_before_includes_the_whole_second(sqlite_harness: ComputeHarness) -> None:
    """Times are shown in whole seconds, so filtering by a shown time must match it."""
    name = sqlite_harness.boot()["id"]
    updated_at = sqlite_harness.show(name)["updated"]
    before = quote(f"changes-before={updated_at}", safe="=")
    listed = sqlite_harness.call("GET", f"/servers?{before}").body["servers"]
    assert [server["id"] for server in listed] == [name]
    actions = sqlite_harness.call("GET", f"/servers/{name}/os-instance-actions?{before}").body
    assert actions["instanceActions"]
    sqlite_harness.env.advance(10)
    sqlite_harness.call("PUT", f"/servers/{name}", {"server": {"name": "later"}})
    assert sqlite_harness.call("GET", f"/servers?{before}").body["servers"] == []


def test_network_data_describes_address_configuration(sqlite_harness: ComputeHarness) -> None:
    """Without DHCP or SLAAC it has the static address. The config drive is the same."""

    def make(kind: str, **body: Any) -> str:
        reply = sqlite_harness.admin("POST", f"/{kind}s", {kind: body}, prefix="/network/v2.0")
        assert reply.status == 201, reply
        return str(reply.body[kind]["id"])

    for cidr, more in (
        ("10.1.0.0/24", {}),
        ("10.2.0.0/24", {"enable_dhcp": False, "dns_nameservers": ["10.2.0.53"]}),
        ("fd00:1::/64", {"ipv6_address_mode": "slaac", "ipv6_ra_mode": "slaac"}),
        ("fd00:2::/64", {"gateway_ip": None}),
    ):
        network = make("network", name=cidr, shared=True)
        make("subnet", network_id=network, cidr=cidr, ip_version=6 if ":" in cidr else 4, **more)
        name = sqlite_harness.boot(networks=[{"uuid": network}], config_drive=True)["id"]
        port = next(
            candidate
            for candidate in sqlite_harness.networks.ports.values()
            if candidate.device_id == name
        )
        path = f"/metadata/{port.id}/openstack/latest/network_data.json"
        network_data = sqlite_harness.call("GET", path, who="service", prefix="/compute").body
        (entry,) = network_data["networks"]
        address = port.addresses[0][1]
        match cidr:
            case "10.1.0.0/24":
                assert entry["type"] == "ipv4_dhcp"
                assert "ip_address" not in entry
            case "10.2.0.0/24":
                assert (entry["type"], entry["ip_address"]) == ("ipv4", address)
                assert entry["netmask"] == "255.255.255.0"
                assert entry["routes"] == [
                    {"network": "0.0.0.0", "netmask": "0.0.0.0", "gateway": "10.2.0.1"}
                ]
                assert network_data["services"] == [{"type": "dns", "address": "10.2.0.53"}]
            case "fd00:1::/64":
                assert entry["type"] == "ipv6_slaac"
            case _:
                assert (entry["type"], entry["ip_address"]) == ("ipv6", address)
                assert entry["routes"] == []
        machine = next(
            fake.machines[name] for fake in sqlite_harness.fakes.values() if name in fake.machines
        )
        drive = machine.domain.config_drive["openstack/latest/network_data.json"]
        assert json.loads(base64.b64decode(drive)) == network_data


def test_non_bootable_first_volume_is_allowed_with_an_image(sqlite_harness: ComputeHarness) -> None:
    """The first disk must be bootable only if there is no image, as for PXE installs."""
    disk = {"source_type": "volume", "destination_type": "volume", "boot_index": 0}
    disk["uuid"] = sqlite_harness.volumes.add().id
    without_image = create_body(block_device_mapping_v2=[disk])
    del without_image["server"]["imageRef"]
    assert sqlite_harness.call("POST", "/servers", without_image).status == 400
    assert (
        sqlite_harness.call("POST", "/servers", create_body(block_device_mapping_v2=[disk])).status
        == 202
    )


def test_requested_device_names_are_replaced_by_valid_ones(sqlite_harness: ComputeHarness) -> None:
    """libvirt rejects invalid names, and the guest chooses its own names anyway."""
    disks = [
        {"source_type": "blank", "volume_size": 1, "destination_type": "volume", **more}
        for more in (
            {"device_name": "/dev/vda"},
            {"device_name": "/dev/nonsense"},
            {"disk_bus": "sata", "device_name": "vdz"},
        )
    ]
    row = sqlite_harness.boot(block_device_mapping_v2=disks, config_drive=True)
    assert row["status"] == "ACTIVE", row
    (machine,) = [
        candidate for fake in sqlite_harness.fakes.values() for candidate in fake.machines.values()
    ]
    assert sorted(disk.device for disk in machine.disks.values()) == ["sda", "vda", "vdb", "vdc"]


def test_migration_to_a_named_host_has_its_own_policy_rule(sqlite_harness: ComputeHarness) -> None:
    """A member who may migrate cannot choose the host or find out whether a host exists."""
    sqlite_harness.policy_file.parent.mkdir(exist_ok=True)
    sqlite_harness.policy_file.write_text(
        '"os_compute_api:os-migrate-server:migrate": "rule:project_member_or_admin"'
    )
    server_id = sqlite_harness.boot()["id"]
    for host in ("host1", "host2", "unknown"):
        assert sqlite_harness.act(server_id, "migrate", {"host": host}).status == 403
    assert sqlite_harness.act(server_id, "migrate").status == 202


def test_rebuild_canonicalizes_access_addresses(sqlite_harness: ComputeHarness) -> None:
    server_id = sqlite_harness.boot(accessIPv4="192.0.2.1")["id"]
    fields = {"imageRef": IMAGE, "accessIPv6": "2001:DB8:0:0::0001"}
    assert sqlite_harness.act(server_id, "rebuild", fields).status == 202
    server = sqlite_harness.show(server_id)
    assert (server["accessIPv4"], server["accessIPv6"]) == ("192.0.2.1", "2001:db8::1")


@pytest.mark.parametrize(
    ("query", "quota", "expected"),
    [
        ("", {"instances": 3}, 3),
        ("", {"cores": 2, "instances": -1}, 2),
        ("", {"ram": 1600}, 3),
        ("", {"instances": 9}, 4),
        ("", {"instances": 1}, 0),
        ("?user_id={user_id}", {"instances": 2}, 2),
    ],
)
def test_server_count_is_reduced_to_fit_the_quota(
    sqlite_harness: ComputeHarness, query: str, quota: dict[str, int], expected: int
) -> None:
    """The request fails only if `min_count` servers do not fit."""
    owner = sqlite_harness.boot()
    sqlite_harness.call("DELETE", f"/servers/{owner['id']}")
    sqlite_harness.run_until_idle()
    path = f"/os-quota-sets/{owner['tenant_id']}{query.format(user_id=owner['user_id'])}"
    assert sqlite_harness.admin("PUT", path, {"quota_set": quota}).status == 200
    server = {"name": "batch", "flavorRef": "1", "imageRef": IMAGE, "networks": "none"}
    reply = sqlite_harness.call(
        "POST", "/servers", {"server": {**server, "min_count": 2, "max_count": 4}}
    )
    assert reply.status == (202 if expected else 403)
    assert len(sqlite_harness.call("GET", "/servers").body["servers"]) == expected


@pytest.mark.parametrize(("shared", "status"), [(True, 202), (False, 403)])
def test_member_can_use_an_external_network_only_if_it_is_shared(
    sqlite_harness: ComputeHarness, *, shared: bool, status: int
) -> None:
    body = {"network": {"router:external": True, "shared": shared}}
    assert (
        sqlite_harness.admin("PUT", f"/networks/{NETWORK}", body, prefix="/network/v2.0").status
        == 200
    )
    reply = sqlite_harness.call("POST", "/servers", create_body(networks=[{"uuid": NETWORK}]))
    assert reply.status == status
