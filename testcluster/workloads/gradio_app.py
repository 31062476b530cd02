# SPDX-License-Identifier: Apache-2.0
"""gradio_app.py PORT: a Gradio app that keeps a count for each session in its memory."""

import sys
import time
from collections.abc import Iterator

import gradio


def add(count: int) -> tuple[int, str]:
    return count + 1, f"count {count + 1}"


def tick() -> Iterator[int]:
    """Streams until the client leaves."""
    for number in range(1_000_000):
        yield number
        time.sleep(0.5)


def copy(path: str) -> str:
    return path


with gradio.Blocks(analytics_enabled=False) as app:
    count = gradio.State(0)
    shown = gradio.Textbox(label="Count")
    gradio.Button("Add").click(add, count, [count, shown], api_name="add")
    gradio.Button("Tick").click(tick, None, gradio.Number(label="Ticks"), api_name="tick", concurrency_limit=None)
    gradio.Button("Copy").click(copy, gradio.File(), gradio.File(), api_name="copy")

app.launch(server_port=int(sys.argv[1]), quiet=True)
