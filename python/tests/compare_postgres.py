# SPDX-License-Identifier: Apache-2.0
"""`make bench-checkpointer`: a LangGraph chat on three hastate nodes, and on PostgreSQL with a synchronous standby.

Only the chat whose size is reported takes all turns. The others get the missing messages in one update.
"""

import argparse
import asyncio
import contextlib
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import TypedDict

from cluster import ROOT, Cluster, free_address, wait_for
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.postgres.aio import AsyncPostgresSaver
from langgraph.graph import START, MessagesState, StateGraph

import hastate
from hastate._transaction import atomically
from hastate.langgraph import Checkpointer

QUESTION, ANSWER, SAMPLES = 100, 400, 9
SOURCES = "".join(path.read_text() for path in sorted(ROOT.parent.glob("internal/**/*.go")))
PROSE = " ".join(re.findall(r"(?m)^\s*// (?!SPDX)(.*)", SOURCES))  # this repository's comments
THREAD = {"configurable": {"thread_id": "chat"}}
TURNS = "hastate, as turns"


def text(number):
    """Returns a message of the chat. None repeats another."""
    start = number // 2 * (QUESTION + ANSWER) + number % 2 * QUESTION
    assert start + ANSWER < len(PROSE)
    return PROSE[start : start + (ANSWER if number % 2 else QUESTION)]


@contextlib.contextmanager
def postgres(programs):
    """Yields the primary's URL."""
    user = "nobody" if os.getuid() == 0 else None  # it refuses to run as root

    def run(program, *arguments):
        command = [Path(programs, program), *arguments]
        return subprocess.run(command, user=user, check=True, stdout=subprocess.PIPE, text=True, cwd="/").stdout

    def start(name, port, *settings):
        options = " ".join(["-p", port, "-k", directory, *settings])
        run("pg_ctl", "start", "-D", f"{directory}/{name}", "-l", f"{directory}/{name}.log", "-o", options)
        servers.callback(run, "pg_ctl", "stop", "-D", f"{directory}/{name}", "-m", "immediate")

    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as servers:
        if user:
            shutil.chown(directory, user)
        port, standby_port = (free_address().split(":")[1] for _ in range(2))
        url = f"postgresql://bench@127.0.0.1:{port}/postgres"
        run("initdb", "-D", f"{directory}/primary", "-U", "bench", "-A", "trust", "-E", "UTF8", "--no-sync")
        start("primary", port, "-c synchronous_standby_names='*'")
        run("pg_basebackup", "-d", url, "-D", f"{directory}/standby", "-R", "-c", "fast", "--no-sync")
        start("standby", standby_port)
        wait_for(lambda: run("psql", url, "-Atc", "select sync_state from pg_stat_replication") == "sync\n")
        yield url


class Chat:
    def __init__(self, checkpointer, scope=contextlib.nullcontext):
        builder = StateGraph(MessagesState).add_node("answer", self.answer).add_edge(START, "answer")
        self.graph, self.scope, self.turns = builder.compile(checkpointer=checkpointer), scope, 0

    async def answer(self, state):
        return {"messages": [("ai", text(len(state["messages"])))]}

    async def turn(self):
        began = time.perf_counter()
        async with self.scope():
            state = await self.graph.ainvoke({"messages": [("user", text(2 * self.turns))]}, THREAD)
        self.turns += 1
        assert len(state["messages"]) == 2 * self.turns
        return time.perf_counter() - began

    async def skip_to(self, turns):
        missing = [("ai" if number % 2 else "user", text(number)) for number in range(2 * self.turns, 2 * turns)]
        await self.graph.aupdate_state(THREAD, {"messages": missing}, as_node="answer")
        self.turns = turns


async def compare(client, url, lengths, whole):
    sessions = client.sessions("turns")
    async with AsyncPostgresSaver.from_conn_string(url) as saver:
        await saver.setup()
        chats = {
            "PostgreSQL": Chat(saver),
            TURNS: Chat(Checkpointer(sessions), lambda: atomically(sessions)),
            "hastate, each step": Chat(Checkpointer(client.sessions("steps"))),
            "in memory": Chat(InMemorySaver()),
        }
        print("turns", *chats, "bytes stored for each of the text", sep=" | ")
        for length in lengths:
            while chats[TURNS].turns < length - SAMPLES and length <= whole:
                await chats[TURNS].turn()
            for chat in chats.values():
                if chat.turns < length - SAMPLES:
                    await chat.skip_to(length - SAMPLES)
            rounds = [[await chat.turn() for chat in chats.values()] for _ in range(SAMPLES)]
            medians = [f"{statistics.median(times) * 1000:.1f} ms" for times in zip(*rounds, strict=True)]
            stored = (await sessions.count()).bytes / sum(len(text(n).encode()) for n in range(2 * length))
            print(length, *medians, f"{stored:.1f}" if length <= whole else "", sep=" | ", flush=True)


async def time_reads(sessions, lengths):
    """Reads the newest checkpoint of threads whose state has one size, with a checkpointer that has nothing cached."""

    class Latest(TypedDict):
        message: str

    builder = StateGraph(Latest).add_node("answer", lambda _: {"message": text(2 * turn + 1)}).add_edge(START, "answer")
    graph, times = builder.compile(checkpointer=Checkpointer(sessions)), []
    for turn in range(max(lengths)):
        async with atomically(sessions):
            await graph.ainvoke({"message": text(2 * turn)}, THREAD)
        if any(0 < length - turn <= SAMPLES for length in lengths):
            began = time.perf_counter()
            await Checkpointer(sessions).aget_tuple(THREAD)
            times.append(time.perf_counter() - began)
        if turn + 1 in lengths:
            print(
                f"a first read after {turn + 1} turns: {statistics.median(times[-SAMPLES:]) * 1000:.1f} ms", flush=True
            )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--postgres", required=True, help="the directory of its programs")
    parser.add_argument("--turns", type=int, nargs="+", default=[10, 100, 1000])
    parser.add_argument("--whole", type=int, default=1000, help="skip turns beyond this length, and report no size")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        postgres(options.postgres) as url,
        Cluster(Path(directory), flags=["--profile", "wan"]) as cluster,
    ):
        client = cluster.client(hastate.AsyncClient)
        asyncio.run(compare(client, url, options.turns, options.whole))
        asyncio.run(time_reads(client.sessions("reads"), options.turns))


main()
