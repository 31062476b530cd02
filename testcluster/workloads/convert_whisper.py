# SPDX-License-Identifier: Apache-2.0
"""convert_whisper.py DIR: downloads whisper-tiny to DIR/source, and writes it to DIR/float16.bin for whisper.cpp."""

import json
import struct
import sys
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
from huggingface_hub import snapshot_download

MODEL = "openai/whisper-tiny"
FILES = ["config.json", "preprocessor_config.json", "vocab.json", "model.safetensors"]

MAGIC = 0x67676D6C
FLOAT32 = 0
FLOAT16 = 1
# The header's fields, in order.
DIMENSIONS = [
    "vocab_size",
    "max_source_positions",
    "d_model",
    "encoder_attention_heads",
    "encoder_layers",
    "max_target_positions",
    "d_model",
    "decoder_attention_heads",
    "decoder_layers",
    "num_mel_bins",
]
# How the parts of a tensor's name change, in order.
RENAMES = {
    "model.": "",
    "layers.": "blocks.",
    "embed_positions.weight": "positional_embedding",
    "embed_tokens": "token_embedding",
    "encoder.layer_norm": "encoder.ln_post",
    "final_layer_norm": "mlp_ln",
    "_layer_norm": "_ln",
    "layer_norm": "ln",
    "self_attn": "attn",
    "encoder_attn": "cross_attn",
    "q_proj": "query",
    "k_proj": "key",
    "v_proj": "value",
    "out_proj": "out",
    "fc1": "mlp.0",
    "fc2": "mlp.2",
}


def write_integers(out: BinaryIO, *values: int) -> None:
    out.write(struct.pack(f"<{len(values)}i", *values))


def write_vocabulary(out: BinaryIO, vocabulary: dict[str, int]) -> None:
    # The vocabulary spells each unprintable byte as a character from 256 on.
    printable = [*range(0x21, 0x7F), *range(0xA1, 0xAD), *range(0xAE, 0x100)]
    unprintable = [byte for byte in range(256) if byte not in printable]
    byte_of = {chr(byte): byte for byte in printable} | {chr(256 + i): byte for i, byte in enumerate(unprintable)}

    write_integers(out, len(vocabulary))
    for token in sorted(vocabulary, key=vocabulary.__getitem__):
        write_integers(out, len(token))
        out.write(bytes(byte_of[character] for character in token))


def write_tensor(out: BinaryIO, name: str, weights: Any) -> None:
    for old, new in RENAMES.items():
        name = name.replace(old, new)
    is_half = weights.ndim > 1 and "positional" not in name
    if "conv" in name and name.endswith("bias"):
        weights = weights.reshape(-1, 1)

    write_integers(out, weights.ndim, len(name), FLOAT16 if is_half else FLOAT32, *reversed(weights.shape))
    out.write(name.encode())
    out.write(weights.astype("<f2" if is_half else "<f4").tobytes())


def write_tensors(out: BinaryIO, file: Path) -> None:
    raw = np.memmap(file, np.uint8, "r")
    start = 8 + int(raw[:8].view("<u8")[0])
    entries = json.loads(raw[8:start].tobytes())
    entries.pop("__metadata__", None)
    for name, entry in entries.items():
        first, last = entry["data_offsets"]
        write_tensor(out, name, raw[start + first : start + last].view("<f4").reshape(entry["shape"]))


def main(directory: Path) -> None:
    source = directory / "source"
    snapshot_download(MODEL, local_dir=source, allow_patterns=FILES)
    config = json.loads((source / "config.json").read_text())
    filters = np.array(json.loads((source / "preprocessor_config.json").read_text())["mel_filters"], "<f4")

    with (directory / "float16.bin").open("wb") as out:
        write_integers(out, MAGIC, *(config[name] for name in DIMENSIONS), FLOAT16)
        write_integers(out, *filters.shape)
        out.write(filters.tobytes())
        write_vocabulary(out, json.loads((source / "vocab.json").read_text()))
        write_tensors(out, source / "model.safetensors")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
