# SPDX-License-Identifier: Apache-2.0
"""A model server such as a user would write: OpenAI's completions, with continuous batching.

Three prompts cause faults: a token ID that is out of range, "#huge" and "#stuck".
"""

import argparse
import contextlib
import json
import mmap
import os
import queue
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import torch

import counting
import imitation
import torch_model
import weights_daemon

# MIN_STEP_SECONDS keeps a small model from using a whole CPU for one stream.
MIN_STEP_SECONDS = 0.01
CACHE_BYTES = 1 << 20


@dataclass
class Generation:
    prompt: str | list[int]
    left: int
    last: int = 0
    output: queue.SimpleQueue[int | Exception] = field(default_factory=queue.SimpleQueue)


class Engine:
    """Runs all generations in one batch."""

    def __init__(self, model: torch_model.Model) -> None:
        self.model = model
        self.arrivals: queue.SimpleQueue[Generation] = queue.SimpleQueue()
        self.batch: list[Generation] = []

    def run(self) -> None:
        while True:
            while not self.batch or not self.arrivals.empty():
                self.admit(self.arrivals.get())
            began = time.monotonic()
            self.step()
            time.sleep(max(0, began + MIN_STEP_SECONDS - time.monotonic()))

    def admit(self, generation: Generation) -> None:
        prompt = generation.prompt
        try:
            if prompt == "#huge":
                self.model.allocate_too_much()
            elif prompt == "#stuck":
                self.model.get_stuck()
        except RuntimeError as error:
            traceback.print_exc()
            generation.output.put(error)
            return
        generation.last = counting.last_number(prompt) if isinstance(prompt, str) else prompt[-1]
        self.batch.append(generation)

    def step(self) -> None:
        try:
            tokens = self.model.step([generation.last for generation in self.batch])
        except Exception as error:  # after a device-side assert, each library has its own
            print(describe(error), file=sys.stderr, flush=True)
            for generation in self.batch:
                generation.output.put(error)
            self.batch = []
            return
        for generation, token in zip(self.batch, tokens, strict=True):
            generation.last = token
            generation.left -= 1
            generation.output.put(token)
        self.batch = [generation for generation in self.batch if generation.left > 0]

    def generate(self, prompt: str | list[int], tokens: int) -> Iterator[str]:
        generation = Generation(prompt, tokens)
        self.arrivals.put(generation)
        for _ in range(tokens):
            token = generation.output.get()
            if isinstance(token, Exception):
                raise RuntimeError(describe(token))
            yield counting.word(token)


def describe(error: Exception) -> str:
    return f"{type(error).__name__}: {str(error).splitlines()[0]}"


def completion(text: str, finish_reason: str | None) -> dict[str, Any]:
    choice = {"index": 0, "text": text, "finish_reason": finish_reason}
    return {"id": "cmpl-1", "object": "text_completion", "created": 0, "model": counting.MODEL, "choices": [choice]}


def failure(error: RuntimeError) -> dict[str, Any]:
    return {"error": {"message": str(error), "type": "server_error", "code": 500}}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    engine: Engine

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client has left
            super().handle()

    def do_GET(self) -> None:
        if self.path in ("/health", "/v1/models"):
            self.answer(200, {"object": "list", "data": [{"id": counting.MODEL, "object": "model"}]})
        else:
            self.answer(404, {})

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if self.path != "/v1/completions":
            self.answer(404, {})
            return

        request = json.loads(body)
        tokens = request.get("max_tokens", 16)
        words = self.engine.generate(request["prompt"], tokens)
        try:
            text = next(words) if request.get("stream") else "".join(words)
        except RuntimeError as error:
            self.answer(500, failure(error))
            return
        if request.get("stream"):
            self.stream(text, words)
        else:
            self.answer(200, completion(text, "length") | {"usage": {"completion_tokens": tokens}})

    def answer(self, status: int, value: dict[str, Any]) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def stream(self, first: str, rest: Iterator[str]) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.send_event(json.dumps(completion(first, None)))
        try:
            for word in rest:
                self.send_event(json.dumps(completion(word, None)))
            self.send_event(json.dumps(completion("", "length")))
        except RuntimeError as error:
            self.send_event(json.dumps(failure(error)))
        self.send_event("[DONE]")
        self.wfile.write(b"0\r\n\r\n")

    def send_event(self, data: str) -> None:
        event = f"data: {data}\n\n".encode()
        self.wfile.write(b"%x\r\n%s\r\n" % (len(event), event))

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 1024


def map_cache() -> mmap.mmap:
    """Keeps a file in /dev/shm, as vLLM does for an offloaded KV cache, and never removes it."""
    with Path(f"/dev/shm/hastate-gpu-test-{os.getpid()}").open("w+b") as file:
        file.truncate(CACHE_BYTES)
        return mmap.mmap(file.fileno(), CACHE_BYTES)


def start_worker(device: str) -> None:
    """Starts a process that holds memory on the device, and would outlive this one."""
    source = f"import time, torch; held = torch.ones(1 << 20, device='{device}'); time.sleep(3600)"
    subprocess.Popen([sys.executable, "-c", source], start_new_session=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--device", choices=["cuda", "cpu"], required=True)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--mib", type=int, help="make weights of this size, compile kernels, and start a worker")
    source.add_argument("--daemon", action="store_true", help="map the weights of weights_daemon.py")
    options = parser.parse_args()

    torch.set_num_threads(1)
    if options.device == "cpu":
        imitation.check_free_memory()
    if options.daemon:
        weights = weights_daemon.fetch()
    else:
        start_worker(options.device)
        weights = torch_model.make_weights(options.device, options.mib)
    model_class = torch_model.Model if options.device == "cuda" else imitation.Model
    model = model_class(weights, compiled=not options.daemon)
    model.step([0])

    Handler.engine = Engine(model)
    threading.Thread(target=Handler.engine.run, daemon=True).start()
    with map_cache():
        Server(("127.0.0.1", options.port), Handler).serve_forever()


if __name__ == "__main__":
    main()
