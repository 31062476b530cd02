# SPDX-License-Identifier: Apache-2.0
"""HTTP/2's header compression (RFC 7541), for a client that has turned off the dynamic table."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping

# The entries of the static table that a response is judged by.
_STATIC = {index: (":status", str(code)) for index, code in enumerate((200, 204, 206, 304, 400, 404, 500), 8)}

# The Huffman codes of printable ASCII, the only text in gRPC's headers. A row has a length in bits, a first code, and
# the characters that have this code and the following ones.
_ROWS = (
    (5, 0x0, "012aceiost"),
    (6, 0x14, " %-./3456789=A_bdfghlmnpru"),
    (7, 0x5C, ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xF8, "&*,;XZ"),
    (10, 0x3F8, '!"()?'),
    (11, 0x7FA, "'+|"),
    (12, 0xFFA, "#>"),
    (13, 0x1FF9, "$@[]~"),
    (14, 0x3FFC, "^}"),
    (15, 0x7FFC, "<`{"),
    (19, 0x7FFF0, "\\"),
)
_CODES = {f"{code:0{bits}b}": char for bits, first, chars in _ROWS for code, char in enumerate(chars, first)}


def encode(headers: Iterable[tuple[str, str]]) -> bytes:
    return b"".join(b"\0" + _encode_text(name) + _encode_text(value) for name, value in headers)


def _encode_text(text: str) -> bytes:
    data = text.encode()
    if len(data) < 127:
        return bytes([len(data)]) + data
    length, rest = bytearray([127]), len(data) - 127
    while rest >= 128:
        length.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*length, rest]) + data


@functools.lru_cache(16)  # all successful responses have the same few
def decode(block: bytes) -> Mapping[str, str]:
    """Raises ValueError or IndexError if the block is malformed."""
    headers, at = {}, 0
    while at < len(block):
        kind = block[at]
        if kind & 0x80:  # a whole entry of the table
            index, at = _number(block, at, 7)
            name, value = _STATIC.get(index, ("", ""))
        elif kind & 0x60 == 0x20:  # the size of the dynamic table
            _, at = _number(block, at, 5)
            continue
        else:
            index, at = _number(block, at, 6 if kind & 0x40 else 4)
            name, at = (_STATIC.get(index, ("", ""))[0], at) if index else _text(block, at)
            value, at = _text(block, at)
        headers[name] = value
    return headers


def _number(block: bytes, at: int, bits: int) -> tuple[int, int]:
    largest = (1 << bits) - 1
    number, shift = block[at] & largest, 0
    more = number == largest
    while more:
        at += 1
        number += (block[at] & 127) << shift
        shift += 7
        more = block[at] >= 128
    return number, at + 1


def _text(block: bytes, at: int) -> tuple[str, int]:
    length, start = _number(block, at, 7)
    data = block[start : start + length]
    if len(data) < length:
        raise ValueError("a header is cut short")
    return (_expand(data) if block[at] & 0x80 else data.decode("latin-1")), start + length


def _expand(data: bytes) -> str:
    text, code = [], ""
    for bit in f"{int.from_bytes(data, 'big'):0{8 * len(data)}b}":
        code += bit
        if code in _CODES:
            text.append(_CODES[code])
            code = ""
    if len(code) > 7:
        raise ValueError("a header is not printable ASCII")
    return "".join(text)
