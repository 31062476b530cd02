# SPDX-License-Identifier: Apache-2.0
"""Servers such as gunicorn import the application, and then fork."""

import os
import subprocess
import sys
from concurrent.futures import Future
from unittest import mock

import grpc
import pytest
from cluster import PATIENCE, ROOT, Cluster, wait_for

import hastate
from hastate import _pool

PROGRAM = """
import os, signal, sys, hastate
client = hastate.Client(sys.argv[1], timeout=int(sys.argv[2]))

def write_in_child():
    if os.fork() == 0:
        signal.alarm(int(sys.argv[2]))
        try:
            with client:
                print(client.sessions().put("a", b"") > 0, flush=True)
        except hastate.Error as error:
            print(error, flush=True)
        os._exit(0)
    os.wait()

write_in_child()
client.sessions().put("a", b"")
write_in_child()
"""


def test_only_an_unused_client_survives_a_fork(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        command = [sys.executable, "-c", PROGRAM, cluster.endpoints[0], str(PATIENCE)]
        env = os.environ | {"PYTHONPATH": str(ROOT / "src"), "GRPC_ENABLE_FORK_SUPPORT": "0"}
        unused, used = subprocess.check_output(command, env=env, text=True).splitlines()
    assert unused == "True"
    assert "used before a fork" in used


def test_timeout_holds_when_grpc_never_completes_a_call(monkeypatch):
    """This happens to a new client in the child of a process that has used gRPC."""

    class Stuck(Future):
        def result(self):
            assert self.cancelled()
            raise grpc.FutureCancelledError

    channel = mock.Mock()
    channel.unary_unary().future.side_effect = lambda *_, **__: Stuck()
    monkeypatch.setattr(grpc, "insecure_channel", lambda *_: channel)
    monkeypatch.setattr(_pool, "DEADLINE_GRACE", 0)
    with hastate.Client("localhost:1") as client:

        def names_the_cause():
            with pytest.raises(hastate.Unavailable) as error:
                client.sessions().get("a", timeout=0.05)
            return "forked" in str(error.value)

        wait_for(names_the_cause)
