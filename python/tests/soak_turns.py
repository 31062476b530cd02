# SPDX-License-Identifier: Apache-2.0
"""`make test-turns`: real agents on llama.cpp take turns while their primary is killed, frozen and moved.

The clients neither retry nor send keys. No request may fail, and each history must be what its client has seen.
"""

import argparse
import collections
import json
import multiprocessing
import os
import random
import re
import runpy
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, ROOT, Cluster, free_address, wait_for

import hastate

CHATS = [f"{framework}/{user}" for framework in ("langgraph", "agents") for user in ("ann", "bob")]
LIBRARIES = ["agents", "fastapi", "langchain_openai", "langgraph.graph", "openai.resources", "uvicorn", "hastate"]
FAULTS = ["kill the server", "freeze the server", "switchover", "kill the host", "freeze the host"]


def serve(program, env):
    os.environ.update(env)
    sys.argv = list(map(str, program))
    runpy.run_path(sys.argv[0])


class ForkedServer(multiprocessing.get_context("forkserver").Process):
    """Starts with the frameworks loaded, whose import would take most of the test's time."""

    def send_signal(self, number):
        if self.is_alive():
            os.kill(self.pid, number)

    def communicate(self):
        self.join()


class ForkingCluster(Cluster):
    def launch(self, program, env, log):
        server = ForkedServer(target=serve, args=(program, env))
        server.start()
        return server


def call(url, method="GET"):
    with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=300) as response:
        return json.load(response)


def inject(fault, cluster, client):
    """Returns when another primary serves."""
    old = wait_for(client.primary, hastate.Error)
    host = cluster.host(old.node_id)
    victims = [host.server] if "server" in fault else host.processes
    if fault == "switchover":
        wait_for(lambda: cluster.hactl("switchover"), AssertionError)
        return
    for process in victims:
        process.send_signal(signal.SIGKILL if "kill" in fault else signal.SIGSTOP)
    wait_for(lambda: client.primary().epoch > old.epoch, hastate.Error)
    if "kill" in fault:
        host.kill()
        host.start()
    else:
        host.signal(signal.SIGCONT)


def await_standby(cluster):
    status = [BIN / "hactl", "--endpoints", cluster.endpoints[-1], "status"]
    deadline = time.monotonic() + 300
    while not re.search(r"(?m)^standbys of .*: 1 of", subprocess.run(status, capture_output=True, text=True).stdout):
        assert time.monotonic() < deadline, "no standby"
        time.sleep(1)


def run(cluster, client, runs, options):
    gate, seen, slowest = f"http://{cluster.hosts[-1].gate}", collections.defaultdict(list), 0.0
    turns_in_round = options.turns // options.faults // 2

    def converse(chat):
        nonlocal slowest
        for _ in range(turns_in_round):
            text, began = f"Number{len(seen[chat]) // 2}", time.monotonic()
            seen[chat] += [text, call(f"{gate}/{chat}?text={text}", "POST")]
            slowest = max(slowest, time.monotonic() - began)

    with ThreadPoolExecutor(len(CHATS)) as clients:
        for number in range(options.faults):
            await_standby(cluster)
            strike_at = runs.stat().st_size + random.randint(1, len(CHATS) * turns_in_round)
            conversing = [clients.submit(converse, chat) for chat in CHATS]
            while runs.stat().st_size < strike_at and not all(future.done() for future in conversing):
                time.sleep(0.005)
            inject(fault := FAULTS[number % len(FAULTS)], cluster, client)
            for future in conversing:
                future.result()
            turns = sum(map(len, seen.values())) // 2
            print(f"{number + 1}. {fault}: {turns} turns, {runs.stat().st_size - turns} ran again", flush=True)
    for chat in CHATS:
        assert call(f"{gate}/{chat}") == seen[chat], f"the history of {chat} differs from what its client has seen"
    print(f"no turn has failed, or was lost or doubled; the slowest took {slowest:.1f} s")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--llama-server", required=True)
    parser.add_argument("--model", required=True)
    parser.add_argument("--turns", type=int, default=500, help="of each framework")
    parser.add_argument("--faults", type=int, default=50)
    parser.add_argument("--profile", default="wan")
    options = parser.parse_args()

    multiprocessing.set_forkserver_preload(LIBRARIES)
    address = free_address()
    command = [options.llama_server, "-m", options.model, "--port", address.split(":")[1], "-t", "1", "-c", "2048"]
    with tempfile.TemporaryDirectory() as directory, subprocess.Popen(command, stderr=subprocess.DEVNULL) as llama:
        (runs := Path(directory, "runs")).touch()

        def server(host):
            if host.name == "n3":  # the witness, whose gate the clients use
                return None
            return [ROOT / "tests/soak_server.py", host.http.split(":")[1], f"http://{address}/v1", runs]

        try:
            wait_for(lambda: call(f"http://{address}/health"), OSError)
            with ForkingCluster(Path(directory), server=server, flags=["--profile", options.profile]) as cluster:
                run(cluster, cluster.client(), runs, options)
        finally:
            llama.kill()


if __name__ == "__main__":
    main()
