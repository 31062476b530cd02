# SPDX-License-Identifier: Apache-2.0
"""The steps of a run. Each begins with a fleet whose servers all serve, and fills in its row of the table."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import clients
import processes
from fleet import Fleet, Server
from machine import HERE
from report import Row

WARM_UP_SECONDS = 1
MEASURE_SECONDS = 3
# A token ID that no embedding has.
BAD_PROMPT = [1 << 30]


def count(row: Row, traffic: clients.Traffic, *, may_fail: bool = False) -> None:
    errors = traffic.errors()
    row.requests = len(traffic.streams)
    row.failed = errors.total()
    row.pause = traffic.longest_pause()
    row.expect(row.requests > 0, "no client has sent a request")
    for error, times in errors.most_common(2):
        (row.notes if may_fail else row.problems).append(f"{times} x {error}")


@contextlib.contextmanager
def under_load(fleet: Fleet, row: Row, *, may_fail: bool = False) -> Iterator[None]:
    """Streams through the gate during the block. A request that fails is a problem, unless may_fail is set."""
    traffic = clients.Traffic()
    try:
        with clients.streaming([fleet.gate], 64 if fleet.machine.has_gpu else 8) as traffic:
            fleet.note(f"step: {row.step}")
            yield
    finally:
        count(row, traffic, may_fail=may_fail)


@contextlib.contextmanager
def replaced(fleet: Fleet, row: Row, server: Server) -> Iterator[int]:
    """Measures how long a fault in the block costs capacity. The block gets the server's process ID."""
    pid = server.pid()
    began = time.monotonic()
    yield pid
    fleet.await_replacement(server, pid)
    row.back = time.monotonic() - began


def summary(answer: tuple[int, str]) -> str:
    """Returns a status with the first sentence of its text, which has no sizes or addresses."""
    status, text = answer
    return f"{status} {text.partition('. ')[0].strip()}"


def start(fleet: Fleet, row: Row) -> None:
    began = time.monotonic()
    fleet.start()
    row.back = time.monotonic() - began
    if fleet.machine.has_gpu:
        row.notes.append(f"{fleet.machine.used_mib() / 1024:.0f} GiB in use")


def no_fault(fleet: Fleet, row: Row, streams: int) -> None:
    def measure(targets: list[clients.Target]) -> tuple[clients.Traffic, float]:
        with clients.streaming(targets, streams) as traffic:
            begin = time.monotonic() + WARM_UP_SECONDS
            time.sleep(WARM_UP_SECONDS + MEASURE_SECONDS)
        return traffic, traffic.tokens_per_second(begin, begin + MEASURE_SECONDS)

    pids = [server.pid() for server in fleet.servers]
    direct, direct_rate = measure([clients.Target(server.port(), fleet.plan.path) for server in fleet.servers])
    gate, gate_rate = measure([fleet.gate])
    count(row, gate)
    row.expect(not direct.errors(), f"direct requests failed: {direct.errors().most_common(1)}")
    row.expect(pids == [server.pid() for server in fleet.servers], "a healthy server was restarted")
    row.notes.append(f"{gate_rate:.0f} tokens/s, {direct_rate:.0f} direct ({gate_rate / direct_rate:.2f})")
    row.notes.append(f"first token {gate.first_token() * 1000:.0f} ms, {direct.first_token() * 1000:.0f} direct")


def killed_server(fleet: Fleet, row: Row) -> None:
    """Kills only the server's first process. Its workers, which hold GPU memory too, would live on."""
    machine = fleet.machine
    server = fleet.servers[0]
    with under_load(fleet, row), replaced(fleet, row, server) as pid:
        family = processes.family(pid)
        files = processes.shared_memory(pid)
        used = machine.used_mib()
        began = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        machine.until("the server is started again", lambda: server.pid() != pid)
        row.notes.append(f"next process after {time.monotonic() - began:.1f} s")

        # The new process takes a while to reach the GPU, so this is the memory that it will find.
        if machine.has_gpu and not fleet.daemons:
            freed = used - machine.used_mib()
            row.notes.append(f"{freed / 1024:.0f} GiB freed by then")
            row.expect(freed > 0.45 * used, "the next process started before the memory was free")
        if not fleet.daemons:
            row.notes.append(f"workers ended: {len(family) - 1}")
            row.expect(len(family) > 1, "the server had no worker")
            row.expect(not any(file.exists() for file in files), f"shared memory was left: {sorted(map(str, files))}")
        row.expect(not any(map(processes.exists, family)), "a worker has outlived the server")


def request_out_of_memory(fleet: Fleet, row: Row) -> None:
    pids = [server.pid() for server in fleet.servers]
    with under_load(fleet, row):
        answer = fleet.gate.complete("#huge")
        row.facts["a request that runs out of memory"] = summary(answer)
        row.facts["the request after that"] = summary(fleet.servers[0].direct().complete("Count."))
        time.sleep(MEASURE_SECONDS)
    row.expect(answer[0] == 500, f"the request itself got {summary(answer)}")
    row.expect(pids == [server.pid() for server in fleet.servers], "a healthy server was restarted")


def lasting_error(fleet: Fleet, row: Row) -> None:
    """Sends one bad request through the gate, which repeats it. Requests then fail until a server is back."""
    server = fleet.servers[0]
    with under_load(fleet, row, may_fail=True), replaced(fleet, row, server):
        began = time.monotonic()
        row.facts["a token that is out of range"] = summary(fleet.gate.complete(BAD_PROMPT))
        row.facts["a good request after that"] = summary(server.direct().complete("Count."))
        row.facts["the health check after that"] = str(server.direct().call("/health")[0])
        fleet.machine.until("a request succeeds", fleet.gate.works)
        row.notes.append(f"served again after {time.monotonic() - began:.0f} s")


def stuck_kernel(fleet: Fleet, row: Row) -> None:
    """The node would restart the server after 10 minutes. So the step kills it, once it is ejected."""
    server = fleet.servers[0]
    with ThreadPoolExecutor() as background, under_load(fleet, row):
        began = time.monotonic()
        background.submit(server.direct().complete, "#stuck", clients.TIMEOUT_SECONDS)
        fleet.machine.until("the server is ejected", lambda: "stalled" in fleet.status(), 60)
        row.notes.append(f"ejected after {time.monotonic() - began:.0f} s")

        spent = processes.cpu_seconds(server.pid())
        time.sleep(MEASURE_SECONDS)
        is_spinning = processes.cpu_seconds(server.pid()) - spent > 0.01 * MEASURE_SECONDS
        row.facts["the CPU during a stuck kernel"] = "busy" if is_spinning else "idle"
        row.facts["the health check during a stuck kernel"] = str(server.direct().call("/health")[0])

        with replaced(fleet, row, server) as pid:
            os.kill(pid, signal.SIGKILL)
        row.notes.append("capacity counts from a kill by hand")


def full_gpu(fleet: Fleet, row: Row) -> None:
    """A server dies while another process takes all memory that is free. That ends after two failed starts."""
    server = fleet.servers[1]
    command = [sys.executable, str(HERE / "fill.py"), fleet.machine.device]
    pipe = subprocess.PIPE
    with under_load(fleet, row):
        with subprocess.Popen(command, env=fleet.machine.env, stdin=pipe, stdout=pipe) as filler:
            row.expect(filler.stdout and filler.stdout.readline(), "the GPU could not be filled")
            os.kill(server.pid(), signal.SIGKILL)
            problem = r"lack of GPU memory(.*); the next try is"
            fleet.machine.until("status shows the cause", lambda: re.search(problem, fleet.status()))
            if fleet.machine.shows_process(filler.pid):
                row.expect(f"process {filler.pid} " in fleet.status(), "status does not name the process that fills it")
            else:
                row.notes.append("nvidia-smi does not show this machine's process IDs")
            failed_start = re.search(r"torch\.\w*Error: CUDA[^.]*", server.log.read_text().rpartition("Traceback")[2])
            row.facts["a start on a full GPU"] = failed_start[0] if failed_start else ""

            failed_pid = server.pid()
            fleet.machine.until("it is tried again", lambda: server.pid() != failed_pid)
            failed_pid = server.pid()
            fleet.machine.until("that start fails too", lambda: not processes.exists(failed_pid))
        began = time.monotonic()
        fleet.await_whole()
        row.back = time.monotonic() - began
        row.notes.append("capacity counts from when the GPU is free")


def killed_server_keeps_daemon(fleet: Fleet, row: Row) -> None:
    daemon = fleet.daemons[0].process
    killed_server(fleet, row)
    row.expect(daemon.poll() is None, "the daemon has ended with its server")


def killed_daemon(fleet: Fleet, row: Row) -> None:
    used = fleet.machine.used_mib()
    with under_load(fleet, row), replaced(fleet, row, fleet.servers[0]):
        fleet.daemons[0].process.kill()
    row.expect(fleet.machine.used_mib() <= 1.1 * used, "the old weights are still on the GPU")


def damaged_weights(fleet: Fleet, row: Row) -> None:
    """The server's clients get wrong text until it is ejected."""
    daemon = fleet.daemons[0].process
    with under_load(fleet, row, may_fail=True), replaced(fleet, row, fleet.servers[0]):
        daemon.send_signal(signal.SIGUSR1)
    row.expect(daemon.poll() is not None, "the daemon has kept the damaged weights")


def sleeping_spare(fleet: Fleet, row: Row) -> None:
    """Kills the model's only server. Its capacity is back when the spare is awake."""
    server, spare = fleet.servers

    def spare_sleeps(answer: str) -> bool:
        return answer in spare.direct().call("/is_sleeping")[1]

    fleet.machine.until("the spare sleeps", lambda: spare_sleeps("true"), 200)
    fleet.await_whole()
    spare_pid = spare.pid()
    if fleet.machine.has_gpu:
        row.notes.append(f"{fleet.machine.used_mib() / 1024:.0f} GiB in use while it sleeps")
    with under_load(fleet, row):
        began = time.monotonic()
        os.kill(server.pid(), signal.SIGKILL)
        fleet.machine.until("the spare is awake", lambda: spare_sleeps("false") and fleet.gate.works())
        row.back = time.monotonic() - began
    row.expect(spare.pid() == spare_pid, "the spare was started again instead of woken")


def planned_stop(fleet: Fleet, row: Row) -> None:
    family = [member for server in fleet.servers if server.port() for member in processes.family(server.pid())]
    began = time.monotonic()
    fleet.stop()
    row.notes.append(f"took {time.monotonic() - began:.1f} s")
    row.expect(fleet.up and fleet.up.returncode == 0, "hactl up has not ended in order")
    row.expect(not any(map(processes.exists, family)), "a process is left")
    left = sorted(str(file) for file in fleet.shared_memory - fleet.daemons_memory if file.exists())
    row.expect(not left, f"shared memory is left: {left}")
    if sizes := [file.stat().st_size for file in fleet.daemons_memory if file.exists()]:
        row.notes.append(f"the daemons, which hastate does not clean up after, left {sum(sizes) >> 10} KiB in /dev/shm")
