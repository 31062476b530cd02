# SPDX-License-Identifier: Apache-2.0
"""parse_arguments.py vllm|sglang: gives each JSON list of arguments on standard input to that server's own parser.

It prints a line that begins with "parsed " for each: the values as JSON, or the parser's error.
"""

import argparse
import contextlib
import importlib
import io
import json
import sys
from typing import Any


def vllm_parser() -> argparse.ArgumentParser:
    # Without a GPU, vLLM cannot compute the defaults of its flags.
    vars(importlib.import_module("vllm.platforms"))["_current_platform"] = importlib.import_module(
        "vllm.platforms.cpu"
    ).CpuPlatform()
    serve: Any = importlib.import_module("vllm.entrypoints.cli.serve")
    parser: argparse.ArgumentParser = serve.FlexibleArgumentParser()
    serve.ServeSubcommand().subparser_init(parser.add_subparsers())
    return parser


def sglang_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser()
    importlib.import_module("sglang.srt.server_args").ServerArgs.add_cli_args(parser)
    return parser


def main() -> None:
    parser = vllm_parser() if sys.argv[1] == "vllm" else sglang_parser()
    print("version", importlib.import_module(sys.argv[1]).__version__)
    for line in sys.stdin:
        errors = io.StringIO()
        try:
            with contextlib.redirect_stderr(errors):
                values = vars(parser.parse_args(json.loads(line)))
            print("parsed", json.dumps(values, default=str))
        except SystemExit:
            print("parsed", errors.getvalue().splitlines()[-1])


if __name__ == "__main__":
    main()
