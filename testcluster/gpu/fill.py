# SPDX-License-Identifier: Apache-2.0
"""fill.py cuda|cpu: takes the GPU's free memory, also as it becomes free, until standard input closes."""

import os
import select
import sys
from pathlib import Path

# SPARE_BYTES stay free, for the running server's requests.
SPARE_BYTES = 2 << 30
CHUNK_BYTES = 256 << 20


def fill_gpu() -> None:
    import torch  # a run on a CPU need not wait for it

    held = []
    announced = False
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        try:
            while torch.cuda.mem_get_info()[0] > SPARE_BYTES:
                held.append(torch.empty(CHUNK_BYTES, dtype=torch.uint8, device="cuda"))
        except torch.OutOfMemoryError:
            continue  # a starting server was quicker
        if not announced:
            announced = True
            print("full", flush=True)


def imitate() -> None:
    processes = Path(os.environ["GPU_PROCESSES"])
    processes.write_text(f"{os.getpid()}, 80000, {sys.executable}\n")
    print("full", flush=True)
    sys.stdin.read()
    processes.write_text("")


if __name__ == "__main__":
    if sys.argv[1] == "cuda":
        fill_gpu()
    else:
        imitate()
