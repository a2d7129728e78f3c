"""The provisioning state table, and the validation of `driver_info`."""

from __future__ import annotations

import pytest

from core.errors import Refused
from ringstack.services.baremetal import states
from ringstack.services.baremetal.drivers.catalog import DRIVERS


def test_every_failure_state_has_an_exit() -> None:
    sources = {source for _, source in states.TRANSITIONS}
    assert {phase.failed for phase in states.PHASES.values()} <= sources


def test_no_verb_interrupts_a_running_job() -> None:
    assert not {source for _, source in states.TRANSITIONS} & states.PHASES.keys()


def test_only_cleaning_leads_to_available() -> None:
    for transition in states.TRANSITIONS.values():
        assert transition.state != states.AVAILABLE
        if transition.target == states.AVAILABLE:
            assert transition.state in {states.CLEANING, states.DELETING}


@pytest.mark.parametrize(
    ("driver", "driver_info"),
    [
        ("ipmi", {}),
        ("ipmi", {"ipmi_address": "-oProxy"}),
        ("ipmi", {"ipmi_address": "bmc", "ipmi_port": [623]}),
        ("ipmi", {"ipmi_address": "bmc", "ipmi_password": "p" * 21}),
        ("redfish", {}),
        ("redfish", {"redfish_address": "file:///etc/passwd"}),
        ("redfish", {"redfish_address": "https://user:password@bmc"}),
        ("redfish", {"redfish_address": "bmc", "redfish_system_id": "https://other/1"}),
    ],
)
def test_invalid_driver_info_is_rejected(driver: str, driver_info: dict[str, object]) -> None:
    with pytest.raises(Refused):
        DRIVERS[driver].controller(driver_info)
