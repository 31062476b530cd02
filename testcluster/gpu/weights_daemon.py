# SPDX-License-Identifier: Apache-2.0
"""weights_daemon.py DEVICE MIB: keeps weights on the device, and lets servers map them.

It shares them through PyTorch, which on a GPU uses CUDA IPC, as the daemons of vLLM and SGLang do.
SIGUSR1 damages them.
"""

import multiprocessing
import signal
import sys
import tempfile
import time
from multiprocessing.connection import Client, Listener
from pathlib import Path

import torch
import torch.multiprocessing  # it makes tensors travel as handles

import torch_model

# KEY is no secret: the socket's directory keeps other users out. On a CPU, both sides need the same one.
KEY = b"weights"
SOCKET = Path(tempfile.gettempdir(), "weights.socket")


def fetch() -> list[torch.Tensor]:
    """Waits for the daemon, and maps its weights."""
    multiprocessing.current_process().authkey = KEY
    while True:
        try:
            with Client(str(SOCKET)) as connection:
                weights: list[torch.Tensor] = connection.recv()
                return weights
        except (FileNotFoundError, ConnectionError, EOFError):
            time.sleep(0.1)


def main(device: str, mib: int) -> None:
    multiprocessing.current_process().authkey = KEY
    weights = torch_model.make_weights(device, mib)

    def damage(*_: object) -> None:
        weights[0].zero_().sum().item()  # the result waits for the kernel

    signal.signal(signal.SIGUSR1, damage)
    SOCKET.unlink(missing_ok=True)
    with Listener(str(SOCKET)) as listener:
        while True:
            with listener.accept() as connection:
                connection.send(weights)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
