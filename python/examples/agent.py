# SPDX-License-Identifier: Apache-2.0
"""A FastAPI agent whose conversations go on after its host is killed. See the README for how to run it.

Each turn is one item of a conversation. The client numbers its turns, so a turn that it repeats after a failover
is answered from the history and recorded only once.
"""

import asyncio
from collections.abc import AsyncIterator
from datetime import timedelta

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

import hastate

instance = hastate.Instance(stall_timeout=30)
app = FastAPI()
app.add_middleware(hastate.PrimaryMiddleware, instance=instance, exempt=["/health"])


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


@app.get("/health")
async def health() -> str:
    return "ok"


@app.get("/chats/{chat}")
async def read(chat: str) -> list[Turn]:
    return await turns(hastate.AsyncConversation(instance.sessions, chat))


@app.put("/chats/{chat}/turns/{number}")
async def talk(chat: str, number: int, message: Message) -> Turn:
    conversation = hastate.AsyncConversation(instance.sessions, chat, ttl=timedelta(days=1))
    history = await turns(conversation)
    if 0 <= number < len(history) and history[number].text == message.text:
        return history[number]
    if number != len(history):
        raise HTTPException(409, f"the next turn is {len(history)}")
    words = []
    async for word in generate(history, message.text):
        words.append(word)
        instance.progress()
    turn = Turn(text=message.text, reply=" ".join(words))
    await conversation.append(turn.model_dump_json().encode(), at=number)
    return turn
