#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# install.sh python|stateful|litellm|speech: prints a directory for the tests, and creates it in bin/ first if necessary.
#
# python is an environment with MLServer, FastAPI and the clients.
# stateful is one with Gradio, the MCP SDK and Playwright.
# litellm is one with the LiteLLM proxy.
# speech has whisper-tiny from Hugging Face in model.bin, and a spoken sentence in speech.wav. It needs flite.
set -euo pipefail
part=${1:-}
here=$(cd "$(dirname "$0")" && pwd)
prefix=$(cd "$here/../.." && pwd)/bin/workloads-$part

case $part in
python) recipe=$(cat "$0" "$here/requirements.txt" | cksum) ;;
stateful | litellm) recipe=$(cat "$0" "$here/$part-requirements.txt" | cksum) ;;
speech) recipe=$(cat "$0" "$here/convert_whisper.py" | cksum) ;;
*) echo "usage: install.sh python|stateful|litellm|speech" >&2; exit 2 ;;
esac

install_requirements() { # install_requirements PYTHON_VERSION FILE
  "$here/../../scripts/python-prefix.sh" "$1" "$prefix"
  "$prefix/bin/pip" install --quiet --disable-pip-version-check --root-user-action ignore uv
  "$prefix/bin/uv" pip install --quiet --system-certs --no-cache --no-deps --python "$prefix/bin/python" -r "$here/$2"
}

# Each has the newest Python that its server supports.
install_python() { install_requirements 3.12 requirements.txt; }

install_stateful() { install_requirements 3.15 stateful-requirements.txt; }

install_litellm() { install_requirements 3.14 litellm-requirements.txt; }

install_speech() {
  command -v flite >/dev/null || { echo "flite is missing: install Debian's package of that name"; exit 1; }
  mkdir -p "$prefix"
  flite -voice slt -t "The weather is nice today." -o "$prefix/speech.wav"
  "$("$0" python)/bin/python" "$here/convert_whisper.py" "$prefix"
  # With 8-bit weights, conda-forge's build is four times as fast.
  "$(dirname "$("$here/../../scripts/model-server.sh" whisper-server)")/whisper-quantize" "$prefix/float16.bin" "$prefix/model.bin" q8_0 &>"$prefix/quantize.log"
  rm -rf "$prefix/source" "$prefix/float16.bin"
}

if [ "$(cat "$prefix/.recipe" 2>/dev/null)" != "$recipe" ]; then
  rm -rf "$prefix"
  "install_$part"
  echo "$recipe" >"$prefix/.recipe"
fi >&2
echo "$prefix"
