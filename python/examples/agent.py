# SPDX-License-Identifier: Apache-2.0
"""A FastAPI agent whose conversations go on after its host is killed. See the README for how to run it.

Each turn is one item of a conversation. The client numbers its turns, so a turn that it repeats after a failover
is answered from the history and recorded only once.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from datetime import timedelta

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel

import hastate

client = hastate.AsyncClient(name="agent")
instance = hastate.Instance(client, os.environ.get("AGENT_CONTROL", "127.0.0.1:9101"), stall_timeout=30)


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with client, instance:
        yield


app = FastAPI(lifespan=lifespan)
STATUS = {hastate.InvalidArgument: 400, hastate.Conflict: 409, hastate.LimitExceeded: 413}


@app.exception_handler(hastate.Error)
async def report(_: Request, error: hastate.Error) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, STATUS.get(type(error), 503))


class Message(BaseModel):
    text: str


class Turn(BaseModel):
    text: str
    reply: str


async def generate(history: list[Turn], text: str) -> AsyncIterator[str]:
    """Stands in for a language model."""
    memory = f"Before that you said: {history[-1].text}" if history else "Nice to meet you."
    for word in f"You said: {text}. {memory}".split():
        await asyncio.sleep(0.001)
        yield word


async def turns(conversation: hastate.AsyncConversation) -> list[Turn]:
    return [Turn.model_validate_json(item) for item in await conversation.items()]


@app.get("/chats/{chat}")
async def read(chat: str) -> list[Turn]:
    return await turns(hastate.AsyncConversation(client.sessions(), chat))


@app.put("/chats/{chat}/turns/{number}")
async def talk(chat: str, number: int, message: Message) -> Turn:
    async with instance.work() as lease:
        conversation = hastate.AsyncConversation(lease.sessions, chat, ttl=timedelta(days=1))
        history = await turns(conversation)
        if 0 <= number < len(history) and history[number].text == message.text:
            return history[number]
        if number != len(history):
            raise HTTPException(409, f"the next turn is {len(history)}")
        words = []
        async for word in generate(history, message.text):
            words.append(word)
            lease.progress()
        turn = Turn(text=message.text, reply=" ".join(words))
        await conversation.append(turn.model_dump_json().encode(), at=number)
        return turn
