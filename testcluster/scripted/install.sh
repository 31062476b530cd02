#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# install.sh vllm|sglang: prints the directory of a Python environment with that server, and creates it in bin/ first if
# necessary. The packages are the official ones from PyPI, without GPU kernels. Each environment takes 5 to 6 GB, mostly
# CUDA libraries that PyTorch cannot be imported without. Needs x86-64 Linux, and micromamba or the Python named below.
#
# NEWEST=1 ignores the pinned versions, in an environment of its own.
set -euo pipefail
server=${1:-}
# The newest Python that each server has a wheel for.
case $server in
vllm) version=3.14 ;;
sglang) version=3.13 ;;
*) echo "usage: install.sh vllm|sglang" >&2; exit 2 ;;
esac
root=$(cd "$(dirname "$0")/../.." && pwd)
prefix=$root/bin/$server${NEWEST:+-newest}
python=$prefix/bin/python
recipe=$(cksum <"$0")

add() {
  [ -z "${NEWEST:-}" ] || set -- --upgrade "${@%%[=<]*}"
  "$python" -m uv pip install --quiet --system-certs --no-cache --python "$python" "$@"
}

install_vllm() {
  # Their dependencies would add GPU kernels and compilers. trl only provides Qwen3's chat template.
  add --no-deps vllm==0.36.0 torch==2.14.0 torchvision==0.29.2 xgrammar==0.2.9 compressed-tensors==0.20.1 trl==1.20.0
  local gpu='torch|PyNv|flashinfer|tilelang|nvidia|nvtx|fastsafe|instantt|quack|tokenspeed|humming|numba|opencv|compressed|xgrammar|ninja'
  {
    requirements vllm | grep -vE "^($gpu)" | sed 's/\[image\]//'
    requirements torch | grep -vE '^(triton|cuda-bindings)' | sed 's/cusolver,//'
  } >"$prefix/requirements.txt"
  add -r "$prefix/requirements.txt" loguru openai==3.76.1 anthropic==2.25.0 transformers==5.27.1
}

install_sglang() {
  add --no-deps sglang==1.0.1
  add torch==2.15.0 torchvision==0.29.2 transformers==5.19.0 tokenizers==0.23.2 openai==2.8.0 openai-harmony==0.0.4 \
    xgrammar==0.2.9 apache-tvm-ffi==0.1.11 compressed-tensors==0.18.0 sentencepiece==0.2.1 soundfile==0.13.1 'llguidance<2' \
    'meteorjson<4' 'pillow<13' aiohttp anthropic blake3 dill distro easydict einops fastapi gguf grpcio interegular IPython \
    jsonschema msgspec nvidia-ml-py partial_json_parser prometheus-client protobuf psutil pybase64 python-dateutil \
    python-multipart pyzmq requests scipy setproctitle tiktoken uvicorn uvloop watchfiles xxhash zstandard
}

requirements() {
  "$python" -c 'import sys, importlib.metadata as m; print(*m.requires(sys.argv[1]), sep="\n")' "$1" | grep -v 'extra =='
}

if [ -n "${NEWEST:-}" ] || [ "$(cat "$prefix/.recipe" 2>/dev/null)" != "$recipe" ]; then
  if [[ $("$python" --version 2>/dev/null) != "Python $version".* ]]; then
    rm -rf "$prefix"
    "$root/scripts/python-prefix.sh" "$version" "$prefix"
  fi
  "$python" -m pip install --quiet --root-user-action ignore uv
  "install_$server"
  echo "$recipe" >"$prefix/.recipe"
fi >&2
echo "$prefix"
