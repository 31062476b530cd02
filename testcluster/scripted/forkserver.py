# SPDX-License-Identifier: Apache-2.0
"""Starts model servers without importing them again, which is most of their start time and memory.

forkserver.py listen SOCKET MODULE   imports MODULE once, and forks its main() for each client
forkserver.py run SOCKET ARGUMENT... stands in for that process: it passes on its arguments, environment, output
                                     and SIGTERM, and exits with the server's status

The server's processes are killed when the server or its stand-in exits. Its pid is in $SCRIPT_DIR/pid.
"""

import contextlib
import gc
import importlib
import json
import os
import select
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path


def run(path: str, arguments: list[str]) -> int:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(path)
        socket.send_fds(connection, [json.dumps([arguments, dict(os.environ)]).encode()], [1, 2])
        pid = int(connection.recv(32))
        signal.signal(signal.SIGTERM, lambda number, _: os.kill(pid, number))
        status = int(connection.recv(32))
    if status < 0:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    return status


def supervise(connection: socket.socket, main: Callable[[], None]) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    message, (stdout, stderr), _, _ = socket.recv_fds(connection, 1 << 20, 2)
    arguments, environment = json.loads(message)
    pid = os.fork()
    if pid == 0:
        connection.close()
        os.setpgid(0, 0)
        os.dup2(stdout, 1)
        os.dup2(stderr, 2)
        os.environ.update(environment)
        Path(environment["SCRIPT_DIR"], "pid").write_text(str(os.getpid()))
        sys.argv[1:] = arguments
        main()
        sys.exit()
    with contextlib.suppress(BrokenPipeError):
        connection.send(b"%d" % pid)
    # It polls, because some builds of Python have no os.pidfd_open.
    while not os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
        if select.select([connection], [], [], 0.02)[0]:
            break
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with contextlib.suppress(BrokenPipeError):
        connection.send(b"%d" % status)
    os._exit(0)


def listen(path: str, module: str) -> None:
    main = importlib.import_module(module).main
    gc.freeze()
    # An engine that is forked, not spawned, would pass its signals to the event loop of its API server.
    os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(path)
    listener.listen()
    print("listening", flush=True)
    while True:
        connection, _ = listener.accept()
        if os.fork() == 0:
            listener.close()
            supervise(connection, main)
        connection.close()


if __name__ == "__main__":
    if sys.argv[1] == "run":
        sys.exit(run(sys.argv[2], sys.argv[3:]))
    listen(*sys.argv[2:])
