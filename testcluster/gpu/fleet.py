# SPDX-License-Identifier: Apache-2.0
"""A fleet of one model under `hactl up`, with three hosts on loopback."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import counting
import processes
from clients import Target
from machine import Failure, Machine

HOSTS = ["127.0.77.1", "127.0.77.2", "127.0.77.3"]
STOP_SECONDS = 40
# DAEMON_RESTART_SECONDS is RestartSec of hanode-weights@.service.
DAEMON_RESTART_SECONDS = 2


@dataclass
class Plan:
    """What distinguishes a fleet."""

    name: str
    # path is the API that its clients use.
    path: str
    # model is its entry in fleet.yaml.
    model: dict[str, Any]
    # daemons has the command and the variables of each server's weights daemon, if they have one.
    daemons: list[tuple[list[str], dict[str, str]]] = field(default_factory=list)


@dataclass
class Server:
    node: str
    log: Path

    def pid(self) -> int:
        """Returns the process of its latest start, or 0."""
        pids = re.findall(r'msg="started the model server".* pid=(\d+)', self.log.read_text(errors="replace"))
        return int(pids[-1]) if pids else 0

    def port(self) -> int:
        """Returns 0 unless it runs."""
        port = re.search(r"\0--port\0(\d+)", processes.read(self.pid(), "cmdline"))
        return int(port[1]) if port else 0

    def direct(self) -> Target:
        return Target(self.port())


class Daemon:
    """Does what hanode-weights@.service does on a real host."""

    def __init__(self, command: list[str], env: dict[str, str], log: Path) -> None:
        self.command = command
        self.env = env
        self.log = log
        self.stopping = threading.Event()
        self.process = self.start()
        self.thread = threading.Thread(target=self.supervise)
        self.thread.start()

    def start(self) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            return subprocess.Popen(self.command, env=self.env, stdout=log, stderr=log, start_new_session=True)

    def listens(self) -> bool:
        return any(file.is_socket() for file in Path(self.env["TMPDIR"]).rglob("*"))

    def supervise(self) -> None:
        while not self.stopping.is_set():
            while self.process.poll() is None and not self.stopping.wait(0.1):
                pass
            self.end_group()
            if not self.stopping.wait(DAEMON_RESTART_SECONDS):
                self.process = self.start()
        self.end_group()

    def end_group(self) -> None:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(self.process.pid, signal.SIGTERM)
            self.process.wait(STOP_SECONDS)
        self.process.kill()

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()


class Fleet:
    def __init__(self, machine: Machine, plan: Plan) -> None:
        self.machine = machine
        self.plan = plan
        self.directory = machine.work / plan.name
        self.logs = self.directory / "logs"
        self.logs.mkdir(parents=True)
        self.env = machine.env | {"HACTL_CONFIG": str(self.directory / "hactl.yaml")}
        self.servers: list[Server] = []
        self.daemons: list[Daemon] = []
        self.gate = Target(free_port(), plan.path)
        # shared_memory has all files in /dev/shm that a server was seen with.
        self.shared_memory: set[Path] = set()
        # daemons_memory has those of the weights daemons.
        self.daemons_memory: set[Path] = set()
        self.spare_lock = Path(f"/dev/shm/hastate-spare-gpu-{machine.gpu}")
        self.owns_spare_lock = "spares" in plan.model and not self.spare_lock.exists()
        self.up: subprocess.Popen[bytes] | None = None
        self.last_status = ""

    def start_daemons(self) -> None:
        """Waits until they have loaded their weights, or a starting vLLM would count that memory as its own."""
        for host, (command, variables) in zip(HOSTS, self.plan.daemons, strict=False):
            node = f"{host}-{counting.MODEL}-gpu{self.machine.gpu}"
            data = self.directory / "data/cluster/nodes" / node
            env = self.env | variables | {"HASTATE_WEIGHTS_DAEMON_OF": str(data), "SPT_NOENV": "1"}
            self.daemons.append(Daemon(command, env, self.logs / f"daemon-{node}.log"))
        self.machine.until("the daemons listen", lambda: all(daemon.listens() for daemon in self.daemons))

    def start(self) -> None:
        self.start_daemons()
        content: dict[str, Any] = {"hosts": HOSTS, "models": {counting.MODEL: self.plan.model}}
        if not self.machine.has_gpu:
            content["profile"] = "wan"  # the servers compete with the nodes for the CPU
        (self.directory / "fleet.yaml").write_text(json.dumps(content, indent=2))
        command = [str(self.machine.binaries / "hactl"), "up", "--dir", str(self.directory)]
        command += ["--listen", f"127.0.0.1:{self.gate.port}"]
        with (self.logs / "up.log").open("wb") as log:
            self.up = subprocess.Popen(command, env=self.env, stdout=log, stderr=log, start_new_session=True)

        self.machine.until("the nodes run", lambda: "Waiting for the model servers" in self.output(), 30)
        nodes = re.findall(rf"^(\S*{counting.MODEL}\S*) runs as process", self.output(), re.MULTILINE)
        self.servers = [Server(node, self.logs / f"{node}.log") for node in nodes]

        def is_ready() -> bool:
            output = self.output()
            if exited := re.search("^The model server of .* has exited: .*", output, re.MULTILINE):
                raise Failure(exited[0])
            return "\nReady" in output

        self.machine.until("the fleet is ready", is_ready, 300)
        self.gate = Target(self.gate.port, self.plan.path, (self.directory / "client-key").read_text().strip())
        self.await_whole()

    def output(self) -> str:
        """Returns what `hactl up` has printed, unless it has ended."""
        ended = self.up is None or self.up.poll() is not None
        text = (self.logs / "up.log").read_text(errors="replace")
        if ended:
            raise Failure(f"hactl up has ended: {text.strip()[-400:]}")
        return text

    def hactl(self, *words: str) -> str:
        command = [str(self.machine.binaries / "hactl"), *words]
        done = subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=60, check=False)
        return done.stdout + done.stderr

    def status(self) -> str:
        """Returns the output of `hactl status`, and logs it if more than its numbers have changed."""
        status = self.hactl("status")
        if (words := re.sub(r"[\d.]+[a-z%]*(?! of)|\s+", "", status)) != self.last_status:
            self.last_status = words
            self.note(f"hactl status\n{status}")
        return status

    def note(self, text: str) -> None:
        with (self.logs / "run.log").open("a") as log:
            print(time.strftime("%H:%M:%S", time.gmtime()), text, file=log)

    def await_whole(self) -> None:
        """Waits until the gates use all servers that are no spares, and each of those answers correctly."""
        regular = self.servers[: len(self.plan.model["hosts"])]

        def is_whole() -> bool:
            serving = re.search(r"(\d+) of (\d+) serving", self.status())
            all_serve = serving is not None and len(regular) <= int(serving[1]) == int(serving[2])
            return all_serve and all(server.direct().works() for server in regular)

        self.machine.until("all servers serve", is_whole)
        for server in self.servers:
            self.shared_memory |= processes.shared_memory(server.pid())
        for daemon in self.daemons:
            self.daemons_memory |= processes.shared_memory(daemon.process.pid)

    def await_replacement(self, server: Server, old_pid: int) -> None:
        def is_replaced() -> bool:
            self.status()  # for the log
            return server.pid() != old_pid

        self.machine.until("the server is restarted", is_replaced)
        self.await_whole()

    def stop(self) -> None:
        """Stops the fleet as Ctrl-C does. It may be called again."""
        if self.up and self.up.poll() is None:
            self.note(f"hactl history\n{self.hactl('history', counting.MODEL)}")
            self.up.send_signal(signal.SIGINT)
            try:
                self.up.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                self.up.kill()  # its nodes end with it, and their servers with them
        for daemon in self.daemons:
            daemon.stop()

    def clean_up(self) -> None:
        """Removes what the run itself has left in /dev/shm. A spare's lock would keep out another user's spares."""
        for file in self.daemons_memory | ({self.spare_lock} if self.owns_spare_lock else set()):
            file.unlink(missing_ok=True)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
