# SPDX-License-Identifier: Apache-2.0
"""Asks the model through each gate with NVIDIA's HTTP and gRPC clients."""

import queue
import sys

import numpy as np
from tritonclient import grpc, http


def inputs(protocol):
    tensor = protocol.InferInput("X", [3], "INT32")
    tensor.set_data_from_numpy(np.array([1, 2, 3], dtype=np.int32))
    return [tensor]


def check(gate):
    client = grpc.InferenceServerClient(gate)
    results = [client.infer("double", inputs(grpc)), http.InferenceServerClient(gate).infer("double", inputs(http))]
    streamed = queue.Queue()
    client.start_stream(lambda result, error: streamed.put(error or result))
    client.async_stream_infer("double", inputs(grpc))
    results.append(streamed.get(timeout=60))
    client.close()
    for result in results:
        assert result.as_numpy("Y").tolist() == [2, 4, 6], result


for address in sys.argv[1:]:
    check(address)
print(len(sys.argv) - 1, "gates: http, grpc and grpc stream are right")
