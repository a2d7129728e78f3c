"""Tests of exporting usage as CSV."""

from __future__ import annotations

from typing import Any

import pytest

from core.errors import Refused
from ringstack.cli.services.usage import parse_month, row_of, write_csv
from ringstack.services.telemetry.accounting.focus import focus_row

ITEM: dict[str, Any] = {
    "kind": "image",
    "id": "i",
    "name": "tiny",
    "product": "",
    "quantity": 1 << 29,
    "project_id": "p",
    "project_name": "demo",
    "details": {},
    "unit": "GiB-hour",
    "start": "2026-12-01T00:00:00.5+00:00",
    "end": "2026-12-01T02:00:00.5+00:00",
    "seconds": "7200",
    "price": "0.1",
    "cost": "0.1",
}


def test_a_month_ends_where_the_next_begins() -> None:
    start, end = parse_month("2026-12")
    assert (start.isoformat()[:10], end.isoformat()[:10]) == ("2026-12-01", "2027-01-01")


@pytest.mark.parametrize("written", ["2026", "2026-13", "9999-12", "x"])
def test_invalid_month_is_rejected(written: str) -> None:
    with pytest.raises(Refused):
        parse_month(written)


def test_focus_has_quantities_in_the_unit_of_the_price() -> None:
    row = focus_row(ITEM, currency="EUR", period=("a", "b"), region="r")
    assert (row["ConsumedQuantity"], row["ConsumedUnit"]) == ("1", "GiB-Hours")
    assert (row["BilledCost"], row["BillingCurrency"]) == ("0.1", "EUR")
    assert row["ChargePeriodStart"] == "2026-12-01T00:00:00Z"


def test_native_format_has_quantities_in_the_price_unit() -> None:
    assert row_of(ITEM, "EUR")["quantity"] == "0.5"
    assert row_of({**ITEM, "kind": "volume", "quantity": 3}, "EUR")["quantity"] == "3"


def test_csv_output_escapes_spreadsheet_formulas(capsys: pytest.CaptureFixture[str]) -> None:
    write_csv([{"name": "=1+1", "cost": "1"}])
    assert capsys.readouterr().out.split() == ["name,cost", "'=1+1,1"]
