# SPDX-License-Identifier: Apache-2.0
"""The server of soak_turns.py: one agent of LangGraph, and one of the OpenAI Agents SDK."""

import os
import sys

import agents
import openai
import uvicorn
from fastapi import FastAPI
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph

import hastate
from hastate.langgraph import Checkpointer

PORT, MODEL_URL, RUNS = sys.argv[1:]
MAX_TOKENS, WINDOW = 3, 1  # the model sees only the newest message, so that a small CPU is enough

instance = hastate.Instance()
app = FastAPI()
app.add_middleware(hastate.PrimaryMiddleware, instance=instance, turns=["POST:/**"])
runs = os.open(RUNS, os.O_WRONLY | os.O_APPEND | os.O_CREAT)  # gets one byte for each run of a handler

model = ChatOpenAI(base_url=MODEL_URL, api_key="none", model="model", max_tokens=MAX_TOKENS, temperature=1)


async def answer(state: MessagesState):
    return {"messages": [await model.ainvoke(state["messages"][-WINDOW:])]}


builder = StateGraph(MessagesState).add_node(answer).add_edge(START, "answer")
graph = builder.compile(checkpointer=Checkpointer(instance.sessions))

agents.set_tracing_disabled(True)
agent = agents.Agent(
    name="assistant",
    model=agents.OpenAIChatCompletionsModel("model", openai.AsyncOpenAI(base_url=MODEL_URL, api_key="none")),
    model_settings=agents.ModelSettings(max_tokens=MAX_TOKENS, temperature=1),
)


@app.post("/langgraph/{chat}")
async def langgraph_turn(chat: str, text: str):
    os.write(runs, b".")
    state = await graph.ainvoke({"messages": [("user", text)]}, {"configurable": {"thread_id": chat}})
    return state["messages"][-1].content


@app.get("/langgraph/{chat}")
async def langgraph_history(chat: str):
    state = await graph.aget_state({"configurable": {"thread_id": chat}})
    return [message.content for message in state.values["messages"]]


@app.post("/agents/{chat}")
async def agents_turn(chat: str, text: str):
    os.write(runs, b".")
    config = agents.RunConfig(session_input_callback=lambda _history, new: new)
    session = hastate.AgentSession(instance.sessions, chat)
    return (await agents.Runner.run(agent, text, session=session, run_config=config)).final_output


@app.get("/agents/{chat}")
async def agents_history(chat: str):
    items = await hastate.AgentSession(instance.sessions, chat).get_items()
    return [item["content"] if item["role"] == "user" else item["content"][0]["text"] for item in items]


uvicorn.run(app, port=int(PORT), log_level="warning")
