# SPDX-License-Identifier: Apache-2.0
"""The public API may only grow: every line of released_api.txt must still hold. `make golden` adds lines."""

import ast
import dataclasses
import inspect
import os
import pathlib

import hastate

GOLDEN = pathlib.Path(__file__).with_name("released_api.txt")
PROTOCOLS = {f"__{name}__" for name in ("init", "call", "enter", "exit", "aenter", "aexit", "iter", "aiter")}
NOW_OPTIONAL = {"Instance.__init__": 1}  # how many parameters have gained a default


def describe_function(name, function):
    parameters = inspect.signature(function).parameters.values()
    required = [p.name for p in parameters if p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    inner = inspect.unwrap(function)
    kind = "async" if inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner) else "def"
    positional = [p.name for p in parameters if p.kind == p.POSITIONAL_OR_KEYWORD]
    yield f"{name} {kind} requires ({', '.join(required)})"
    if name in NOW_OPTIONAL:
        yield f"{name} {kind} requires ({', '.join(positional[: len(required) + NOW_OPTIONAL[name]])})"
    for position, p in enumerate(parameters):
        if p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            yield f"{name} {p.kind.description}"
        elif p.name != "self":
            if p.kind != p.KEYWORD_ONLY:
                yield f"{name} position {position} {p.name}"
            if p.kind != p.POSITIONAL_ONLY:
                yield f"{name} keyword {p.name}"


def attributes(cls):
    """Yields the names that a class defines or assigns to self."""
    yield from vars(cls)
    if dataclasses.is_dataclass(cls):
        yield from (field.name for field in dataclasses.fields(cls))
    for node in ast.walk(ast.parse(inspect.getsource(cls))):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self":
            yield node.attr


def describe(name, value):
    yield name
    if inspect.isfunction(value) or inspect.ismethod(value):
        yield from describe_function(name, value)
    elif inspect.isclass(value):
        for base in value.__mro__:
            if base is not value and issubclass(base, Exception):
                yield f"{name} is a {base.__name__}"
            if base.__module__.startswith("hastate"):
                for member in attributes(base):
                    if not member.startswith("_") or member in PROTOCOLS:
                        yield from describe(f"{name}.{member}", getattr(value, member, None))


def test_released_api_holds():
    current = {line for name in hastate.__all__ for line in describe(name, getattr(hastate, name))}
    released = set(GOLDEN.read_text().splitlines())
    assert sorted(released - current) == [], "released and now gone"
    if os.environ.get("HASTATE_GOLDEN_DIR"):
        GOLDEN.write_text("".join(line + "\n" for line in sorted(current)))
    else:
        assert released
