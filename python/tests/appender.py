# SPDX-License-Identifier: Apache-2.0
"""A server that appends under its latest lease for each line of its input, without checking that lease."""

import os
import sys

import hastate

leases = []
with hastate.Client(timeout=60) as client:
    instance = hastate.Instance(client, os.environ["HASTATE_LISTEN"])
    instance.on_promote(leases.append)
    with instance:
        for line in sys.stdin:
            epoch, offset, data = line.split()
            lease = next(lease for lease in reversed(leases) if lease.epoch == int(epoch))
            try:
                print(lease.sessions.append("log", data.encode(), offset=int(offset)), flush=True)
            except hastate.Error as error:
                print(type(error).__name__, "ended" if lease.ended else "running", flush=True)
