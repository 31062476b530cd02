# SPDX-License-Identifier: Apache-2.0
"""Generates src/hastate/v1 from the protos. With --check, verifies that it is up to date."""

import importlib
import importlib.resources
import re
import sys
import tempfile
from pathlib import Path

from google.protobuf import descriptor_pb2
from grpc_tools import protoc

ROOT = Path(__file__).resolve().parent.parent
NAMES = ["availability", "cluster", "common", "errors", "group", "instance", "model", "rpc_status", "session"]
# The generated code demands a protobuf runtime as new as its generator, although it uses only the builder API.
VERSION_CHECK = re.compile(
    r"^from google\.protobuf import runtime_version .*?\n|^_runtime_version\.Validate.*?^\)\n", re.M | re.S
)


def compile_protos(*outputs: str) -> None:
    includes = [ROOT.parent / "proto", ROOT / "proto", importlib.resources.files("grpc_tools") / "_proto"]
    if protoc.main(
        ["protoc", *(f"-I{path}" for path in includes), *outputs, *(f"hastate/v1/{n}.proto" for n in NAMES)]
    ):
        sys.exit("protoc failed")


def generate() -> None:
    compile_protos(f"--python_out={ROOT / 'src'}", f"--pyi_out={ROOT / 'src'}")
    for path in (ROOT / "src/hastate/v1").glob("*_pb2.py*"):
        path.write_text("# SPDX-License-Identifier: Apache-2.0\n" + VERSION_CHECK.sub("", path.read_text()))


def without_json_names(file: descriptor_pb2.FileDescriptorProto) -> descriptor_pb2.FileDescriptorProto:
    messages = list(file.message_type)
    while messages:
        message = messages.pop()
        messages.extend(message.nested_type)
        for field in message.field:
            field.ClearField("json_name")
    return file


def check() -> None:
    """Compares descriptors, not text, so that the result does not depend on the version of protoc."""
    sys.path.insert(0, str(ROOT / "src"))
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "descriptors")
        compile_protos(f"--descriptor_set_out={output}")
        files = descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file
    for wanted in files:
        module = importlib.import_module(f"hastate.v1.{Path(wanted.name).stem}_pb2")
        committed = descriptor_pb2.FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        if without_json_names(committed) != without_json_names(wanted):
            sys.exit(f"the Python stubs of {wanted.name} are out of date: run make proto-python")


if __name__ == "__main__":
    if sys.argv[1:] == ["--check"]:
        check()
    else:
        generate()
