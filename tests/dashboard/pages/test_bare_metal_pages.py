"""Tests of the pages for bare-metal nodes, on an in-process control plane."""

from __future__ import annotations

from core.json_types import JsonObject
from tests.dashboard.bare_metal_resources import enroll_node
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser


def test_life_of_a_node(private_harness: ConsoleHarness) -> None:
    admin, url = ConsoleUser(private_harness), "/console/machine/rack1"
    assert "No bare-metal nodes yet" in admin.get("/console/machines").main
    enroll_node(admin.post, "other", 1)
    page = admin.get("/console/machine/other")
    assert "https://192.0.2.1" in page.main
    assert "52:54:00:12:34:01" in page.main
    assert "controller-secret" not in page.text
    fields = {"name": "rack1", "driver": "redfish", "password": "controller-secret"}
    page = admin.post("/console/machines", mac="52:54:00:12:34:01", **fields)
    assert (page.status, "already exists" in page.main) == (400, True)
    assert "controller-secret" not in page.text
    assert admin.get(url).status == 404

    admin.post("/console/machines", name="rack1", driver="fake-hardware")
    admin.post(f"{url}/manage")
    admin.until(url, "Manageable")
    assert "erases all disks" in admin.post(f"{url}/provide").main
    admin.post(f"{url}/provide", sure="yes")
    admin.until(url, "Available")
    assert admin.post(f"{url}/inspect").status == 400
    assert "Replacing a fan" in admin.post(f"{url}/maintenance", reason="Replacing a fan").main
    assert "Maintenance" in admin.get("/console/machines").main
    admin.post(f"{url}/end-maintenance")
    assert admin.post(f"{url}/power-on").values("//header[h2='Power']/span/text()") == ["On"]
    [port] = admin.post(f"{url}/add-port", mac="52:54:00:12:34:02").values(
        "//*[@name='port']/@value"
    )
    assert "No ports yet" in admin.post(f"{url}/delete-port", port=port, sure="yes").main
    assert "from enroll to verifying" in admin.get(f"{url}/history").main
    assert "no inventory yet" in admin.get(f"{url}/inventory").main
    assert "rack1" not in admin.post(f"{url}/delete", sure="yes").main
    assert ConsoleUser(private_harness, "demo", "demo").get("/console/machine/other").status >= 400


def test_page_of_a_bare_metal_server_offers_only_supported_actions(
    private_harness: ConsoleHarness,
) -> None:
    admin = ConsoleUser(private_harness)

    def create(path: str, body: JsonObject) -> JsonObject:
        reply = private_harness.call_api(admin, "POST", path, body)
        assert reply.status < 300, reply
        return dict(reply.body)

    flavor = {"id": "metal", "name": "metal", "vcpus": 1, "ram": 512, "disk": 1}
    create("/compute/v2.1/flavors", {"flavor": flavor})
    specs = {"resources:CUSTOM_SMALL": "1", "resources:VCPU": "0"}
    create("/compute/v2.1/flavors/metal/os-extra_specs", {"extra_specs": specs})
    image = admin.post("/console/images", name="disk", format="raw").path
    assert admin.put(f"{image}/file", bytes(512)).status == 204
    image_id = image.rpartition("/")[2]
    fields = {"name": "one", "flavorRef": "metal", "imageRef": image_id}
    server_id = create("/compute/v2.1/servers", {"server": fields})["server"]["id"]
    page = admin.get(f"/console/server/{server_id}")
    assert "not filtered" in page.main
    assert "evacuation" not in page.main
    assert page.values("//*[@aria-label='This server']//a/text()") == [
        "Overview",
        "History",
        "Rebuild",
    ]
