# SPDX-License-Identifier: Apache-2.0
"""vllm_model.py DIRECTORY cuda|cpu: writes a Llama that counts.

On a GPU, its layers have the shape and the cost of Llama 3 8B's. They add almost nothing to the embedding, so the
last token alone decides the next one. On a CPU, vllm_on_cpu.py replaces the forward pass, so no weights are written.
"""

import json
import sys
from pathlib import Path

import torch
from safetensors.torch import save_file
from tokenizers import Regex, Tokenizer, decoders, models, pre_tokenizers

import counting

LAYERS = 8
WIDTH = 4096
INNER = 14336
HEADS = 32
KEY_HEADS = 8
CONTEXT = 4096
END = "<|im_end|>"
TEMPLATE = (
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


def make_tokenizer() -> Tokenizer:
    """Returns a tokenizer in which each word's ID is its number."""
    space = "\N{LATIN CAPITAL LETTER G WITH DOT ABOVE}"  # in byte-level BPE
    words = [counting.word(number).replace(" ", space) for number in range(counting.WORDS)]
    vocabulary = {token: i for i, token in enumerate([*words, *sorted(pre_tokenizers.ByteLevel.alphabet())])}
    tokenizer = Tokenizer(models.BPE(vocabulary, [], ignore_merges=True))
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence(
        [
            pre_tokenizers.Split(Regex(r" w\d+"), "isolated"),
            pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False),
        ]
    )
    tokenizer.decoder = decoders.ByteLevel()
    tokenizer.add_special_tokens(["<|im_start|>", END])
    return tokenizer


def make_weights(tokens: int) -> dict[str, torch.Tensor]:
    def random(rows: int, columns: int, deviation: float = 0.02) -> torch.Tensor:
        return torch.empty(rows, columns, device="cuda", dtype=torch.bfloat16).normal_(0, deviation)

    def ones() -> torch.Tensor:
        return torch.ones(WIDTH, dtype=torch.bfloat16)

    # A word's row of the head is the embedding of the word before it. All other tokens look like the last word.
    embedding = random(tokens, WIDTH, 1)
    embedding[counting.WORDS :] = embedding[counting.WORDS - 1]
    head = torch.zeros_like(embedding)
    head[: counting.WORDS] = embedding[: counting.WORDS].roll(1, 0) * (80 / WIDTH)

    weights = {"model.embed_tokens.weight": embedding, "lm_head.weight": head, "model.norm.weight": ones()}
    key_width = WIDTH // HEADS * KEY_HEADS
    for layer in range(LAYERS):
        parts = {
            "self_attn.q_proj": random(WIDTH, WIDTH),
            "self_attn.k_proj": random(key_width, WIDTH),
            "self_attn.v_proj": random(key_width, WIDTH),
            "self_attn.o_proj": random(WIDTH, WIDTH, 1e-4),
            "mlp.gate_proj": random(INNER, WIDTH),
            "mlp.up_proj": random(INNER, WIDTH),
            "mlp.down_proj": random(WIDTH, INNER, 1e-4),
            "input_layernorm": ones(),
            "post_attention_layernorm": ones(),
        }
        weights |= {f"model.layers.{layer}.{name}.weight": tensor for name, tensor in parts.items()}
    return weights


def main(directory: Path, device: str) -> None:
    directory.mkdir()
    tokenizer = make_tokenizer()
    tokenizer.save(str(directory / "tokenizer.json"))
    (directory / "chat_template.jinja").write_text(TEMPLATE)
    tokenizer_config = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": END, "model_max_length": CONTEXT}
    (directory / "tokenizer_config.json").write_text(json.dumps(tokenizer_config))

    tokens = (tokenizer.get_vocab_size() + 63) // 64 * 64
    config = {
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "dtype": "bfloat16" if device == "cuda" else "float32",
        "hidden_size": WIDTH,
        "intermediate_size": INNER,
        "num_hidden_layers": LAYERS,
        "num_attention_heads": HEADS,
        "num_key_value_heads": KEY_HEADS,
        "max_position_embeddings": CONTEXT,
        "tie_word_embeddings": False,
        "vocab_size": tokens,
        "eos_token_id": tokenizer.token_to_id(END),
    }
    (directory / "config.json").write_text(json.dumps(config))
    if device == "cuda":
        save_file(make_weights(tokens), directory / "model.safetensors", {"format": "pt"})


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
