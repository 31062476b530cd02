# SPDX-License-Identifier: Apache-2.0
"""The Python twin of serveNotes in servers.go. Usage: server.py PORT."""

import sys

import uvicorn
from fastapi import FastAPI, Request

import hastate

instance = hastate.Instance()
app = FastAPI()
app.add_middleware(hastate.PrimaryMiddleware, instance=instance, turns=["POST:/python/*"])


@app.post("/python/{chat}")
async def talk(chat: str, request: Request) -> int:
    conversation = hastate.AsyncConversation(instance.sessions, chat)
    await conversation.append(await request.body())
    return len(await conversation.items())


uvicorn.run(app, port=int(sys.argv[1]), log_level="warning")
