# SPDX-License-Identifier: Apache-2.0
"""Takes the place of the script with a real model, which the llama-server at $SCRIPT_MODEL_URL runs.

Each token is that model's greedy choice for exactly the token IDs that vLLM has. Choices are remembered, so equal IDs
always give equal output, and every difference comes from the prompt.
"""

import contextlib
import json
import os
import urllib.error
import urllib.request
from collections.abc import Sequence

from tokenizers import Tokenizer

from script import Script

URL = os.environ.get("SCRIPT_MODEL_URL", "")
remembered: dict[tuple[int, ...], int] = {}


def generate(ids: tuple[int, ...], count: int) -> None:
    body = json.dumps({"prompt": ids, "n_predict": count, "temperature": 0, "return_tokens": True}).encode()
    with contextlib.suppress(urllib.error.HTTPError), urllib.request.urlopen(URL + "/completion", body) as response:
        result = json.load(response)
        if result["stop_type"] == "eos" or "\N{REPLACEMENT CHARACTER}" not in result["content"]:
            for i, token in enumerate(result["tokens"]):
                remembered.setdefault((*ids, *result["tokens"][:i]), token)


class Greedy(Script):
    def __init__(self, tokenizer: Tokenizer, prompt_ids: Sequence[int]) -> None:
        super().__init__(tokenizer, prompt_ids)
        self.ids = tuple(prompt_ids)

    def choices(self) -> tuple[int, int]:
        for count in range(1, 5):  # llama-server refuses to end inside a character
            if self.ids not in remembered:
                generate(self.ids, count)
        return remembered.get(self.ids, self.end), self.end

    def advance(self, token: int) -> None:
        self.ids += (token,)
        self.length += 1
