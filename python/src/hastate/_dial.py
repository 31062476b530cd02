# SPDX-License-Identifier: Apache-2.0
"""Opens sockets. It blocks, as the lookup of a name does, so it runs in a short-lived thread."""

from __future__ import annotations

import random
import socket

CONNECT_TIMEOUT = 10.0


def host_of(address: str) -> str:
    """Returns the name that the certificate of an endpoint must have."""
    if address.startswith("unix:"):
        return "localhost"
    return address.removeprefix("dns:///").rpartition(":")[0].strip("[]")


def dial(address: str) -> socket.socket:
    if address.startswith("unix:"):
        return _connect(socket.AF_UNIX, address.removeprefix("unix:").removeprefix("//"))
    choices = socket.getaddrinfo(host_of(address), int(address.rpartition(":")[2]), type=socket.SOCK_STREAM)
    random.shuffle(choices)  # a name may stand for several nodes, of which the first hangs
    failure = OSError("the name has no address")
    for family, _, _, _, target in choices:
        try:
            return _connect(family, target)
        except OSError as error:
            failure = error
    raise failure


def _connect(family: int, target: str | tuple[object, ...]) -> socket.socket:
    sock = socket.socket(family)
    try:
        sock.settimeout(CONNECT_TIMEOUT)
        sock.connect(target)
        if not isinstance(target, str):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except OSError:
        sock.close()
        raise
    return sock
