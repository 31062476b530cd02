# SPDX-License-Identifier: Apache-2.0
"""The server of test_turns.py. A request with `hold` waits in its handler while that file exists."""

import asyncio
import os
import sys
from pathlib import Path

import uvicorn
from fastapi import FastAPI, HTTPException
from fastapi.responses import StreamingResponse

import hastate

instance = hastate.Instance()
app = FastAPI()
app.add_middleware(hastate.PrimaryMiddleware, instance=instance, turns=["POST:/turns/**"])


def conversation(chat, kind=hastate.AsyncConversation):
    return kind(instance.sessions, chat, labels={"user": chat})


async def think(hold):
    """Only the first run waits, and says which process it is."""
    if hold and not await asyncio.to_thread(os.path.getsize, hold):
        await asyncio.to_thread(Path(hold).write_text, sys.argv[1])
        while await asyncio.to_thread(os.path.exists, hold):  # noqa: ASYNC110 - another process signals
            await asyncio.sleep(0.02)


@app.post("/turns/{chat}")
@app.post("/plain/{chat}")
async def talk(chat: str, text: str, hold: str = "", size: int = 0):
    await conversation(chat).append(text.encode())
    await think(hold)
    await asyncio.to_thread(conversation(chat, hastate.Conversation).append, b"reply")
    await conversation(chat + "-log").append(b"turn")
    if text == "refuse":
        raise HTTPException(403)
    if text == "crash":
        raise RuntimeError(text)
    return {"items": [item.decode() for item in await conversation(chat).items()], "random": os.urandom(8 + size).hex()}


@app.post("/turns/{chat}/edit")
async def edit(chat: str, hold: str = ""):
    popped = await conversation(chat).pop()
    await think(hold)
    await conversation(chat).append(popped.upper())


@app.post("/turns/{chat}/summarize")
async def summarize(chat: str, clear: bool, hold: str = ""):
    summary = b"+".join(await conversation(chat).items())
    await think(hold)
    if clear:
        await conversation(chat).clear()
        await conversation(chat).append(summary)
    else:
        await conversation(chat).replace(summary)


@app.post("/turns/{chat}/stream")
async def stream(chat: str, hold: str = ""):
    async def events():
        await conversation(chat).append(b"question")
        yield "data: one\n\n"
        yield "data: [DONE]\n\n"
        await think(hold)

    return StreamingResponse(events(), media_type="text/event-stream")


uvicorn.run(app, port=int(sys.argv[2]), log_level="warning")
