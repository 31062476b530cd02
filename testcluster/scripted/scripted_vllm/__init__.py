# SPDX-License-Identifier: Apache-2.0
"""A vLLM platform plugin whose tokens come from a script.

The API server, templates, parsers, grammars, scheduler, prefix cache and metrics are vLLM's own.
"""


def platform() -> str:
    return "scripted_vllm.cpu.Platform"
