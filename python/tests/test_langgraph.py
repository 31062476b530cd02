# SPDX-License-Identifier: Apache-2.0
"""The checkpointer, with real LangGraph and a real cluster."""

import asyncio
import gzip
import itertools
import json
import operator
import random
from typing import Annotated, TypedDict

import pytest
from cluster import ROOT

import hastate
from hastate import _checkpoint_log, _delta

pytest.importorskip("langgraph", reason="the oldest environment has no extras")

from langgraph.channels import DeltaChannel
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Command, interrupt

from hastate.langgraph import Checkpointer

_groups = itertools.count()
THREAD = {"configurable": {"thread_id": "t"}}


@pytest.fixture
def sessions(cluster):
    with cluster.client() as client:
        yield client.sessions(f"graph{next(_groups)}")


@pytest.fixture
def small_segments(monkeypatch):
    monkeypatch.setattr(_checkpoint_log, "MIN_GROWTH", 0)


def text(seed, size):
    """Returns text that compresses less than prose does."""
    return random.Random(seed).randbytes(size // 2).hex()


def graph(state, node, checkpointer):
    return StateGraph(state).add_node("node", node).add_edge(START, "node").compile(checkpointer=checkpointer)


def chat(checkpointer, size=4000):
    return graph(MessagesState, lambda state: {"messages": [("ai", text(len(state["messages"]), size))]}, checkpointer)


def contents(state):
    return [message.content for message in state.values["messages"]]


@pytest.mark.parametrize("growth", [_checkpoint_log.MIN_GROWTH, 0])
def test_conformance(cluster, monkeypatch, growth):
    monkeypatch.setattr(_checkpoint_log, "MIN_GROWTH", growth)

    @checkpointer_test(name="hastate")
    async def checkpointer():
        async with cluster.client(hastate.AsyncClient) as client:
            yield Checkpointer(client.sessions(f"graph{next(_groups)}"))

    report = asyncio.run(validate(checkpointer))
    assert [failure for result in report.results.values() for failure in result.failures] == []
    assert len(report.results) >= 8 and all(result.passed for result in report.results.values()), report.to_dict()


def test_a_long_chat_is_small_and_keeps_its_history(sessions):
    agent, said = chat(Checkpointer(sessions, labels=lambda thread: {"user": thread.upper()})), []
    for turn in range(30):
        agent.invoke({"messages": [("user", str(turn))]}, THREAD)
        said += [str(turn), text(2 * turn + 1, 4000)]
    usage = sessions.count()
    assert usage.bytes < 3 * len("".join(said))
    assert sessions.count(labels={"thread": "t", "user": "T"}) == usage

    restarted = chat(Checkpointer(sessions))
    history = list(restarted.get_state_history(THREAD))
    assert [contents(state) for state in history[::3]] == [said[:end] for end in range(60, 0, -2)]
    restarted.invoke({"messages": [("user", "fork")]}, history[-3].config)
    assert contents(agent.get_state(THREAD))[:3] == [*said[:2], "fork"]

    agent.checkpointer.prune(["t"])
    assert [contents(state)[:3] for state in restarted.get_state_history(THREAD)] == [[*said[:2], "fork"]]
    assert sessions.count().sessions == 4
    agent.checkpointer.delete_thread("t")
    assert sessions.count().sessions == 0


def test_the_newest_checkpoint_is_read_without_the_history(sessions, small_segments, monkeypatch):
    class Counter(TypedDict):
        count: int

    def reads():
        with monkeypatch.context() as patch:
            ids, fetch = [], sessions._fetch
            patch.setattr(sessions, "_fetch", lambda id, *rest: ids.append(id) or fetch(id, *rest))
            assert Checkpointer(sessions).get(THREAD)["channel_values"] == {"count": len(counts)}
            return len(ids)

    agent, counts = graph(Counter, lambda state: {"count": state["count"] + 1}, Checkpointer(sessions)), []
    for turn in range(12):
        agent.invoke({"count": turn}, THREAD)
        counts.append(turn)
        assert reads() == 6  # the head twice and one chunk, of the index and of one segment
    assert sessions.count("conv/").sessions > 4


def test_a_large_value(sessions):
    chat(Checkpointer(sessions), size=3 << 20).invoke({"messages": [("user", "hello")]}, THREAD)
    assert contents(chat(Checkpointer(sessions)).get_state(THREAD)) == ["hello", text(1, 3 << 20)]


def test_an_interrupt_in_a_subgraph_resumes_in_another_process(sessions, small_segments):
    class State(TypedDict):
        said: Annotated[list, operator.add]

    def agent():
        inner = graph(State, lambda _: {"said": [interrupt("sure?")]}, None)
        return graph(State, inner, Checkpointer(sessions))

    assert asyncio.run(agent().ainvoke({"said": []}, THREAD))["__interrupt__"][0].value == "sure?"
    assert asyncio.run(agent().ainvoke(Command(resume="yes"), THREAD)) == {"said": ["yes"]}


@pytest.mark.parametrize("frequency", [5, 1000])
def test_pruning_keeps_what_a_delta_channel_needs(sessions, small_segments, frequency):
    channel = DeltaChannel(lambda state, writes: sum(writes, state), list, snapshot_frequency=frequency)

    class State(TypedDict):
        said: Annotated[list, channel]

    agent = graph(State, lambda _: {"said": ["ok"]}, Checkpointer(sessions))
    for turn in range(7):
        assert agent.invoke({"said": [turn]}, THREAD)["said"][::2] == list(range(turn + 1))
        agent.checkpointer.prune(["t"])


def test_differences():
    rng = random.Random(1)
    content, delta = b"", None
    for _ in range(300):
        start = rng.randint(0, len(content))
        new = rng.randbytes(rng.choice([0, 1, 3000]))
        edited = content[:start] + new + content[start + rng.choice([0, 5, 2000]) :]
        delta = _delta.Delta(_delta.difference(content, edited), delta)
        assert delta.content() == edited
        content = edited
    grown = b"new length" + content[5:] + b"new item"
    assert [piece for piece in _delta.difference(content, grown) if isinstance(piece, bytes)] == [
        b"new length",
        b"new item",
    ]


def test_fixture_of_layout_1(sessions):
    """Every later version must read it."""
    for id, value in json.loads(gzip.decompress((ROOT / "tests/langgraph-v1.json.gz").read_bytes())).items():
        sessions.put(id, bytes.fromhex(value))
    history = list(chat(Checkpointer(sessions)).get_state_history(THREAD))
    assert (len(history), contents(history[0])) == (9, ["0", text(1, 600), "1", text(3, 600), "2", text(5, 600)])
