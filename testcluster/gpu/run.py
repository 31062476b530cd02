# SPDX-License-Identifier: Apache-2.0
"""Runs fleets on one GPU through faults, or on the CPU if there is none. See docs/gpu-test.md."""

import argparse
import functools
import re
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import plans
import report
import steps
from fleet import Fleet, Plan
from machine import Failure, Machine, inspect
from report import Row

GPU_MINUTES = 10
CPU_MINUTES = 60
# ENDING_SECONDS of that time are for the last stop and the report.
ENDING_SECONDS = 30
# No fleet is started with less than FLEET_SECONDS left.
FLEET_SECONDS = 90

Step = Callable[[Fleet, Row], None]


@dataclass
class Part:
    """A fleet, and the steps between its start and its stop."""

    name: str
    plan: Callable[[Machine], Plan]
    steps: dict[str, Step]
    # skipped is why the machine cannot run it, or empty.
    skipped: str = ""


def parts_of(machine: Machine) -> list[Part]:
    without_fault: dict[str, Step] = {
        f"no fault, {streams} at once": functools.partial(steps.no_fault, streams=streams) for streams in (1, 64, 256)
    }
    killed: dict[str, Step] = {"killed server, with workers": steps.killed_server}
    cuda_faults: dict[str, Step] = {
        "request out of memory": steps.request_out_of_memory,
        "stuck kernel": steps.stuck_kernel,
        "lasting CUDA error": steps.lasting_error,
        "full GPU": steps.full_gpu,  # it is last, because its failed starts delay all later ones
    }
    with_daemon: dict[str, Step] = {
        "killed server": steps.killed_server_keeps_daemon,
        "killed daemon": steps.killed_daemon,
    }
    damaged: dict[str, Step] = {"damaged weights": steps.damaged_weights}

    no_vllm = "" if machine.vllm else "vLLM is not installed"
    no_daemon = "" if machine.vllm_has_daemon else "this vLLM has no weights daemon"
    no_gpu = "" if machine.has_gpu else "vLLM's weights daemon needs a GPU"
    return [
        Part("pytorch", plans.torch_pair, without_fault | killed | cuda_faults),
        Part("pytorch-daemon", plans.torch_with_daemons, with_daemon | damaged),
        Part("vllm", plans.vllm_pair, without_fault | killed, no_vllm),
        Part("vllm-spare", plans.vllm_with_spare, {"killed server": steps.sleeping_spare}, no_vllm),
        Part("vllm-daemon", plans.vllm_with_daemons, with_daemon, no_vllm or no_daemon or no_gpu),
    ]


def run_step(fleet: Fleet, row: Row, step: Step) -> None:
    try:
        step(fleet, row)
    except Exception as error:  # the run goes on, whatever has gone wrong
        fleet.note(traceback.format_exc())
        row.problems.insert(0, str(error) if isinstance(error, Failure) else repr(error))
    if not fleet.machine.has_gpu:
        report.compare_with_recording(row)
    print("  ".join(filter(None, row.cells())), flush=True)


def run_part(machine: Machine, part: Part, rows: list[Row]) -> None:
    """Adds the part's rows, each as its step begins."""

    def add(step: str) -> Row:
        rows.append(Row(part.name, step))
        return rows[-1]

    if part.skipped:
        add("all").skipped = part.skipped
        return
    if time.monotonic() + FLEET_SECONDS > machine.deadline:
        add("all").skipped = f"too little time is left: run it alone, with RUN={part.name}"
        return
    first = add("start")
    try:
        fleet = Fleet(machine, part.plan(machine))
    except Failure as error:
        first.problems.append(str(error))
        return

    try:
        run_step(fleet, first, steps.start)
        if first.problems:
            return
        for name, step in part.steps.items():
            run_step(fleet, add(name), functools.partial(from_whole, step))
        run_step(fleet, add("planned stop"), steps.planned_stop)
    finally:
        fleet.stop()
        fleet.clean_up()


def from_whole(step: Step, fleet: Fleet, row: Row) -> None:
    """Runs a step once the fleet has recovered from the last one."""
    if time.monotonic() > fleet.machine.deadline:
        raise Failure("not run, because the time was up")
    fleet.await_whole()
    step(fleet, row)


def run(options: argparse.Namespace, work: Path) -> bool:
    began = time.monotonic()
    options.report.parent.mkdir(parents=True, exist_ok=True)
    options.report.touch()  # a path that cannot be written must not cost a run
    machine = inspect(options.bin.resolve(), work, str(options.gpu))
    minutes = options.minutes or (GPU_MINUTES if machine.has_gpu else CPU_MINUTES)
    machine.deadline = began + 60 * minutes - ENDING_SECONDS

    parts = parts_of(machine)
    names = [part.name for part in parts]
    wanted = re.split(r"[ ,]+", options.run.strip()) if options.run.strip() else names
    if unknown := set(wanted) - set(names):
        raise Failure(f"there is no fleet {', '.join(sorted(unknown))}: choose among {', '.join(names)}")
    print(machine.description, flush=True)

    rows: list[Row] = []
    try:
        for part in parts:
            if part.name in wanted:
                run_part(machine, part, rows)
    except KeyboardInterrupt:
        rows[-1].problems.append("interrupted")
    text = report.table(machine, rows, time.monotonic() - began)
    report.write_archive(options.report, machine, rows, text)
    print(f"\n{text}The table and the logs are in {options.report}")
    return any(row.result() == "ok" for row in rows) and not any(row.problems for row in rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=Path("bin"), help="the directory with hanode and hactl")
    parser.add_argument("--gpu", type=int, default=0, help="its number in nvidia-smi")
    parser.add_argument("--run", default="", help="only these fleets, separated by commas")
    parser.add_argument("--minutes", type=float, help=f"the time limit: {GPU_MINUTES}, or {CPU_MINUTES} on a CPU")
    parser.add_argument("--report", type=Path, default=Path("bin/gpu-report.tar.gz"), help="the archive to write")
    options = parser.parse_args()

    for ending in signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory(prefix="gpu-") as work:
            passed = run(options, Path(work))
    except (Failure, OSError) as error:
        sys.exit(f"test-gpu: {error}")
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
