# SPDX-License-Identifier: Apache-2.0
"""Runs the scripts in vLLM's engine process."""

import os
import time
from typing import Any

import torch
from tokenizers import Tokenizer
from vllm import distributed
from vllm.v1.core.sched import scheduler
from vllm.v1.core.single_type_kv_cache_manager import FullAttentionManager
from vllm.v1.kv_cache_interface import AttentionSpec
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.worker.worker_base import CompilationTimes, WorkerBase

import greedy
from script import STEP_SECONDS, Script

CACHE_TOKENS = 1 << 20
scripts: dict[str, Script] = {}  # by request ID


class Scheduler(scheduler.Scheduler):
    """Skips the requests that are held."""

    running: list[Any]

    def schedule(self, *args: Any, **kwargs: Any) -> Any:
        held = [r for r in self.running if r.request_id in scripts and scripts[r.request_id].held()]
        self.running = [r for r in self.running if r not in held]
        output = super().schedule(*args, **kwargs)
        self.running += held
        return output


def sample(script: Script, mask: Any) -> int:
    """Returns the script's next token that the grammar's bit mask allows."""
    token = script.choices()[0]
    if mask is not None:
        token = next(t for t in (*script.choices(), *range(len(mask) * 32)) if mask[t >> 5] >> (t & 31) & 1)
    script.advance(token)
    return token


class Worker(WorkerBase):
    def init_device(self) -> None:
        parallel = self.parallel_config
        if parallel.world_size > 1:
            self.device = torch.device("cpu")
            distributed.init_distributed_environment(
                parallel.world_size, self.rank, self.distributed_init_method, self.local_rank, "gloo"
            )
            distributed.ensure_model_parallel_initialized(parallel.tensor_parallel_size, 1)

    def load_model(self, **_: Any) -> None:
        self.tokenizer = Tokenizer.from_file(os.path.join(self.model_config.tokenizer, "tokenizer.json"))

    def get_kv_cache_layer_configs(self) -> dict[str, Any]:
        spec = AttentionSpec(block_size=self.cache_config.block_size, num_kv_heads=1, head_size=1, dtype=torch.float32)
        return {"layer": FullAttentionManager.layer_config(spec)}

    def get_supported_kv_cache_layouts(self) -> list[str]:
        return ["LBHNC"]

    def determine_available_memory(self) -> int:
        return 8 * CACHE_TOKENS  # a key and a value of one float32 each; nothing is allocated

    def compile_or_warm_up_model(self) -> Any:
        return CompilationTimes(0, 0)

    def get_supported_tasks(self) -> tuple[str, ...]:
        return ("generate",)

    def execute_model(self, step: Any) -> Any:
        if self.parallel_config.world_size > 1:  # as with a real model, each step needs every rank
            torch.distributed.all_reduce(torch.ones(1))
        time.sleep(STEP_SECONDS if step.num_scheduled_tokens else 5 * STEP_SECONDS)
        for request in step.finished_req_ids:
            scripts.pop(request, None)
        cached = step.scheduled_cached_reqs
        computed = dict(zip(cached.req_ids, cached.num_computed_tokens, strict=True))
        for new in step.scheduled_new_reqs:
            computed[new.req_id] = new.num_computed_tokens
            if new.req_id not in scripts:
                scripts[new.req_id] = (greedy.Greedy if greedy.URL else Script)(self.tokenizer, new.prompt_token_ids)
        # A request in the middle of a chunked prefill gets no token.
        self.due = {r: computed[r] + n >= scripts[r].length for r, n in step.num_scheduled_tokens.items()}
        return None if self.due else ModelRunnerOutput(req_ids=[])

    def sample_tokens(self, grammar: Any) -> Any:
        masks = (
            dict(zip(grammar.structured_output_request_ids, grammar.grammar_bitmask, strict=False)) if grammar else {}
        )
        tokens = [[sample(scripts[r], masks.get(r))] if due else [] for r, due in self.due.items()]
        return ModelRunnerOutput(req_ids=list(self.due), sampled_token_ids=tokens)

    def do_nothing(self, *args: Any, **kwargs: Any) -> None:
        pass

    initialize_from_config = sleep = wake_up = do_nothing
    reset_encoder_cache = probe_forward = execute_dummy_batch = do_nothing
