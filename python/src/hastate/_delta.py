# SPDX-License-Identifier: Apache-2.0
"""Byte strings that are stored as their difference from an earlier one."""

from __future__ import annotations

from dataclasses import dataclass

PROBE = 256  # bytes that must match for a copy; shorter runs recur in every message of a chat
Piece = bytes | tuple[int, int]  # new bytes, or the start and the end of a part of the base


@dataclass(eq=False, slots=True, repr=False)
class Delta:
    pieces: list[Piece]
    base: Delta | None

    def __len__(self) -> int:
        return sum(map(_size, self.pieces))

    def content(self) -> bytes:
        """Takes time for the bytes and the length of the chain, and builds none of the versions in between."""
        parts: list[bytes | memoryview] = []
        wanted: list[bytes | memoryview | tuple[Delta, int, int]] = [(self, 0, len(self))]  # the first comes last
        while wanted:
            if not isinstance(next_part := wanted.pop(), tuple):
                parts.append(next_part)
                continue
            delta, start, end = next_part
            piece_end = len(delta)
            for piece in reversed(delta.pieces):
                piece_start = piece_end - _size(piece)
                low, high = max(start, piece_start) - piece_start, min(end, piece_end) - piece_start
                if low < high and isinstance(piece, bytes):
                    wanted.append(memoryview(piece)[low:high])
                elif low < high and delta.base is not None:
                    wanted.append((delta.base, piece[0] + low, piece[0] + high))
                piece_end = piece_start
        return b"".join(parts)


def _size(piece: Piece) -> int:
    return len(piece) if isinstance(piece, bytes) else piece[1] - piece[0]


def difference(old: bytes, new: bytes) -> list[Piece]:
    """Returns the pieces of `new`. It finds long runs of `old` with a few searches, as in a list that has grown."""
    pieces: list[Piece] = []
    done, probe_at, skip = 0, 0, 8
    while probe_at + PROBE <= len(new):
        found = old.find(new[probe_at : probe_at + PROBE])
        if found < 0:
            probe_at, skip = probe_at + skip, skip * 4
            continue
        before = _run(old, found, new, probe_at, min(found, probe_at - done), backward=True)
        after = _run(old, found, new, probe_at, min(len(old) - found, len(new) - probe_at), backward=False)
        pieces += [new[done : probe_at - before], (found - before, found + after)]
        done = probe_at = probe_at + after
        skip = 8
    return [piece for piece in (*pieces, new[done:]) if piece]


def _run(old: bytes, old_at: int, new: bytes, new_at: int, limit: int, *, backward: bool) -> int:
    """Returns how many bytes, up to `limit`, are equal from two positions on, or before them."""
    view, equal, step = memoryview(new), 0, limit
    while step:
        offset = -equal - step if backward else equal
        if old.startswith(view[new_at + offset : new_at + offset + step], old_at + offset):
            equal += step
            step = min(step, limit - equal)
        else:
            step //= 2
    return equal
