# SPDX-License-Identifier: Apache-2.0
"""The language of the run's models, which count: " w0 w1 w2" and so on, one token for each word.

A client therefore sees each token that is lost, repeated or wrong.
"""

import re

MODEL = "count"
WORDS = 2048


def word(number: int) -> str:
    return f" w{number % WORDS}"


def text(tokens: int) -> str:
    """Returns the right answer to any prompt that does not end with one of the words."""
    return "".join(word(number) for number in range(tokens))


def last_number(prompt: str) -> int:
    """Returns the number of the word that the answer follows."""
    match = re.search(r" w(\d+)$", prompt)
    return int(match[1]) % WORDS if match else WORDS - 1
