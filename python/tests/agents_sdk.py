# SPDX-License-Identifier: Apache-2.0
"""The client of TestAgentConversations: two agents of the OpenAI Agents SDK, with a tool call in each turn."""

import asyncio
import itertools
import sys
from pathlib import Path

import agents
import openai
import pytest

import hastate

GATE, ENDPOINTS, SIGNALS = sys.argv[1:]
TURNS = 50
CUTS = {5: "before-headers", 15: "text5", 25: "after-headers", 35: "before-headers", 45: "text12"}


def api(key):
    """The caller must close the client.

    If it is garbage collected instead, its finalizer unregisters a closed file descriptor from the event loop.
    A new connection that has reused the descriptor then times out.
    """
    return openai.AsyncOpenAI(base_url=f"{GATE}/v1", api_key=key, max_retries=0)


def passage(word):
    return [f"{word}{n}" for n in range(1, 13)]


async def await_relay(name, kill):
    """Tells the test that the previous cut is behind this agent, and waits until the relay is armed."""
    await asyncio.to_thread(Path(SIGNALS, f"{name}{kill}").touch)
    while not await asyncio.to_thread(Path(SIGNALS, str(kill)).exists):  # noqa: ASYNC110 - another process signals
        await asyncio.sleep(0.05)


async def converse(name, gate, session=None):
    calls, prompt_sizes, previous = [], [], None

    @agents.function_tool
    def record(words: str) -> str:
        calls.append((turn, words.lower().split()))
        return f"{turn:02}"

    for turn in range(TURNS):
        if cut := CUTS.get(turn, ""):
            await await_relay(name, turn // 10)
        agent = agents.Agent(
            name=name,
            instructions=lambda *_, turn=turn: "#result" if len(calls) > turn else "#call",
            tools=[record],
            model=agents.OpenAIResponsesModel("scripted", gate),
            model_settings=agents.ModelSettings(
                store=False if session else None, extra_headers={"X-Test-Case": name, "X-Test-Cut": cut}
            ),
        )
        state = {"session": session} if session else {"previous_response_id": previous}
        if turn % 2 and cut != "before-headers":
            result = agents.Runner.run_streamed(agent, f"{turn:02}", **state)
            async for _ in result.stream_events():
                pass
        else:
            result = await agents.Runner.run(agent, f"{turn:02}", **state)
        assert result.final_output.lower().split() == passage("text"), (name, turn, result.final_output)
        previous = result.last_response_id
        prompt_sizes.append(result.raw_responses[0].usage.input_tokens)
    assert calls == [(turn, passage("arg")) for turn in range(TURNS)], calls
    # All turns have the same number of tokens, so the servers' counts show any that is lost or repeated.
    growth = {after - before for before, after in itertools.pairwise(prompt_sizes)}
    assert len(growth) == 1 and min(growth) > 0, prompt_sizes
    print(f"{name}: {TURNS} turns, {len(calls)} tool calls, each prompt {min(growth)} tokens longer", flush=True)
    return previous, prompt_sizes


async def check_access(owner, other, last):
    for call in other.retrieve(last), other.delete(last), other.create(model="scripted", previous_response_id=last):
        with pytest.raises(openai.NotFoundError):
            await call
    assert (await owner.retrieve(last)).output_text.lower().split() == passage("text")
    await owner.delete(last)
    with pytest.raises(openai.NotFoundError):
        await owner.retrieve(last)


async def main():
    agents.set_tracing_disabled(True)
    async with hastate.AsyncClient(ENDPOINTS) as client, api("key-of-alice") as alice, api("key-of-bob") as bob:
        session = hastate.AgentSession(client.sessions(), "chat")
        assert isinstance(session, agents.Session)
        (last, by_id), (_, by_session) = await asyncio.gather(
            converse("by-id", alice), converse("by-session", alice, session)
        )
        assert by_id == by_session
        outputs = [item["output"] for item in await session.get_items() if item.get("type") == "function_call_output"]
        assert outputs == [f"{turn:02}" for turn in range(TURNS)]
        await check_access(alice.responses, bob.responses, last)


asyncio.run(main())
