"""Hourly prices from `DATA/policy/prices.yaml`.

Only `load` performs I/O.

The file has a `currency`, such as `EUR`, and a list `prices`. Each entry of the list has these
keys:

- `from: 2026-01-01`: the date from which the entry applies.
- `server: {tiny: 0.0052, "*": 0.02}`: by flavor; `*` matches any other.
- `volume: {"*": 0.00008}`: per GiB, by volume type.
- `snapshot: {"*": 0.00004}`: per GiB, by the volume's type.
- `image: 0.00003`: per GiB.
- `floating_ip: 0.004`: per address.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from core.errors import Refused
from core.timestamps import parse_time
from ringstack.services.telemetry.accounting.billable_resources import KINDS
from ringstack.services.telemetry.metrics.fault import invalid_value
from ringstack.services.telemetry.metrics.validators import Path as ValuePath
from ringstack.services.telemetry.metrics.validators import fields, list_of, mapping, text
from ringstack.services.telemetry.tables.usage import UsageRow
from ringstack.services.telemetry.yaml_lines import read

FILE = "prices.yaml"
HOUR_US = 3_600_000_000
LISTS_MAX = 1000
PRODUCTS_MAX = 10_000
ANY = "*"
PRICE = re.compile(r"\d{1,12}(\.\d{1,18})?", re.ASCII)
# Each type's pricing unit, and the quantity that makes up one unit.
UNITS: Mapping[str, tuple[str, int]] = {
    "server": ("hour", 1),
    "volume": ("GiB-hour", 1),
    "snapshot": ("GiB-hour", 1),
    "image": ("GiB-hour", 1 << 30),
    "floating_ip": ("hour", 1),
}
assert UNITS.keys() == KINDS.keys()


class PriceList(NamedTuple):
    """Prices by resource type and product, valid from `start_us`."""

    start_us: int
    prices: Mapping[str, Mapping[str, Fraction]]

    def unit_price(self, kind: str, product: str) -> Fraction | None:
        """Return the hourly price of one unit, or None if no price is configured."""
        product_prices = self.prices.get(kind, {})
        return product_prices.get(product, product_prices.get(ANY))


class Prices(NamedTuple):
    """Currency and all price lists, oldest first."""

    currency: str
    lists: Sequence[PriceList]


class Charge(NamedTuple):
    """Cost of a resource over a period with a single price."""

    start_us: int
    end_us: int
    price: Fraction | None
    cost: Fraction


NO_PRICES = Prices("", ())


def _price(value: Any, path: ValuePath = ()) -> Fraction:
    """Parse a price exactly. `_Loader` leaves numbers as strings."""
    if not isinstance(value, str) or not PRICE.fullmatch(value):
        raise invalid_value("expected a price", path)
    return Fraction(value)


def _by_product(value: Any, path: ValuePath = ()) -> dict[str, Fraction]:
    if not isinstance(value, dict):
        return {ANY: _price(value, path)}
    return mapping(text(255, 1), _price, PRODUCTS_MAX)(value, path)


def _date(value: Any, path: ValuePath = ()) -> int:
    """Parse a date (midnight UTC) or a timestamp into microseconds since 1970 UTC."""
    if (time_us := parse_time(value)) is None:
        raise invalid_value("expected a date", path)
    return time_us


PRICE_LIST = fields({"from": _date, **dict.fromkeys(UNITS, _by_product)}, ("from",))
FILE_SCHEMA = fields(
    {"currency": text(3, 3), "prices": list_of(PRICE_LIST, max_items=LISTS_MAX)},
    ("currency", "prices"),
)


class _Loader(yaml.SafeLoader):  # type: ignore[misc]
    """YAML loader that leaves numbers and dates as strings, so that 0.1 is exact."""


_Loader.yaml_implicit_resolvers = {
    sign: [pair for pair in resolvers if pair[0].rpartition(":")[2] in {"null", "bool", "merge"}]
    for sign, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}


def parse_prices(source: str) -> Prices:
    """Parse a price file, or raise Refused with the line number of the error."""
    document = read(source, FILE_SCHEMA, _Loader)
    lists = [
        PriceList(entry["from"], {name: entry[name] for name in entry if name != "from"})
        for entry in document["prices"]
    ]
    return Prices(document["currency"], sorted(lists, key=lambda price_list: price_list.start_us))


def load(directory: Path | None) -> Prices:
    """Load the installation's prices, which are empty if there is no price file.

    Raises:
        Refused: The file is unreadable or invalid.
    """
    try:
        source = "" if directory is None else (directory / FILE).read_text("utf-8")
    except FileNotFoundError:
        return NO_PRICES
    except (OSError, UnicodeDecodeError) as error:
        raise Refused("BadPrices", f"{FILE}: {error}") from None
    try:
        return parse_prices(source) if source else NO_PRICES
    except Refused as error:
        raise Refused("BadPrices", f"{FILE}, {error.message}") from None


def charges(row: UsageRow, start_us: int, end_us: int, prices: Prices) -> list[Charge]:
    """Return a usage row's exact charges within a period, one per price in effect."""
    start_us = max(start_us, row["start_us"])
    end_us = min(end_us, end_us if row["end_us"] is None else row["end_us"])
    changes = [entry.start_us for entry in prices.lists if start_us < entry.start_us < end_us]
    edges = [start_us, *changes, end_us] if start_us < end_us else []
    period_charges = []
    for first, last in itertools.pairwise(edges):
        started = [entry for entry in prices.lists if entry.start_us <= first]
        price = started[-1].unit_price(row["kind"], row["product"]) if started else None
        units = Fraction((last - first) * row["quantity"], HOUR_US * UNITS[row["kind"]][1])
        period_charges.append(Charge(first, last, price, units * (price or 0)))
    return period_charges
