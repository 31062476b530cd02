# SPDX-License-Identifier: Apache-2.0
"""A PyTorch model that counts. Like a language model, it reads all of its weights for each token."""

import torch

import counting

LAYERS = 16
# STUCK_SECONDS bounds the stuck kernel, so that it leaves the GPU even if nothing can kill it.
STUCK_SECONDS = 120


def make_weights(device: str, mib: int) -> list[torch.Tensor]:
    """Returns an embedding, and two matrices for each layer."""
    width, dtype = (4096, torch.bfloat16) if device == "cuda" else (256, torch.float32)
    inner = (mib << 20) // (2 * LAYERS * width * dtype.itemsize) // 64 * 64

    def random(rows: int, deviation: float) -> torch.Tensor:
        return torch.empty(rows, width, device=device, dtype=dtype).normal_(0, deviation)

    return [random(counting.WORDS, 1), *(random(inner, 1e-3) for _ in range(2 * LAYERS))]


def layer(state: torch.Tensor, up: torch.Tensor, down: torch.Tensor) -> torch.Tensor:
    """Adds so little that the state stays closest to its own embedding."""
    return state + torch.tanh(torch.nn.functional.silu(state @ up.T) @ down) / 100


class Model:
    def __init__(self, weights: list[torch.Tensor], *, compiled: bool) -> None:
        self.embedding = weights[0]
        self.layers = list(zip(weights[1::2], weights[2::2], strict=True))
        self.layer = torch.compile(layer, dynamic=True) if compiled else layer

    def step(self, tokens: list[int]) -> list[int]:
        """Returns the token after each one. On a GPU, one that is out of range trips a device-side assert."""
        padded = torch.tensor([*tokens, 0], device=self.embedding.device)  # a batch of one needs other kernels
        state = torch.nn.functional.embedding(padded, self.embedding)
        for up, down in self.layers:
            state = self.layer(state, up, down)
        following: list[int] = (((state @ self.embedding.T).argmax(1) + 1) % counting.WORDS).tolist()
        return following[:-1]

    def allocate_too_much(self) -> None:
        torch.empty(1 << 42, dtype=torch.uint8, device="cuda")

    def get_stuck(self) -> None:
        cycles_per_second = 2_000_000_000
        torch.cuda._sleep(STUCK_SECONDS * cycles_per_second)
        torch.cuda.synchronize()
