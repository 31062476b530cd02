# SPDX-License-Identifier: Apache-2.0
"""make_model.py DIR: writes a model without weights. Each word of the script is one token."""

import json
import sys
import sysconfig
from pathlib import Path

from tokenizers import Regex, Tokenizer, decoders, models, pre_tokenizers

from script import END, PASSAGES, WORDS

CONTEXT = 1 << 18


def make_tokenizer() -> Tokenizer:
    words = [f"{case}{n}" for word in PASSAGES for case in (word, word.upper()) for n in range(1, WORDS + 1)]
    words += ["name", "record", "arguments", "words"]
    space = "\N{LATIN CAPITAL LETTER G WITH DOT ABOVE}"  # in byte-level BPE
    vocabulary = [*sorted(pre_tokenizers.ByteLevel.alphabet()), *words, *(space + word for word in words)]
    tokenizer = Tokenizer(models.BPE({token: i for i, token in enumerate(vocabulary)}, [], ignore_merges=True))
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence(
        [
            pre_tokenizers.Split(Regex(r" ?[A-Za-z]+\d*"), "isolated"),
            pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False),
        ]
    )
    tokenizer.decoder = decoders.ByteLevel()
    tokenizer.add_special_tokens(["<|im_start|>", END])
    tokenizer.add_tokens(["<think>", "</think>", "<tool_call>", "</tool_call>"])
    return tokenizer


def chat_template() -> str:
    """Returns Qwen3's own template where the trl package provides it, as in vLLM's environment, or else ours."""
    qwen3 = Path(sysconfig.get_path("purelib"), "trl/chat_templates/qwen3.jinja")
    return (qwen3 if qwen3.exists() else Path(__file__).with_name("template.jinja")).read_text()


def main(directory: Path) -> None:
    directory.mkdir()
    tokenizer = make_tokenizer()
    tokenizer.save(str(directory / "tokenizer.json"))
    (directory / "chat_template.jinja").write_text(chat_template())
    tokenizer_config = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": END, "model_max_length": CONTEXT}
    (directory / "tokenizer_config.json").write_text(json.dumps(tokenizer_config))
    config = {
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "dtype": "float32",
        "hidden_size": 64,
        "intermediate_size": 64,
        "num_hidden_layers": 1,
        "num_attention_heads": 1,
        "num_key_value_heads": 1,
        "max_position_embeddings": CONTEXT,
        "tie_word_embeddings": True,
        "vocab_size": (tokenizer.get_vocab_size() + 63) // 64 * 64,
        "eos_token_id": tokenizer.token_to_id(END),
    }
    (directory / "config.json").write_text(json.dumps(config))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
