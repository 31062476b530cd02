# SPDX-License-Identifier: Apache-2.0
"""blocking_embedder.py PORT: an embedding server that calls its model in the event loop, as many small ones do.

While it has a backlog, it finishes a batch every second, and health checks wait behind all of them.
"""

import sys
import time
from typing import Any

import fastapi  # type: ignore[import-not-found, unused-ignore]
import uvicorn  # type: ignore[import-not-found, unused-ignore]

MODEL = "tiny"
BATCH_SECONDS = 1


async def models() -> dict[str, Any]:
    return {"object": "list", "data": [{"object": "model", "id": MODEL}]}


async def embeddings(body: dict[str, Any]) -> dict[str, Any]:
    texts = body["input"] if isinstance(body["input"], list) else [body["input"]]
    time.sleep(BATCH_SECONDS)  # noqa: ASYNC251
    data = [{"object": "embedding", "index": i, "embedding": [0.6, 0.8]} for i in range(len(texts))]
    return {"object": "list", "model": MODEL, "data": data}


if __name__ == "__main__":
    app = fastapi.FastAPI()
    app.add_api_route("/v1/models", models)
    app.add_api_route("/v1/embeddings", embeddings, methods=["POST"])
    uvicorn.run(app, port=int(sys.argv[1]), log_level="warning")
