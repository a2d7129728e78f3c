"""Links that grant read access to one object for a chosen time.

A link is a presigned URL, so it has the permissions of its user and ends with the user's access
key. A Swift temporary URL would keep working after the user has left the project.
"""

from __future__ import annotations

import datetime as dt
from typing import NamedTuple

from core.aws.s3_signature import Account, path_of, signed_url_v2
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.storage.presigning import presigned_get_url
from ringstack.dashboard.request_context import PageRequest

UNITS_S = {"minutes": 60, "hours": 3600, "days": 86_400, "years": 365 * 86_400}
VERSION_4_LIFE_MAX_S = 7 * UNITS_S["days"]
YEARS_MAX = 100


class ShareForm(NamedTuple):
    """Values of the form, and either the new link or an error message.

    `expires` is ISO 8601 in UTC without a zone.
    """

    duration: str = "1"
    unit: str = "hours"
    life_s: int = 3600
    url: str = ""
    expires: str = ""
    access_key: str = ""
    message: str = ""

    @property
    def needs_version_2(self) -> bool:
        """True if the link lasts longer than Signature Version 4 allows."""
        return self.life_s > VERSION_4_LIFE_MAX_S


def create_link(context: PageRequest, account: Account, name: str) -> ShareForm:
    """Sign a link to an object for the time in the form fields `duration` and `unit`."""
    form = ShareForm(context.field("duration"), context.field("unit"))
    life_s = int(form.duration) * UNITS_S.get(form.unit, 0) if is_number(form.duration) else 0
    if not 0 < life_s <= YEARS_MAX * UNITS_S["years"]:
        return form._replace(message=f"Enter a whole number, from 1 minute to {YEARS_MAX} years.")
    form, bucket = form._replace(life_s=life_s), context.path_params["bucket"]
    expires_s = context.console.env.wall_us() // 1_000_000 + life_s
    if form.needs_version_2:
        path = path_of(bucket, name)
        url = signed_url_v2(account, context.object_site, path, expires_s=expires_s)
    else:
        url = presigned_get_url(context, account, bucket, name, life_s)
    expires = f"{dt.datetime.fromtimestamp(expires_s, dt.UTC):%Y-%m-%dT%H:%M:%S}"
    return form._replace(url=url, expires=expires, access_key=account.access_key)
