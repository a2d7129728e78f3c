"""The HTTPS certificate of a node that has just joined, and the warnings about its settings."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from core.installation import Installation
from ringstack.apid.operate.shared_settings_checks import check_shared_settings
from ringstack.noded import wire
from ringstack.noded.cluster_state.settings.items import CERTIFICATE
from ringstack.settings.desired import DesiredSettings


def inherit_certificate(desired: DesiredSettings, response: wire.JoinResponse) -> None:
    """Serve the certificate that all nodes share, if the cloud uses it and this node has none."""
    installation = desired.installation
    config, is_shared = installation.config(), (installation.data / CERTIFICATE).exists()
    is_used = is_shared and response.https_certificate == CERTIFICATE
    if is_used and not installation.has_operator_certificate(config):
        files = {"certificate": CERTIFICATE, "certificate_key": CERTIFICATE}
        desired.add_options(dict(files))
        installation.write_config(msgspec.structs.replace(config, **files))


def inheritance_warnings(installation: Installation, response: wire.JoinResponse) -> Iterator[str]:
    """Yield each way in which the new node's settings differ from the cloud's or from its file."""
    if not response.shared_items:
        yield (
            "this node has inherited no settings, such as `tls`, because the cloud still runs an "
            "older release: upgrade all nodes, and then run `ringstack doctor`"
        )
        return
    for finding in check_shared_settings(installation):
        if finding.note or not finding.good:
            yield finding.text
    has_own = installation.has_operator_certificate(installation.config())
    if response.https_certificate and not has_own:
        yield (
            "the cloud serves HTTPS with a certificate that you supplied, but this node uses one "
            "from the cloud's own CA: give it a certificate too (see docs/operations/https.md)"
        )
