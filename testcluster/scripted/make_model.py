# SPDX-License-Identifier: Apache-2.0
"""make_model.py DIR [FAMILY]: writes a model without weights. Each word of the script is one token.

FAMILY is a JSON object for another model family than Qwen3: the path of its "template", the token at the "end" of a
response, its other "special" tokens, and further "words" that are one token each.
"""

import json
import sys
import sysconfig
from pathlib import Path
from typing import Any

from tokenizers import Regex, Tokenizer, decoders, models, pre_tokenizers

from script import END, PASSAGES, WORDS

CONTEXT = 1 << 18


def make_tokenizer(family: dict[str, Any]) -> Tokenizer:
    words = [f"{case}{n}" for word in PASSAGES for case in (word, word.upper()) for n in range(1, WORDS + 1)]
    words += ["name", "record", "arguments", "words"]
    words = list(dict.fromkeys([*words, *family.get("words", [])]))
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
    tokenizer.add_special_tokens(["<|im_start|>", END, family.get("end", END), *family.get("special", [])])
    tokenizer.add_tokens(["<think>", "</think>", "<tool_call>", "</tool_call>"])
    return tokenizer


def chat_template(name: str | None) -> str:
    """Returns a template. The default is Qwen3's where the trl package provides it, as for vLLM, or else ours."""
    path = Path(sysconfig.get_path("purelib"), "trl/chat_templates", name or "qwen3.jinja")
    return (path if name or path.exists() else Path(__file__).with_name("template.jinja")).read_text()


def main(directory: Path, family: dict[str, Any]) -> None:
    directory.mkdir()
    end = family.get("end", END)
    tokenizer = make_tokenizer(family)
    tokenizer.save(str(directory / "tokenizer.json"))
    (directory / "chat_template.jinja").write_text(chat_template(family.get("template")))
    tokenizer_config = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": end, "model_max_length": CONTEXT}
    if family:
        tokenizer_config["bos_token"] = "<|im_start|>"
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
        "eos_token_id": [tokenizer.token_to_id(token) for token in dict.fromkeys((end, END))],
    }
    (directory / "config.json").write_text(json.dumps(config))


if __name__ == "__main__":
    main(Path(sys.argv[1]), json.loads(sys.argv[2]) if sys.argv[2:] else {})
