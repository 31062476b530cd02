# SPDX-License-Identifier: Apache-2.0
"""Servers such as gunicorn import the application, and then fork."""

import os
import subprocess
import sys

from cluster import PATIENCE, ROOT, Cluster

PROGRAM = """
import os, signal, sys, hastate
sessions = hastate.Client(sys.argv[1], timeout=int(sys.argv[2])).sessions()

def write(text):
    sessions.put("a", text.encode())
    print(sessions.get("a").value.decode(), flush=True)

def write_in_child(text):
    if os.fork() == 0:
        signal.alarm(int(sys.argv[2]))
        write(text)
        os._exit(0)
    os.wait()

write_in_child("unused")
write("parent")
write_in_child("used")
write("again")
"""


def test_a_client_survives_a_fork(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        command = [sys.executable, "-c", PROGRAM, cluster.endpoints[0], str(PATIENCE)]
        output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(ROOT / "src")}, text=True)
    # With its parent's client ID, a child's write would be taken for a retry.
    assert output.split() == ["unused", "parent", "used", "again"]
