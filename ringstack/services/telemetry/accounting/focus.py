"""Export of usage in FOCUS 1.0, the cross-cloud billing format for cost tools. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from typing import Any

import msgspec

CATEGORIES = {
    "server": ("Compute", "Servers", "Virtual Machine"),
    "volume": ("Storage", "Volumes", "Volume"),
    "snapshot": ("Storage", "Volumes", "Snapshot"),
    "image": ("Storage", "Images", "Image"),
    "floating_ip": ("Networking", "Networks", "Floating IP"),
}
HOUR_S = 3600


def _time(timestamp: str) -> str:
    """Truncate a UTC timestamp to whole seconds, as FOCUS requires."""
    return f"{timestamp[:19]}Z"


GIB = 1 << 30


def quantity_of(charge: Mapping[str, Any]) -> Decimal:
    """Return a `/v1/usage` charge's quantity in pricing units (GiB for images)."""
    return Decimal(charge["quantity"]) / (GIB if charge["kind"] == "image" else 1)


def focus_row(
    charge: Mapping[str, Any], *, currency: str, period: tuple[str, str], region: str
) -> dict[str, str]:
    """Convert a `/v1/usage` charge to a FOCUS row. `period` is the billing period."""
    category, service, kind = CATEGORIES[charge["kind"]]
    units = f"{(Decimal(charge['seconds']) * quantity_of(charge) / HOUR_S).normalize():f}"
    unit = "GiB-Hours" if charge["unit"] == "GiB-hour" else "Hours"
    product = charge["product"] or charge["kind"]
    costs = dict.fromkeys(
        ("BilledCost", "ContractedCost", "EffectiveCost", "ListCost"), charge["cost"]
    )
    return {
        "AvailabilityZone": "",
        **costs,
        "BillingAccountId": charge["project_id"],
        "BillingAccountName": charge["project_name"],
        "BillingCurrency": currency,
        "BillingPeriodStart": _time(period[0]),
        "BillingPeriodEnd": _time(period[1]),
        "ChargeCategory": "Usage",
        "ChargeClass": "",
        "ChargeDescription": f"{kind} {product}, {charge['unit']}",
        "ChargeFrequency": "Usage-Based",
        "ChargePeriodStart": _time(charge["start"]),
        "ChargePeriodEnd": _time(charge["end"]),
        "ConsumedQuantity": units,
        "ConsumedUnit": unit,
        "ContractedUnitPrice": charge["price"] or "",
        "InvoiceIssuerName": "Ringstack",
        "ListUnitPrice": charge["price"] or "",
        "PricingCategory": "Standard" if charge["price"] is not None else "Other",
        "PricingQuantity": units,
        "PricingUnit": unit,
        "ProviderName": "Ringstack",
        "PublisherName": "Ringstack",
        "RegionId": region,
        "RegionName": region,
        "ResourceId": charge["id"],
        "ResourceName": charge["name"],
        "ResourceType": kind,
        "ServiceCategory": category,
        "ServiceName": service,
        "SkuId": f"{charge['kind']}/{charge['product']}",
        "SkuPriceId": f"{charge['kind']}/{charge['product']}/{charge['price'] or ''}",
        "SubAccountId": charge["project_id"],
        "SubAccountName": charge["project_name"],
        "Tags": msgspec.json.encode(charge["details"]).decode(),
    }
