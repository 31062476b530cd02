# SPDX-License-Identifier: Apache-2.0
"""The vllm command for a run on a CPU. It needs ../scripted in PYTHONPATH, whose worker it makes count."""

from collections.abc import Sequence

from scripted_vllm import engine, launch

import counting


class Counter:
    """Stands in for a request's script."""

    def __init__(self, _tokenizer: object, prompt_ids: Sequence[int]) -> None:
        self.length = len(prompt_ids)
        self.last = min(prompt_ids[-1], counting.WORDS - 1)

    def choices(self) -> tuple[int]:
        return ((self.last + 1) % counting.WORDS,)

    def advance(self, token: int) -> None:
        self.length += 1
        self.last = token

    def held(self) -> bool:
        return False


if __name__ == "__main__":
    engine.Script = Counter  # the engine's process is a fork of this one
    launch.main()
