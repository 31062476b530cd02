# SPDX-License-Identifier: Apache-2.0
"""The tokens that a scripted vLLM or SGLang generates in place of a model's forward pass.

The keywords and responses are those of gguf.Scripted and gguf.Agent, so the same clients run on every server. Like a
model, the script continues a response that ends the prompt, and otherwise starts over.

With DeepSeek's template, a coding agent gets its call in that syntax.

A message that ends with "#dictate CALLS" makes the tool calls in that JSON list.

A prompt with "#say HEX#" goes on with the text that HEX encodes, in any chat template. That text begins with the rest
of the prompt. If the prompt differs from it by more than white space, the script says "mismatch".

A prompt with "hold TAG at WORD" pauses its request after WORD for as long as the file $SCRIPT_DIR/hold exists.
The engine then appends "TAG PID" to $SCRIPT_DIR/held.

A prompt with "#crash" raises an exception in the engine, as a fault of the GPU does.
"""

import json
import os
import random
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from tokenizers import Tokenizer

ASSISTANT = "<|im_start|>assistant\n"
END = "<|im_end|>"
BAR = "\N{FULLWIDTH VERTICAL LINE}"
DEEPSEEK_ASSISTANT = f"<{BAR}Assistant{BAR}>"
PASSAGES = ("text", "thought", "json", "arg", "intro")
WORDS = 12
STEP_SECONDS = float(os.environ.get("SCRIPT_STEP_SECONDS", "0.01"))


def passage(word: str) -> str:
    """Returns numbered words in random case, so that two generations differ."""
    return " ".join(f"{random.choice((word, word.upper()))}{n}" for n in range(1, WORDS + 1))


def tool_call(name: str, arguments: Mapping[str, object], *, tagged: bool = False) -> str:
    """Returns a call in the syntax of Qwen3, or with tagged arguments in that of Qwen3.6."""
    if not tagged:
        return f"<tool_call>\n{json.dumps({'name': name, 'arguments': arguments}, ensure_ascii=False)}\n</tool_call>"
    values = {key: value if isinstance(value, str) else json.dumps(value) for key, value in arguments.items()}
    parameters = "".join(f"<parameter={key}>\n{value}\n</parameter>\n" for key, value in values.items())
    return f"<tool_call>\n<function={name}>\n{parameters}</function>\n</tool_call>"


def deepseek_call(name: str, key: str, value: str) -> str:
    """Returns a call with one string in the syntax of DeepSeek V4.1."""
    mark = f"{BAR}DSML{BAR}"
    parameter = f'<{mark} parameter name="{key}" string="true">{value}</{mark} parameter>'
    return f'\n<{mark} calls>\n<{mark} invoke name="{name}">\n{parameter}\n</{mark} invoke>\n</{mark} calls>'


def compose(prompt: str) -> tuple[str, str]:
    """Returns the reasoning and the answer that the keywords in the prompt select."""
    if dictated := re.search(r"#dictate (.*?)<\|im_end", prompt):
        tagged = "<function=" in prompt
        calls = [tool_call(call["name"], call["arguments"], tagged=tagged) for call in json.loads(dictated[1])]
        return ("thought1", "\n".join(["intro1", *calls])) if "#reason" in prompt else ("", "\n".join(calls))
    if shell := re.search(r'"name": "(Bash|bash|exec_command|run_shell_command)"', prompt):
        if "<tool_response>" in prompt or f"{BAR}><tool_result>" in prompt:
            return "", passage("text")
        argument = "cmd" if shell[1] == "exec_command" else "command"
        command = f"echo {passage('arg')} >>out.txt"
        is_deepseek = f"{BAR}DSML{BAR}" in prompt
        call = deepseek_call(shell[1], argument, command) if is_deepseek else tool_call(shell[1], {argument: command})
        return passage("thought"), f"{passage('intro')}\n{call}"
    call = tool_call("record", {"words": f" {passage('arg')}"})
    if "#result" in prompt:
        return "", passage("text")
    if "#explain" in prompt:
        return "", f"{passage('intro')}\n{call}"
    if "#call" in prompt:
        return "", call
    if "#json" in prompt:
        return "", f'{{"words": " {passage("json")}"}}'
    return passage("thought") if "#reason" in prompt else "", passage("text")


def remainder(script: str, written: str) -> str | None:
    """Returns what follows written in script, ignoring case and white space, or None if it is not a prefix."""
    wanted = "".join(written.split()).lower()
    if not "".join(script.split()).lower().startswith(wanted):
        return None
    ends = [0, *(i + 1 for i, c in enumerate(script) if not c.isspace())]
    rest = script[ends[len(wanted)] :]
    return rest[min(len(written) - len(written.rstrip()), len(rest) - len(rest.lstrip())) :]


def plan(prompt: str) -> tuple[str, str]:
    """Returns the text to generate after prompt, and the whole answer without its reasoning."""
    if said := re.search(r"#say ([0-9a-f]+)#", prompt):
        # On SGLang, the gate closes the reasoning before text even if there was none.
        written = prompt[said.end() :].replace("[THINK][/THINK]", "")
        rest = remainder(bytes.fromhex(said[1]).decode(), written)
        return ("mismatch", "mismatch") if rest is None else (rest, rest)
    head, header, written = prompt.rpartition(DEEPSEEK_ASSISTANT if DEEPSEEK_ASSISTANT in prompt else ASSISTANT)
    reasoning, answer = compose(head if header else prompt)
    whole = f"<think>\n{reasoning}\n</think>\n\n{answer}"
    if not header:  # a completion
        start = re.search(r"text1(?!\d)", prompt, re.IGNORECASE)
        whole, written = answer, prompt[start.start() :] if start else ""
    elif "</think>" in written:
        whole, written = f"\n\n{answer}", written.partition("</think>")[2]
    rest = remainder(whole, written)
    return whole if rest is None else rest, answer


def control_file(name: str) -> Path:
    return Path(os.environ["SCRIPT_DIR"], name)


class Script:
    """The state of one request."""

    def __init__(self, tokenizer: Tokenizer, prompt_ids: Sequence[int]) -> None:
        self.tokenizer = tokenizer
        self.length = len(prompt_ids)  # of the prompt and the output
        self.output = ""
        self.end: int = tokenizer.token_to_id(END)
        prompt = tokenizer.decode(list(prompt_ids), skip_special_tokens=False)
        if "#crash" in prompt:
            raise RuntimeError("CUDA error: an illegal memory access was encountered")
        self.queue, self.answer = ([*tokenizer.encode(text).ids, self.end] for text in plan(prompt))
        self.hold = re.search(r"hold (\w+) at (\S+)", prompt)
        self.at_cut = False

    def choices(self) -> tuple[int, int]:
        """Returns the next token, and the token that restarts the answer if a grammar forbids it."""
        return self.queue[0] if self.queue else self.end, self.answer[0]

    def advance(self, token: int) -> None:
        """Records the token that was sampled."""
        self.queue = (self.queue if token == self.choices()[0] else self.answer)[1:]
        self.length += 1
        self.output += self.tokenizer.decode([token], skip_special_tokens=False).lower()
        if self.hold and self.hold[2] in self.output:
            self.at_cut = control_file("hold").exists()
            if self.at_cut:
                with control_file("held").open("a") as held:
                    print(self.hold[1], os.getpid(), file=held)
            self.hold = None

    def held(self) -> bool:
        """Reports whether the scheduler must skip this request."""
        self.at_cut = self.at_cut and control_file("hold").exists()
        return self.at_cut
