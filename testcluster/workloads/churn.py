# SPDX-License-Identifier: Apache-2.0
"""A team's own model server: it has no health route, and calls its model in the event loop."""

import time

from fastapi import FastAPI

app = FastAPI()


async def predict(body: dict[str, int]) -> dict[str, int]:
    time.sleep(0.2)  # noqa: ASYNC251
    return {"churn": 2 * body["input"]}


app.add_api_route("/predict", predict, methods=["POST"])
