# SPDX-License-Identifier: Apache-2.0
"""Clients that stream in closed loops, check every token, and never retry."""

import collections
import contextlib
import http.client
import json
import multiprocessing
import os
import secrets
import signal
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass, field
from multiprocessing.synchronize import Event
from typing import Any

import counting

TOKENS = 64
# STREAMS_PER_PROCESS keeps Python from being the limit.
STREAMS_PER_PROCESS = 32
# TIMEOUT_SECONDS is for each read.
TIMEOUT_SECONDS = 60
PAUSE_AFTER_FAILURE = 0.5
COMPLETIONS = "/v1/completions"
CHAT = "/v1/chat/completions"


@dataclass(frozen=True)
class Target:
    """The gate, or a model server."""

    port: int
    path: str = COMPLETIONS
    key: str = "none"

    def send(self, path: str, body: dict[str, Any] | None, timeout: float) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self.key}", "Connection": "close"}
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        return connection.getresponse()

    def call(self, path: str, body: dict[str, Any] | None = None, timeout: float = 10) -> tuple[int, str]:
        """Returns the status and the body, or 0 and the error."""
        try:
            with self.send(path, body, timeout) as response:
                return response.status, response.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)

    def complete(self, prompt: str | list[int], timeout: float = 10) -> tuple[int, str]:
        """Returns the status, and the text or the error's message."""
        body = {"model": counting.MODEL, "prompt": prompt, "max_tokens": 2, "temperature": 0}
        status, text = self.call(COMPLETIONS, body, timeout)
        with contextlib.suppress(ValueError, LookupError, TypeError):
            answer = json.loads(text)
            text = answer["choices"][0]["text"] if status == 200 else answer["error"]["message"]
        return status, text

    def works(self) -> bool:
        return self.complete("Count.") == (200, counting.text(2))


@dataclass
class Stream:
    began: float
    # arrivals has the time of each token.
    arrivals: list[float] = field(default_factory=list)
    error: str = ""

    def longest_pause(self) -> float:
        times = [self.began, *self.arrivals]
        return max((later - earlier for earlier, later in zip(times, self.arrivals, strict=False)), default=0)


def read_stream(response: http.client.HTTPResponse, stream: Stream) -> str:
    """Returns what was wrong with the response, or an empty string."""
    if response.status != 200:
        return f"status {response.status}: {response.read().decode(errors='replace')[:200]}"
    text = ""
    for line in response:
        if not line.startswith(b"data: {"):
            continue
        event = json.loads(line.removeprefix(b"data: "))
        if "error" in event:
            return f"error event: {str(event['error'])[:200]}"
        for choice in event["choices"]:
            piece = choice.get("text") or choice.get("delta", {}).get("content") or ""
            stream.arrivals += [time.monotonic()] * piece.count("w")
            text += piece
    return "" if text == counting.text(TOKENS) else f"wrong text: {len(text.split())} words, ending in {text[-20:]!r}"


def stream_once(target: Target) -> Stream:
    prompt = f"{secrets.token_hex(8)}: count."  # no two share a cache
    body: dict[str, Any] = {"model": counting.MODEL, "stream": True, "max_tokens": TOKENS, "temperature": 0}
    body |= {"messages": [{"role": "user", "content": prompt}]} if target.path == CHAT else {"prompt": prompt}
    stream = Stream(time.monotonic())
    try:
        with target.send(target.path, body, TIMEOUT_SECONDS) as response:
            stream.error = read_stream(response, stream)
    except (OSError, http.client.HTTPException, ValueError) as error:
        stream.error = repr(error)
    return stream


class Process:
    """What a process of clients shares with the run."""

    started: Event
    stopping: Event

    @classmethod
    def join(cls, started: Event, stopping: Event) -> None:
        for ending in signal.SIGINT, signal.SIGHUP:  # the run gets them too, and then stops its clients
            signal.signal(ending, signal.SIG_IGN)
        cls.started = started
        cls.stopping = stopping

    @classmethod
    def loop(cls, target: Target) -> list[Stream]:
        streams = []
        while not cls.stopping.is_set():
            streams.append(stream_once(target))
            cls.started.set()
            if streams[-1].error:
                cls.stopping.wait(PAUSE_AFTER_FAILURE)
        return streams

    @classmethod
    def run(cls, targets: Sequence[Target]) -> list[Stream]:
        with ThreadPoolExecutor(len(targets)) as threads:
            return [stream for streams in threads.map(cls.loop, targets) for stream in streams]


@dataclass
class Traffic:
    """What the clients have seen. It is filled when they have stopped."""

    streams: list[Stream] = field(default_factory=list)

    def errors(self) -> collections.Counter[str]:
        return collections.Counter(stream.error for stream in self.streams if stream.error)

    def longest_pause(self) -> float:
        return max((stream.longest_pause() for stream in self.streams), default=0)

    def tokens_per_second(self, begin: float, end: float) -> float:
        return sum(begin <= at < end for stream in self.streams for at in stream.arrivals) / (end - begin)

    def first_token(self) -> float:
        return statistics.median(stream.arrivals[0] - stream.began for stream in self.streams if stream.arrivals)


@contextlib.contextmanager
def streaming(targets: Sequence[Target], clients: int) -> Iterator[Traffic]:
    """Spreads clients over the targets. The block begins when one has had a response, and ends after the last."""
    assigned = [targets[client % len(targets)] for client in range(clients)]
    count = max(1, min(clients // STREAMS_PER_PROCESS, (os.cpu_count() or 1) // 2))
    context = multiprocessing.get_context("spawn")
    started = context.Event()
    stopping = context.Event()
    traffic = Traffic()
    with ProcessPoolExecutor(count, context, Process.join, (started, stopping)) as processes:
        shares = [processes.submit(Process.run, assigned[share::count]) for share in range(count)]
        try:
            started.wait(TIMEOUT_SECONDS)
            yield traffic
        finally:
            stopping.set()
            traffic.streams = [stream for share in shares for stream in share.result()]
