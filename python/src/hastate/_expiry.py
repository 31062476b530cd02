# SPDX-License-Identifier: Apache-2.0
"""Names a client certificate that has expired."""

from __future__ import annotations

import base64
import re
from datetime import datetime, timezone

from ._errors import InvalidArgument
from ._target import TLS, _pem

# The standard library cannot parse a certificate. In DER, its validity is the first pair of times.
_TIME = rb"(?:\x17\x0d(\d{12})Z|\x18\x0f(\d{14})Z)"
_VALIDITY = re.compile(_TIME + _TIME)
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)")


def expiry_of(tls: TLS) -> str:
    """Returns a message if the client's certificate has expired, and otherwise an empty string."""
    try:
        block = _CERTIFICATE.search(_pem(tls.cert, "CERTIFICATE") or b"")
        validity = _VALIDITY.search(base64.b64decode(block[1])) if block else None
        if not validity:
            return ""
        digits = validity[4] or b"20" + validity[3]
        end = datetime.strptime(digits.decode(), "%Y%m%d%H%M%S").replace(tzinfo=timezone.utc)
    except (InvalidArgument, ValueError):  # the caller has another error to report
        return ""
    if end >= datetime.now(timezone.utc):
        return ""
    return f"the certificate {tls.cert} expired on {end:%Y-%m-%dT%H:%M:%SZ}, so renew it"
