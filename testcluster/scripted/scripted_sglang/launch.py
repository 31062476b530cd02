# SPDX-License-Identifier: Apache-2.0
"""The sglang serve command for forkserver.py. The scheduler and the detokenizer are forked too, not spawned."""

import importlib
import multiprocessing
import os
import socket
import sys
import sysconfig
from pathlib import Path
from typing import Any

from scripted_sglang import no_kernels

# SGLang would import all of its models.
models = Path(sysconfig.get_path("purelib"), "sglang/srt/models")
os.environ["SGLANG_DISABLED_MODEL_ARCHS"] = ",".join(path.stem for path in models.iterdir() if path.stem != "llama")
no_kernels.install()
importlib.import_module("sglang.srt.plugins").load_plugins()
launch_server = importlib.import_module("sglang.launch_server")
http_server = importlib.import_module("sglang.srt.entrypoints.http_server")
importlib.import_module("sglang.srt.models.registry")
importlib.import_module("sglang.srt.constrained.xgrammar_backend")


def main() -> None:
    multiprocessing.set_start_method("fork", force=True)
    vars(multiprocessing)["set_start_method"] = lambda *args, **kwargs: None
    reserve = http_server._reserve_http_socket

    def reserve_for_parent(args: Any) -> socket.socket | None:
        """A spawned child would not inherit the listener."""
        listener: socket.socket | None = reserve(args)
        if listener:
            os.register_at_fork(after_in_child=listener.close)
        return listener

    vars(http_server)["_reserve_http_socket"] = reserve_for_parent
    launch_server.run_server(launch_server.prepare_server_args(sys.argv[2:]))
