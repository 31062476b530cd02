# SPDX-License-Identifier: Apache-2.0
"""convert_weights.py DIR: downloads SmolLM2 to DIR/source, and writes it to DIR/model.gguf with 8-bit weights."""

import json
import sys
from pathlib import Path
from typing import Any

import gguf
import numpy as np
from huggingface_hub import snapshot_download

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
FILES = ["config.json", "generation_config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors"]


def add_dimensions(out: Any, config: dict[str, Any]) -> None:
    out.add_context_length(config["max_position_embeddings"])
    out.add_embedding_length(config["hidden_size"])
    out.add_feed_forward_length(config["intermediate_size"])
    out.add_block_count(config["num_hidden_layers"])
    out.add_head_count(config["num_attention_heads"])
    out.add_head_count_kv(config["num_key_value_heads"])
    out.add_rope_dimension_count(config["hidden_size"] // config["num_attention_heads"])
    out.add_rope_freq_base(config["rope_theta"])
    out.add_layer_norm_rms_eps(config["rms_norm_eps"])


def add_tokenizer(out: Any, source: Path, config: dict[str, Any]) -> None:
    tokenizer = json.loads((source / "tokenizer.json").read_text())
    vocabulary = tokenizer["model"]["vocab"]
    special = {token["id"] for token in tokenizer["added_tokens"]}
    kinds = gguf.TokenType
    out.add_tokenizer_model("gpt2")
    out.add_tokenizer_pre("smollm")
    out.add_token_list(sorted(vocabulary, key=vocabulary.get))
    out.add_token_types([kinds.CONTROL if i in special else kinds.NORMAL for i in range(len(vocabulary))])
    out.add_token_merges([m if isinstance(m, str) else " ".join(m) for m in tokenizer["model"]["merges"]])
    out.add_bos_token_id(config["bos_token_id"])
    out.add_eos_token_id(config["eos_token_id"])
    out.add_add_bos_token(False)
    out.add_chat_template(json.loads((source / "tokenizer_config.json").read_text())["chat_template"])


def add_tensors(out: Any, source: Path, config: dict[str, Any]) -> None:
    raw = np.memmap(source / "model.safetensors", np.uint8, "r")
    start = 8 + int(raw[:8].view("<u8")[0])
    entries = json.loads(raw[8:start].tobytes())
    entries.pop("__metadata__", None)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    rotated = {"q_proj": config["num_attention_heads"], "k_proj": config["num_key_value_heads"]}
    for name, entry in entries.items():
        first, last = entry["data_offsets"]
        bfloat16 = raw[start + first : start + last].view("<u2")
        weights = (bfloat16.astype(np.uint32) << 16).view(np.float32).reshape(entry["shape"])
        if heads := rotated.get(name.split(".")[-2]):
            # llama.cpp rotates neighboring rows of a head, and this layout rotates its two halves.
            half = len(weights) // heads // 2
            weights = weights[[(2 * h + side) * half + i for h in range(heads) for i in range(half) for side in (0, 1)]]
        target = names.get_name(name, try_suffixes=(".weight",))
        if weights.ndim == 1:
            out.add_tensor(target, weights)
        else:
            q8 = gguf.GGMLQuantizationType.Q8_0
            out.add_tensor(target, gguf.quantize(weights, q8), raw_dtype=q8)


def main(directory: Path) -> None:
    source = directory / "source"
    snapshot_download(MODEL, local_dir=source, allow_patterns=FILES)
    config = json.loads((source / "config.json").read_text())
    out = gguf.GGUFWriter(directory / "model.gguf", "llama")
    add_dimensions(out, config)
    add_tokenizer(out, source, config)
    add_tensors(out, source, config)
    out.write_header_to_file()
    out.write_kv_data_to_file()
    out.write_tensors_to_file()
    out.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
