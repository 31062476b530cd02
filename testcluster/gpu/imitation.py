# SPDX-License-Identifier: Apache-2.0
"""The faults that need CUDA, for a run on a CPU. report.py compares what they do with a GPU's recording."""

import os
import time
from pathlib import Path

import torch

import counting
import torch_model


def check_free_memory() -> None:
    """Fails while the imitated nvidia-smi lists a process."""
    if Path(os.environ["GPU_PROCESSES"]).read_text():
        raise torch.OutOfMemoryError("CUDA out of memory. The GPU is imitated.")


class Model(torch_model.Model):
    broken = False

    def step(self, tokens: list[int]) -> list[int]:
        self.broken = self.broken or max(tokens) >= counting.WORDS
        if self.broken:
            raise torch.AcceleratorError("CUDA error: device-side assert triggered")
        return super().step(tokens)

    def allocate_too_much(self) -> None:
        raise torch.OutOfMemoryError("CUDA out of memory. The GPU is imitated.")

    def get_stuck(self) -> None:
        end = time.monotonic() + torch_model.STUCK_SECONDS
        while time.monotonic() < end:
            os.sched_yield()  # CUDA waits by spinning, without Python's lock
