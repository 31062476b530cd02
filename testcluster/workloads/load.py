# SPDX-License-Identifier: Apache-2.0
"""load.py URL KEY SPEECH RESULTS WORKLOAD...: sends requests through a gate with stock clients, until SIGTERM.

No client retries. Each checks that the answer is its own model's, and RESULTS gets a line of JSON for each request.
"""

import itertools
import json
import signal
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TextIO

import numpy as np
import openai
import requests
import tritonclient.grpc
import tritonclient.http

WORKERS = 2
PAUSE_SECONDS = 0.2
TIMEOUT_SECONDS = 600
CHAT_TEXT = " ".join(f"text{n}" for n in range(1, 13))


def expect(got: object, want: object) -> None:
    if got != want:
        raise ValueError(f"got {got!r}, want {want!r}")


class Clients:
    """One worker's clients. Each public method is a workload, and takes a number that no other request has."""

    def __init__(self, url: str, key: str, recording: Path) -> None:
        self.url = url
        self.recording = recording
        self.headers = {"authorization": f"Bearer {key}"}
        self.session = requests.Session()
        self.sdk = openai.OpenAI(base_url=f"{url}/v1", api_key=key, max_retries=0, timeout=TIMEOUT_SECONDS)

        address = url.removeprefix("http://")
        self.triton_http = tritonclient.http.InferenceServerClient(address, network_timeout=TIMEOUT_SECONDS)
        self.triton_grpc = tritonclient.grpc.InferenceServerClient(address, channel_args=[("grpc.enable_retries", 0)])

    def chat(self, number: int) -> None:
        stream = self.sdk.chat.completions.create(
            model="chat", messages=[{"role": "user", "content": f"{number} hello"}], stream=True
        )
        text = "".join(chunk.choices[0].delta.content or "" for chunk in stream if chunk.choices)
        expect(text.strip().lower(), CHAT_TEXT)

    def embed(self, number: int) -> None:
        response = self.sdk.embeddings.create(model="embed", input=[f"text {number}", "another text"])
        expect((response.model, len(response.data)), ("embed", 2))

    def speech(self, _: int) -> None:
        response = self.sdk.audio.transcriptions.create(model="speech", file=self.recording)
        expect(response.text.strip(), "The weather is nice today.")

    def churn(self, number: int) -> None:
        response = self.session.post(
            f"{self.url}/predict", json={"input": number}, headers=self.headers, timeout=TIMEOUT_SECONDS
        )
        expect((response.status_code, response.text), (200, f'{{"churn":{2 * number}}}'))

    def fraud_http(self, number: int) -> None:
        # MLServer lacks Triton's extension for binary tensors, and needs the content type.
        tensor = tritonclient.http.InferInput("x", [1, 1], "INT32")
        tensor.set_data_from_numpy(np.array([[number]], np.int32), binary_data=False)
        output = tritonclient.http.InferRequestedOutput("score", binary_data=False)
        headers = {**self.headers, "content-type": "application/json"}
        self._check_score(self.triton_http.infer("fraud", [tensor], outputs=[output], headers=headers), number)

    def fraud_grpc(self, number: int) -> None:
        tensor = tritonclient.grpc.InferInput("x", [1, 1], "INT32")
        tensor.set_data_from_numpy(np.array([[number]], np.int32))
        result = self.triton_grpc.infer("fraud", [tensor], headers=self.headers, client_timeout=TIMEOUT_SECONDS)
        self._check_score(result, number)

    @staticmethod
    def _check_score(result: Any, number: int) -> None:
        expect(result.as_numpy("score").tolist(), [[3 * number]])


class Load:
    def __init__(self, connect: Callable[[], Clients], results: TextIO) -> None:
        self.connect = connect
        self.results = results
        self.numbers = itertools.count(1)
        self.lock = threading.Lock()
        self.stopping = threading.Event()

    def work(self, workload: str, worker: int) -> None:
        send = getattr(self.connect(), workload)
        while not self.stopping.wait(PAUSE_SECONDS):
            began = time.monotonic()
            error = ""
            try:
                send(next(self.numbers))
            except Exception as exception:  # each client has exceptions of its own
                error = f"{type(exception).__name__}: {exception}"

            result = {"workload": workload, "worker": worker, "seconds": time.monotonic() - began, "error": error}
            with self.lock:
                print(json.dumps(result), file=self.results, flush=True)


def main(url: str, key: str, recording: str, results: str, *workloads: str) -> None:
    with Path(results).open("a") as file:
        load = Load(lambda: Clients(url, key, Path(recording)), file)
        signal.signal(signal.SIGTERM, lambda *_: load.stopping.set())
        workers = [threading.Thread(target=load.work, args=[name, i]) for name in workloads for i in range(WORKERS)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
