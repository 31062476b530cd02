# SPDX-License-Identifier: Apache-2.0
"""The machine that the run is on: its device, its software, and the time that is left."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
# A GPU on which more than this share is in use belongs to someone else's work.
BUSY_SHARE = 0.1

PROBE = """
import importlib.metadata, importlib.util, json, pathlib, torch
vllm = importlib.util.find_spec("vllm")
print(json.dumps({
    "torch": torch.__version__,
    "cuda": torch.cuda.is_available(),
    "vllm": importlib.metadata.version("vllm") if vllm else "",
    "preload": bool(vllm) and pathlib.Path(vllm.origin).with_name("preload").exists(),
}))
"""

# IMITATED_SMI answers the node's two queries on a CPU. fill.py writes the list of processes.
IMITATED_SMI = """#!/bin/sh
case $1 in
--query-compute-apps=*) cat "$GPU_PROCESSES" ;;
*) echo '0, Imitated GPU, P0, 30, 0 MiB' ;;
esac
"""


class Failure(Exception):
    """Ends a step, or the run if none has begun."""


def output_of(*command: str | Path, env: dict[str, str] | None = None, timeout: float = 60) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True, env=env, timeout=timeout, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(str(error)) from error
    if done.returncode != 0:
        last_line = (done.stdout + done.stderr).strip().rpartition("\n")[2]
        raise Failure(f"{Path(command[0]).name} exited with {done.returncode}: {last_line}")
    return done.stdout


def query_gpu(gpu: str, fields: str) -> list[str]:
    answer = output_of("nvidia-smi", f"--query-gpu={fields}", "--format=csv,noheader,nounits", "-i", gpu)
    return answer.strip().split(", ")


@dataclass
class Machine:
    binaries: Path
    # work has the models, caches and fleets.
    work: Path
    # device is "cuda" or "cpu".
    device: str
    # gpu is the number that nvidia-smi gives it.
    gpu: str
    gpu_mib: int
    # foreign_mib were in use before the run.
    foreign_mib: int
    description: str
    # vllm is its version, or empty.
    vllm: str
    vllm_has_daemon: bool
    # env is for all processes of the run.
    env: dict[str, str]
    deadline: float = float("inf")

    @property
    def has_gpu(self) -> bool:
        return self.device == "cuda"

    def used_mib(self) -> int:
        """Returns how much of the GPU the run uses."""
        return int(query_gpu(self.gpu, "memory.used")[0]) - self.foreign_mib if self.has_gpu else 0

    def shows_process(self, pid: int) -> bool:
        """Reports whether nvidia-smi lists a process. In a container, it may show other IDs, or none."""
        query = ["nvidia-smi", "--query-compute-apps=pid", "--format=csv,noheader", "-i", self.gpu]
        return str(pid) in output_of(*query, env=self.env).replace(",", " ").split()

    def until(self, what: str, check: Callable[[], object], seconds: float = 120) -> None:
        """Waits for a condition. A CPU gets five times as long, because it also does the GPU's work."""
        began = time.monotonic()
        limit = seconds if self.has_gpu else 5 * seconds
        while not check():
            if time.monotonic() > self.deadline:
                raise Failure(f"the run's time was up while it waited until {what}")
            if time.monotonic() > began + limit:
                raise Failure(f"waited {limit:.0f} s in vain until {what}")
            time.sleep(0.1)


def inspect(binaries: Path, work: Path, gpu: str) -> Machine:
    """Refuses a machine on which the run would prove nothing, or would harm other work."""
    version = output_of(binaries / "hanode", "--version").strip()
    env = os.environ | {"CUDA_VISIBLE_DEVICES": gpu, "CUDA_DEVICE_ORDER": "PCI_BUS_ID", "PYTHONUNBUFFERED": "1"}
    env.pop("HACTL_ENDPOINTS", None)
    try:
        software = json.loads(output_of(sys.executable, "-c", PROBE, env=env, timeout=600).splitlines()[-1])
    except Failure as error:
        raise Failure(f"cannot import PyTorch ({error}): set PYTHON to an interpreter that has it") from error

    if software["cuda"]:
        name, driver, total, used = query_gpu(gpu, "name,driver_version,memory.total,memory.used")
        if not total.isdigit():
            raise Failure(f"nvidia-smi shows no memory of GPU {gpu} ({total}), so its use could not be measured")
        if int(used) > BUSY_SHARE * int(total):
            raise Failure(f"{used} MiB of GPU {gpu} are in use, and the run would fill it: free it, or set GPU")
        hardware = f"{name} with {total} MiB, driver {driver}"
    elif Path("/dev/nvidiactl").exists():
        raise Failure(f"this host has NVIDIA's driver, but PyTorch {software['torch']} cannot use GPU {gpu}")
    else:
        total = used = "0"
        hardware = "NO GPU: all figures are a CPU's, and CUDA's faults are imitated"
        env |= imitate_nvidia_smi(work)

    vllm = f"vLLM {software['vllm']}" if software["vllm"] else "no vLLM"
    return Machine(
        binaries=binaries,
        work=work,
        device="cuda" if software["cuda"] else "cpu",
        gpu=gpu,
        gpu_mib=int(total),
        foreign_mib=int(used),
        description=f"{hardware}; {os.cpu_count()} cores; PyTorch {software['torch']}; {vllm}; {version}",
        vllm=software["vllm"],
        vllm_has_daemon=software["preload"],
        env=env,
    )


def imitate_nvidia_smi(work: Path) -> dict[str, str]:
    """Returns the variables that bring it to the nodes."""
    program = work / "bin/nvidia-smi"
    program.parent.mkdir()
    program.write_text(IMITATED_SMI)
    program.chmod(0o755)
    processes = work / "gpu-processes"
    processes.touch()
    return {"PATH": f"{program.parent}:{os.environ['PATH']}", "GPU_PROCESSES": str(processes)}
