# SPDX-License-Identifier: Apache-2.0
"""The table and the archive with which a run ends."""

import dataclasses
import io
import json
import tarfile
from dataclasses import dataclass, field
from pathlib import Path

from machine import HERE, Machine

RECORDING = HERE / "recording.json"


@dataclass
class Row:
    """The result of one step."""

    fleet: str
    step: str
    # skipped is why the step does not apply to this machine, or empty.
    skipped: str = ""
    requests: int = 0
    failed: int = 0
    # pause is the longest time that a client waited for a token.
    pause: float | None = None
    # back is the time until all capacity was there.
    back: float | None = None
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    # facts say how CUDA and PyTorch behaved. Those of a GPU are what the imitations must match.
    facts: dict[str, str] = field(default_factory=dict)

    def expect(self, holds: object, problem: str) -> None:
        if not holds:
            self.problems.append(problem)

    def result(self) -> str:
        if self.skipped:
            return "skipped"
        return "FAILED" if self.problems else "ok"

    def cells(self) -> list[str]:
        return [
            self.fleet,
            self.step,
            self.result(),
            f"{self.failed} of {self.requests}" if self.requests else "",
            "" if self.pause is None else f"{self.pause:.2f} s",
            "" if self.back is None else f"{self.back:.1f} s",
            self.skipped or "; ".join([*self.problems, *self.notes]),
        ]


def compare_with_recording(row: Row) -> None:
    """Holds the imitations to a GPU, once recording.json has been copied here from the archive of a real run."""
    if not RECORDING.exists():
        return
    recorded = json.loads(RECORDING.read_text())["facts"]
    for name, seen in row.facts.items():
        row.expect(seen == recorded.get(name), f"{name}: the imitation has {seen!r}, and a GPU {recorded.get(name)!r}")


def table(machine: Machine, rows: list[Row], seconds: float) -> str:
    header = ["FLEET", "STEP", "RESULT", "FAILED REQUESTS", "LONGEST PAUSE", "CAPACITY BACK", "NOTES"]
    lines = [header, *(row.cells() for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    text = "\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)
    results = [row.result() for row in rows]
    counts = f"{results.count('ok')} passed, {results.count('FAILED')} failed, {results.count('skipped')} skipped"
    return f"{machine.description}\n\n{text}\n\n{counts}, in {seconds:.0f} s\n"


def write_archive(path: Path, machine: Machine, rows: list[Row], text: str) -> None:
    """Packs the results and the logs, but none of the fleets' keys."""
    files = {"table.txt": text, "results.json": json.dumps([dataclasses.asdict(row) for row in rows], indent=2)}
    if machine.has_gpu:
        facts = {name: fact for row in rows for name, fact in row.facts.items()}
        files[RECORDING.name] = json.dumps({"machine": machine.description, "facts": facts}, indent=2) + "\n"

    with tarfile.open(path, "w:gz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(f"gpu-report/{name}")
            entry.size = len(content.encode())
            archive.addfile(entry, io.BytesIO(content.encode()))
        for file in sorted([*machine.work.glob("*/logs/*.log"), *machine.work.glob("*/fleet.yaml")]):
            archive.add(file, f"gpu-report/{file.relative_to(machine.work)}")
