"""A server from the form to its end, on a machine that runs guests."""

from __future__ import annotations

import pytest

from tests.dashboard.test_machines import until
from tests.dashboard.visitor import Visitor
from tests.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_a_server_by_the_console_alone(guests: RunningCloud) -> None:
    """It starts, is reached from outside, has a screen and a disk more, stops, starts and goes."""
    visitor = Visitor(guests)
    visitor.log_in("admin", guests.env["OS_PASSWORD"])
    form = visitor.get("/console/servers/new")
    fields = {
        name: form.values(f"//select[@name='{name}']/option[text()='{text}']/@value")[0]
        for name, text in {"image": "guest", "network": "private"}.items()
    }
    fields["flavor"] = form.values("//option[starts-with(text(), 'tiny')]/@value")[0]
    fields["outside"] = form.values("//select[@name='outside']/option/@value")[1]
    place = visitor.post("/console/servers", name="web", **fields).path
    running = until(lambda: visitor.get(place), "Running")
    assert "172.24." in running.main
    assert "Reachable from outside" not in running.main
    assert "console.js" in visitor.get(f"{place}/screen").text
    image = visitor.post(f"{place}/image", name="web as it is").path
    assert "Start a server" in until(lambda: visitor.get(image), "Ready").main
    visitor.post("/console/volumes", name="data", size="1")
    page = until(lambda: visitor.get("/console/volumes"), "data available")
    [data] = page.values("//tr[contains(., 'data')]//input[@name='volume']/@value")
    server = place.rpartition("/")[2]
    visitor.post(f"/console/volume/{data}/attach", server=server)
    until(lambda: visitor.get("/console/volumes"), "data in-use")
    visitor.post(f"/console/volume/{data}/detach", server=server)
    until(lambda: visitor.get("/console/volumes"), "data available")
    visitor.post(f"{place}/stop")
    until(lambda: visitor.get(place), "Stopped")
    visitor.post(f"{place}/start")
    until(lambda: visitor.get(place), "Running")
    visitor.post("/console/servers/delete", server=[server], sure="yes")
    until(lambda: visitor.get("/console/servers"), "No servers")
