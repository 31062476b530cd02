# SPDX-License-Identifier: Apache-2.0
"""A Triton model that doubles its input."""

import triton_python_backend_utils as utils


class TritonPythonModel:
    def execute(self, requests):
        inputs = (utils.get_input_tensor_by_name(r, "X").as_numpy() for r in requests)
        return [utils.InferenceResponse([utils.Tensor("Y", 2 * x)]) for x in inputs]
