# SPDX-License-Identifier: Apache-2.0
"""An SGLang plugin whose logits come from a script.

The HTTP server, templates, parsers, grammars, sampler, scheduler, cache and metrics are SGLang's own.
"""

import copy
import functools
import os
import time
from collections.abc import Callable
from typing import Any

from tokenizers import Tokenizer

from script import STEP_SECONDS, Script

batch_requests: list[Any] = []  # of the forward pass in progress
parked: list[Any] = []  # the batch of held requests, during a decode step of the others


@functools.cache
def load_tokenizer(model_path: str) -> Tokenizer:
    return Tokenizer.from_file(os.path.join(model_path, "tokenizer.json"))


def script_of(request: Any, model_path: str) -> Script:
    """Returns the request's script, advanced over the tokens that were sampled since the last call."""
    if not hasattr(request, "script"):
        request.script = Script(load_tokenizer(model_path), request.origin_input_ids)
    script: Script = request.script
    for token in request.output_ids[script.length - len(request.origin_input_ids) :]:
        script.advance(token)
    return script


def remember_batch(original: Callable[..., Any], worker: Any, batch: Any, *args: Any, **kwargs: Any) -> Any:
    batch_requests[:] = batch.reqs
    return original(worker, batch, *args, **kwargs)


def forward(runner: Any, *args: Any, **kwargs: Any) -> Any:
    import torch
    from sglang.srt.layers.logits_processor import LogitsProcessorOutput
    from sglang.srt.model_executor.model_runner import ModelRunnerOutput

    time.sleep(STEP_SECONDS)
    logits = torch.zeros(len(batch_requests), runner.model_config.vocab_size)
    for row, request in zip(logits, batch_requests, strict=True):
        best, second = script_of(request, runner.model_config.model_path).choices()
        row[second], row[best] = 100, 200
    return ModelRunnerOutput(logits_output=LogitsProcessorOutput(next_token_logits=logits), can_run_graph=False)


def park_held(original: Callable[..., Any], scheduler: Any, batch: Any) -> Any:
    """Takes the held requests out of a decode step. An aborted request needs that step to finish."""
    held = [r for r in batch.reqs if script_of(r, scheduler.model_config.model_path).held() and not r.to_finish]
    if len(held) == len(batch.reqs):
        time.sleep(5 * STEP_SECONDS)
        return None
    if held:
        parked.append(copy.copy(batch))
        parked[0].filter_batch(reqs_to_exclude=[r for r in batch.reqs if r not in held])
        batch.filter_batch(reqs_to_exclude=held)
    return original(scheduler, batch)


def unpark(original: Callable[..., Any], scheduler: Any, *args: Any, **kwargs: Any) -> None:
    original(scheduler, *args, **kwargs)
    if parked:
        scheduler.running_batch.merge_batch(parked.pop())


def register() -> None:
    from sglang.srt.plugins.hook_registry import HookRegistry, HookType

    for target, hook, kind in (
        ("managers.tp_worker.TpModelWorker.forward_batch_generation", remember_batch, HookType.AROUND),
        ("model_executor.model_runner.ModelRunner.forward", forward, HookType.REPLACE),
        ("managers.scheduler.Scheduler.update_running_batch", park_held, HookType.AROUND),
        ("managers.scheduler.Scheduler.process_batch_result", unpark, HookType.AROUND),
    ):
        HookRegistry.register(f"sglang.srt.{target}", hook, kind)
