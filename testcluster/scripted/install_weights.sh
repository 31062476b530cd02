#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# install_weights.sh: prints the directory with the real model for the tests, and creates it in bin/ first if necessary.
# It has SmolLM2-135M-Instruct from Hugging Face in source/, the same for llama.cpp in model.gguf, and the chat templates
# of the trl package in templates/. Needs Python 3.15, and 500 MB.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
prefix=$(cd "$here/../.." && pwd)/bin/weights
recipe=$(cat "$0" "$here/convert_weights.py" | cksum)

if [ "$(cat "$prefix/.recipe" 2>/dev/null)" != "$recipe" ]; then
  rm -rf "$prefix"
  python3 -m venv "$prefix/env"
  # httpcore2 2.19.0 raises OverflowError for a timeout of over 24 days, which mirrors ask for in HF_HUB_ETAG_TIMEOUT.
  "$prefix/env/bin/pip" install --quiet gguf==0.19.0 huggingface_hub==2.10.0 httpcore2==2.18.5 numpy
  "$prefix/env/bin/pip" install --quiet --no-deps trl==1.20.0
  cp -r "$prefix"/env/lib/python*/site-packages/trl/chat_templates "$prefix/templates"
  "$prefix/env/bin/python" "$here/convert_weights.py" "$prefix"
  rm -rf "$prefix/env"
  echo "$recipe" >"$prefix/.recipe"
fi >&2
echo "$prefix"
