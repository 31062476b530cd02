# SPDX-License-Identifier: Apache-2.0
"""The benchmark's jobs in Python. Usage: jobs.py FUNCTION SIZE, where SIZE is features.Size as JSON.

Each function measures one job as measure.go does, and prints its wall and CPU time in nanoseconds.
"""

import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

import hastate

CONTEXT = "fleet"
GROUP = "data"
PREFIX = "user-"
SESSION_BYTES = 300
TENANTS = 100
ITEM_BYTES = 2000
BATCH = 256
MAX_RUNS = 9
REPEAT_FOR = 0.7
THREAD: Any = {"configurable": {"thread_id": "chat"}}

size = json.loads(sys.argv[2])
client = hastate.Client(context=CONTEXT)
sessions = client.sessions(GROUP)
chat = hastate.Conversation(sessions, "python")


def measure(job: Callable[[], object], want: object = None, runs: int = MAX_RUNS) -> None:
    """Prints the run with the median wall time. Each must return `want`, unless that is None."""
    costs: list[tuple[int, int]] = []
    end = time.monotonic() + REPEAT_FOR
    while len(costs) < runs and time.monotonic() < end:
        began = time.perf_counter_ns()
        cpu = time.process_time_ns()
        got = job()
        costs.append((time.perf_counter_ns() - began, time.process_time_ns() - cpu))
        assert want is None or got == want, f"got {got}, want {want}"
    wall, cpu = sorted(costs)[(len(costs) - 1) // 2]
    print(json.dumps({"Wall": wall, "CPU": cpu}))


def length(items: Iterable[object]) -> int:
    return sum(1 for _ in items)


def random_text(count: int) -> str:
    return os.urandom(count // 2).hex()


def put() -> None:
    value = os.urandom(size["ValueBytes"])
    measure(lambda: sessions.put("one", value))


def get() -> None:
    def read() -> int:
        session = sessions.get("one")
        return len(session.value) if session else 0

    measure(read, size["ValueBytes"])


def notify_watches() -> None:
    async def run() -> None:
        async with hastate.AsyncClient(context=CONTEXT) as other:
            watched = other.sessions(GROUP)
            ids = [f"python-{i:06}" for i in range(size["Watches"])]
            watches = [watched.watch(id) for id in ids]
            await asyncio.gather(*map(anext, watches))
            for part in itertools.batched(ids, BATCH):
                batch = hastate.Batch()
                for id in part:
                    batch.put(id, b"changed")
                await watched.commit(batch)
            for watch in watches:
                while not (await anext(watch)).session:
                    pass

    measure(lambda: asyncio.run(run()), runs=1)


def write_all() -> None:
    def write() -> None:
        for part in itertools.batched(range(size["Sessions"]), BATCH):
            batch = hastate.Batch()
            for i in part:
                batch.put(f"{PREFIX}{i:06}", os.urandom(SESSION_BYTES), labels={"tenant": str(i % TENANTS)})
            sessions.commit(batch)

    measure(write, runs=1)


def list_all() -> None:
    measure(lambda: length(sessions.list(PREFIX)), size["Sessions"])


def find() -> None:
    measure(lambda: length(sessions.list(labels={"tenant": "7"})), size["Sessions"] // TENANTS)


def count() -> None:
    measure(lambda: sessions.count(PREFIX).sessions, size["Sessions"])


def watch_all() -> None:
    def watch() -> int:
        changes = (change for change in sessions.watch(PREFIX) if change.session)
        return length(itertools.islice(changes, size["Sessions"]))

    measure(watch, size["Sessions"])


def delete_all() -> None:
    measure(lambda: sessions.delete_prefix(PREFIX), size["Sessions"], runs=1)


def fill_conversation() -> None:
    items = [os.urandom(ITEM_BYTES) for _ in range(size["Items"])]
    measure(lambda: chat.append(*items), len(items), runs=1)


def read_conversation() -> None:
    measure(lambda: len(chat.items()), size["Items"])


def read_last() -> None:
    measure(lambda: len(chat.items(last=10)), 10)


def append_and_pop() -> None:
    item = os.urandom(ITEM_BYTES)

    def both() -> bytes | None:
        chat.append(item)
        return chat.pop()

    measure(both, item)


def replace_conversation() -> None:
    measure(lambda: chat.replace(b"summary"), runs=1)


def chat_graph() -> Any:
    from langgraph.graph import START, MessagesState, StateGraph  # it takes a second

    from hastate.langgraph import Checkpointer

    def answer(state: MessagesState) -> Any:
        return {"messages": [("ai", random_text(ITEM_BYTES))]}

    builder = StateGraph(MessagesState).add_node("answer", answer).add_edge(START, "answer")
    return builder.compile(checkpointer=Checkpointer(sessions))


def graph_turn() -> None:
    graph = chat_graph()
    earlier = [(role, random_text(ITEM_BYTES)) for role in ("user", "ai") * size["Turns"]]
    graph.update_state(THREAD, {"messages": earlier}, as_node="answer")
    measure(lambda: graph.invoke({"messages": [("user", random_text(ITEM_BYTES))]}, THREAD))


def graph_history() -> None:
    graph = chat_graph()
    measure(lambda: length(graph.get_state_history(THREAD, limit=4)), 4)


def primary() -> None:
    measure(lambda: client.primary("notes").serving, True)


with client:
    sessions.put("connected", b"")
    globals()[sys.argv[1]]()
