# SPDX-License-Identifier: Apache-2.0
"""The vllm command for forkserver.py, with the modules loaded that each start would import."""

import importlib

from vllm.entrypoints.cli.main import main
from vllm.model_executor.models.llama import LlamaForCausalLM
from vllm.model_executor.models.registry import ModelRegistry
from vllm.utils import system_utils

__all__ = ["main"]

for module in (
    "vllm.entrypoints.cli.serve",
    "vllm.entrypoints.cli.benchmark.main",
    "vllm.entrypoints.cli.run_batch",
    "vllm.entrypoints.anthropic.serving",
    "vllm.entrypoints.openai.responses.serving",
    "vllm.entrypoints.generate.api_router",
    "vllm.model_executor.layers.quantization.online.base",
    "vllm.v1.engine.async_llm",
    "vllm.v1.engine.core",
    "scripted_vllm.engine",
):
    importlib.import_module(module)

# Each start would inspect the model's class in a new interpreter.
ModelRegistry.register_model("LlamaForCausalLM", LlamaForCausalLM)
# Each start would spawn its engine, because PyTorch takes any fork for one that breaks CUDA.
vars(system_utils)["cuda_is_in_bad_fork"] = lambda: False
