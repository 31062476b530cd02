# SPDX-License-Identifier: Apache-2.0
"""Runs real hanode processes on loopback."""

import contextlib
import os
import random
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import hastate

ROOT = Path(__file__).resolve().parent.parent
BIN = Path(os.environ.get("HASTATE_BIN", ROOT.parent / "bin"))
PATIENCE = 60  # seconds; only a failing test waits this long
# Below the ephemeral ports, which an outgoing connection could take while a node is down.
_ports = iter(random.sample(range(10_000, 32_000), 5000))


def free_address():
    for port in _ports:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return f"127.0.0.1:{port}"
    raise AssertionError("no free port")


def wait_for(condition, *tolerated):
    deadline, last = time.monotonic() + PATIENCE, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except tolerated as error:
            last = error
        time.sleep(0.02)
    raise AssertionError(f"timed out waiting for {condition}; last error: {last!r}")


def hactl(*args):
    result = subprocess.run([BIN / "hactl", *map(str, args)], capture_output=True, text=True, timeout=PATIENCE)
    assert result.returncode == 0, result.stderr
    return result.stdout


class Host:
    """A node and, optionally, the Python server beside it."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.address, self.control, self.http, self.gate = (free_address() for _ in range(4))
        self.processes = []

    def start(self):
        cluster = self.cluster
        flags = ["--node-id", self.name, "--data-dir", cluster.directory / self.name, "--listen", self.address]
        flags += ["--http-listen", "", "--bootstrap-expect", len(cluster.hosts), "--join", ",".join(cluster.endpoints)]
        if program := cluster.server and cluster.server(self):
            flags += ["--instance-kind", "grpc", "--instance-target", self.control, "--instance-address", self.http]
        if cluster.server:
            flags += ["--gate-listen", self.gate]
        env = os.environ | {
            "PYTHONPATH": str(ROOT / "src"),
            "HACTL_ENDPOINTS": ",".join(cluster.endpoints),
            "HASTATE_LISTEN": self.control,
        }
        with open(cluster.directory / f"{self.name}.log", "ab") as log:
            node = [str(word) for word in (BIN / "hanode", "run", *flags, *cluster.flags)]
            self.processes = [subprocess.Popen(node, stdout=log, stderr=log)]
            if program:
                self.server = cluster.launch(program, env, log)
                self.processes.append(self.server)

    def signal(self, number):
        for process in self.processes:
            process.send_signal(number)

    def kill(self):
        self.signal(signal.SIGKILL)
        while self.processes:
            self.processes.pop().communicate()

    @contextlib.contextmanager
    def paused(self):
        self.signal(signal.SIGSTOP)
        for process in self.processes:
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        try:
            yield
        finally:
            self.signal(signal.SIGCONT)


class Cluster:
    def __init__(self, directory, size=3, server=None, flags=()):
        self.directory, self.server, self.flags = directory, server, flags
        self.hosts = [Host(self, f"n{i + 1}") for i in range(size)]
        self.endpoints = [host.address for host in self.hosts]
        directory.mkdir(exist_ok=True)

    def launch(self, program, env, log):
        pipe = subprocess.PIPE
        return subprocess.Popen([sys.executable, *program], stdin=pipe, stdout=pipe, stderr=log, env=env, text=True)

    def client(self, kind=hastate.Client, **options):
        return kind(self.endpoints, **{"timeout": PATIENCE} | options)

    def host(self, name):
        return next(host for host in self.hosts if host.name == name)

    def hactl(self, *args):
        return hactl("--endpoints", ",".join(self.endpoints), *args)

    def __enter__(self):
        for host in self.hosts:
            host.start()
        return self

    def __exit__(self, failure, *_):
        for host in self.hosts:
            host.kill()
            if failure:
                print(host.name, (self.directory / f"{host.name}.log").read_text()[-4000:])
