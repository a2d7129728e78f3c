"""What things cost, in `DATA/policy/prices.yaml`: prices by the hour, each list from a date on. Pure but for `load`.

```yaml
currency: EUR
prices:
  - from: 2026-01-01
    server: {tiny: 0.0052, "*": 0.02}     # by flavor; `*` is any other
    volume: {"*": 0.00008}                # per GiB, by type
    snapshot: {"*": 0.00004}              # per GiB, by the volume's type
    image: 0.00003                        # per GiB
    floating_ip: 0.004
```
"""

from __future__ import annotations

import datetime as dt
import itertools
import re
from collections.abc import Mapping, Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from core.errors import Refused
from core.sql.rows import Row
from meterd.accounting.billable_resources import KINDS
from meterd.collection.yaml_lines import read
from meterd.metrics.fault import wrong_value
from meterd.metrics.validators import Path as Place
from meterd.metrics.validators import fields, listed, mapping, text

FILE = "prices.yaml"
HOUR_US = 3_600_000_000
LISTS_MAX = 1000
PRODUCTS_MAX = 10_000
ANY = "*"
PRICE = re.compile(r"\d{1,12}(\.\d{1,18})?", re.ASCII)
UNITS: Mapping[str, tuple[str, int]] = {  # what a price is for, and how much of a quantity that is
    "server": ("hour", 1),
    "volume": ("GiB-hour", 1),
    "snapshot": ("GiB-hour", 1),
    "image": ("GiB-hour", 1 << 30),
    "floating_ip": ("hour", 1),
}
assert UNITS.keys() == KINDS.keys()


class PriceList(NamedTuple):
    """Prices from an instant on, by kind and product."""

    start_us: int
    prices: Mapping[str, Mapping[str, Fraction]]

    def of(self, kind: str, product: str) -> Fraction | None:
        """What a unit costs for an hour; None when nobody has said."""
        known = self.prices.get(kind, {})
        return known.get(product, known.get(ANY))


class Prices(NamedTuple):
    """All lists, the oldest first."""

    currency: str
    lists: Sequence[PriceList]


class Charge(NamedTuple):
    """A time in which a thing had one price."""

    start_us: int
    end_us: int
    price: Fraction | None
    cost: Fraction


NOTHING = Prices("", ())


def _price(value: Any, place: Place = ()) -> Fraction:
    """Numbers are as they were written: see `_Loader`."""
    if not isinstance(value, str) or not PRICE.fullmatch(value):
        raise wrong_value("expected a price", place)
    return Fraction(value)


def _by_product(value: Any, place: Place = ()) -> dict[str, Fraction]:
    if not isinstance(value, dict):
        return {ANY: _price(value, place)}
    found: dict[str, Fraction] = mapping(text(255, 1), _price, PRODUCTS_MAX)(value, place)
    return found


def _date(value: Any, place: Place = ()) -> int:
    """Midnight in UTC, or an instant with its zone."""
    try:
        found = dt.datetime.fromisoformat(value if isinstance(value, str) else "")
    except ValueError:
        raise wrong_value("expected a date", place) from None
    if found.tzinfo is None:
        found = found.replace(tzinfo=dt.UTC)
    return (found - dt.datetime(1970, 1, 1, tzinfo=dt.UTC)) // dt.timedelta(microseconds=1)


CHECK = fields(
    {
        "currency": text(3, 3),
        "prices": listed(
            fields({"from": _date, **dict.fromkeys(UNITS, _by_product)}, ("from",)), most=LISTS_MAX
        ),
    },
    ("currency", "prices"),
)


class _Loader(yaml.SafeLoader):  # type: ignore[misc]
    """Numbers and dates stay texts: 0.1 is a tenth, not the nearest number that a processor has."""


_Loader.yaml_implicit_resolvers = {
    sign: [one for one in several if one[0].rpartition(":")[2] in {"null", "bool", "merge"}]
    for sign, several in yaml.SafeLoader.yaml_implicit_resolvers.items()
}


def prices_of(written: str) -> Prices:
    """Prices as they are written. Raises Refused, with the line."""
    given = read(written, CHECK, _Loader)
    lists = [
        PriceList(one["from"], {name: one[name] for name in one if name != "from"})
        for one in given["prices"]
    ]
    return Prices(given["currency"], sorted(lists, key=lambda one: one.start_us))


def load(directory: Path | None) -> Prices:
    """The prices of an installation; none when nobody has written any. Raises Refused."""
    try:
        written = "" if directory is None else (directory / FILE).read_text("utf-8")
    except FileNotFoundError:
        return NOTHING
    except (OSError, UnicodeDecodeError) as error:
        raise Refused("BadPrices", f"{FILE}: {error}") from None
    try:
        return prices_of(written) if written else NOTHING
    except Refused as error:
        raise Refused("BadPrices", f"{FILE}, {error.message}") from None


def charges(row: Row, start_us: int, end_us: int, prices: Prices) -> list[Charge]:
    """What a row of usage costs between two instants, exactly: one charge for each price that it had."""
    start_us = max(start_us, row["start_us"])
    end_us = min(end_us, end_us if row["end_us"] is None else row["end_us"])
    changes = [one.start_us for one in prices.lists if start_us < one.start_us < end_us]
    edges = [start_us, *changes, end_us] if start_us < end_us else []
    found = []
    for first, last in itertools.pairwise(edges):
        now = next((one for one in reversed(prices.lists) if one.start_us <= first), None)
        price = None if now is None else now.of(row["kind"], row["product"])
        units = Fraction((last - first) * row["quantity"], HOUR_US * UNITS[row["kind"]][1])
        found.append(Charge(first, last, price, units * (price or 0)))
    return found
