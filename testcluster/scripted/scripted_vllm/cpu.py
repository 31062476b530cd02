# SPDX-License-Identifier: Apache-2.0
"""vLLM's CPU platform without the compiled kernels, which the wheel on PyPI lacks."""

from typing import Any

from vllm.platforms.cpu import CpuPlatform


class Platform(CpuPlatform):
    @classmethod
    def check_and_update_config(cls, config: Any) -> None:
        config.parallel_config.worker_cls = "scripted_vllm.engine.Worker"
        config.scheduler_config.scheduler_cls = "scripted_vllm.engine.Scheduler"
        config.scheduler_config.async_scheduling = False

    @classmethod
    def import_kernels(cls) -> None:
        pass

    def is_sleep_mode_available(self) -> bool:
        return True
