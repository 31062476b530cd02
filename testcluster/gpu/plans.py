# SPDX-License-Identifier: Apache-2.0
"""The fleets of a run. All their servers share one device, and have hastate's default settings."""

import shlex
import sys
from typing import Any

import counting
from clients import CHAT, COMPLETIONS
from fleet import HOSTS, Plan
from machine import HERE, Machine, output_of

# SHARE is how much of the GPU each server takes.
SHARE = 0.3
CPU_MIB = 8


def weights_mib(machine: Machine) -> int:
    return int(SHARE * machine.gpu_mib) or CPU_MIB


def model(machine: Machine, preset: str, command: list[str], env: dict[str, str]) -> dict[str, Any]:
    # The caches are empty, so that the first start compiles its kernels. A confined server may be unable to create
    # anything in the directories above its fleet's.
    directories = {}
    for variable in "TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR", "VLLM_CACHE_ROOT", "TMPDIR":
        directory = machine.work / variable.lower()
        directory.mkdir(exist_ok=True)
        directories[variable] = str(directory)
    env = directories | env
    return {"preset": preset, "command": command, "env": env, "hosts": HOSTS[:2], "gpus": [int(machine.gpu)]}


def add_daemons(machine: Machine, plan: Plan, command: list[str]) -> Plan:
    """Gives each server a weights daemon. The two meet in a temporary directory of their own."""
    plan.model["env"]["HASTATE_WEIGHTS_DAEMON"] = shlex.join(command)
    plan.model["per_host"] = {}
    for host in plan.model["hosts"]:
        directory = machine.work / f"{plan.name[0]}{host[-1]}"  # a socket's path has at most 107 bytes
        directory.mkdir()
        own = {"TMPDIR": str(directory)}
        plan.model["per_host"][host] = {"env": own}
        plan.daemons.append((command, plan.model["env"] | own))
    return plan


def torch_command(machine: Machine, *flags: str) -> list[str]:
    return [sys.executable, str(HERE / "torch_server.py"), "--port", "{port}", "--device", machine.device, *flags]


def torch_pair(machine: Machine) -> Plan:
    command = torch_command(machine, "--mib", str(weights_mib(machine)))
    return Plan("pytorch", COMPLETIONS, model(machine, "openai", command, {}))


def torch_with_daemons(machine: Machine) -> Plan:
    plan = Plan("pytorch-daemon", COMPLETIONS, model(machine, "openai", torch_command(machine, "--daemon"), {}))
    daemon = [sys.executable, str(HERE / "weights_daemon.py"), machine.device, str(weights_mib(machine))]
    return add_daemons(machine, plan, daemon)


def vllm_program(machine: Machine) -> list[str]:
    if machine.has_gpu:
        return [sys.executable, "-m", "vllm.entrypoints.cli.main"]
    return [sys.executable, str(HERE / "vllm_on_cpu.py")]


def vllm_model(machine: Machine, *flags: str) -> dict[str, Any]:
    weights = machine.work / "weights"
    if not weights.exists():
        output_of(sys.executable, HERE / "vllm_model.py", weights, machine.device, env=machine.env, timeout=600)

    command = [*vllm_program(machine), "serve", str(weights), *flags]
    command += ["--host", "127.0.0.1", "--port", "{port}", "--served-model-name", counting.MODEL]
    env = {
        "HF_HUB_OFFLINE": "1",
        "VLLM_NO_USAGE_STATS": "1",
        "VLLM_USE_FLASHINFER_SAMPLER": "0",  # it would download its kernels, or need nvcc
        "VLLM_HOST_IP": "127.0.0.1",
        "GLOO_SOCKET_IFNAME": "lo",
    }
    if machine.has_gpu:
        command += ["--gpu-memory-utilization", str(SHARE)]
    else:
        command += ["--enforce-eager"]
        env["PYTHONPATH"] = str(HERE.parent / "scripted")
        env["VLLM_WORKER_MULTIPROC_METHOD"] = "fork"
        env["OMP_NUM_THREADS"] = "1"
    return model(machine, "vllm", command, env)


def vllm_pair(machine: Machine) -> Plan:
    return Plan("vllm", CHAT, vllm_model(machine))


def vllm_with_spare(machine: Machine) -> Plan:
    settings = vllm_model(machine, "--enable-sleep-mode")
    settings["env"]["VLLM_SERVER_DEV_MODE"] = "1"
    settings["hosts"] = HOSTS[:1]
    settings["spares"] = {HOSTS[2]: settings["gpus"]}
    return Plan("vllm-spare", CHAT, settings)


def vllm_with_daemons(machine: Machine) -> Plan:
    loader = '{"fallback": false, "state_timeout_s": 1800}'
    settings = vllm_model(machine, "--load-format", "ipc_cache", "--model-loader-extra-config", loader)
    daemon = [*vllm_program(machine), "preload", "--model", str(machine.work / "weights")]
    return add_daemons(machine, Plan("vllm-daemon", CHAT, settings), daemon)
