# SPDX-License-Identifier: Apache-2.0
"""sessions.py URL KEY CHROMIUM: uses one session of each stateful server, with stock clients, until SIGTERM.

Each client keeps a stream open, and counts in its session. It prints a line for each round. The program exits
with 1 if a count or a stream breaks.
"""

import os
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import anyio
import gradio_client
import httpx2
import mcp
from mcp.client.streamable_http import streamable_http_client
from playwright.sync_api import expect, sync_playwright

URL, KEY, CHROMIUM = sys.argv[1:]
HEADERS = {"Authorization": f"Bearer {KEY}"}
TIMEOUT_SECONDS = 120
PAUSE_SECONDS = 0.3
stopped = threading.Event()


def require(got: object, want: object) -> None:
    if got != want:
        raise ValueError(f"got {got!r}, want {want!r}")


def report(client: str, count: int) -> None:
    sys.stdout.write(f"{client} counted {count}\n")
    sys.stdout.flush()


def use_gradio_client() -> None:
    client = gradio_client.Client(URL, headers=HEADERS, verbose=False, analytics_enabled=False)
    with tempfile.TemporaryDirectory() as directory:
        upload = Path(directory, "my café.txt")
        upload.write_text("content")
        download = client.predict(gradio_client.handle_file(upload), api_name="/copy")
        require(Path(download).read_text(), "content")

    stream = client.submit(api_name="/tick")
    count = 0
    while not stopped.wait(PAUSE_SECONDS):
        count += 1
        ticks = len(stream.outputs())
        require(client.predict(api_name="/add"), f"count {count}")
        while len(stream.outputs()) == ticks:
            require(stream.done(), False)
            time.sleep(PAUSE_SECONDS)
        report("gradio_client", count)
    require(stream.outputs()[:ticks], list(range(ticks)))


def use_chromium() -> None:
    expect.set_options(timeout=TIMEOUT_SECONDS * 1000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, handle_sigterm=False)
        # The browser sends this only when the gate asks for it, as it would for a user's password.
        page = browser.new_page(http_credentials={"username": "", "password": KEY})
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.goto(URL + "/m/demo/", wait_until="domcontentloaded")
        page.get_by_role("button", name="Tick").click()
        count = 0
        while not stopped.wait(PAUSE_SECONDS):
            count += 1
            ticks = page.get_by_label("Ticks").input_value()
            page.get_by_role("button", name="Add").click()
            expect(page.get_by_label("Count")).to_have_value(f"count {count}")
            expect(page.get_by_label("Ticks")).not_to_have_value(ticks)
            report("chromium", count)


async def use_mcp() -> None:
    ticks: list[float] = []
    ticked = anyio.Event()

    async def note_progress(progress: float, total: float | None, message: str | None) -> None:
        ticks.append(progress)
        ticked.set()

    async def stream() -> None:
        result = await client.call_tool("tick", progress_callback=note_progress)
        raise ValueError(f"the stream has ended: {result}")

    http = httpx2.AsyncClient(headers=HEADERS, timeout=TIMEOUT_SECONDS)
    transport = streamable_http_client(URL + "/m/tools/mcp", http_client=http)
    # Only the protocol versions with a handshake have sessions.
    async with mcp.Client(transport, mode="legacy") as client, anyio.create_task_group() as tasks:
        tasks.start_soon(stream)
        count = 0
        while not stopped.is_set():
            count += 1
            ticked = anyio.Event()
            require((await client.call_tool("add")).structured_content, {"result": count})
            await ticked.wait()
            report("mcp", count)
        require(ticks, list(range(len(ticks))))
        tasks.cancel_scope.cancel()


def run(client: Callable[[], None]) -> None:
    try:
        client()
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    clients = [use_gradio_client, use_chromium, lambda: anyio.run(use_mcp)]
    threads = [threading.Thread(target=run, args=[client]) for client in clients]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    os._exit(0)  # gradio_client would wait for its stream


main()
