# SPDX-License-Identifier: Apache-2.0
"""Stands in for sgl_kernel, SGLang's compiled kernels: any name can be imported, and fails if it is called."""

import sys
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import NoReturn


class MissingKernel(type):
    def __getattr__(cls, name: str) -> type:
        return missing(name)

    def __call__(cls, *args: object, **kwargs: object) -> NoReturn:
        raise NotImplementedError(f"the kernel {cls.__name__} is not installed")


def missing(name: str) -> type:
    if name.startswith("__"):
        raise AttributeError(name)
    return MissingKernel(name, (), {})


class Importer(MetaPathFinder, Loader):
    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name.partition(".")[0] == "sgl_kernel" else None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = missing


def install() -> None:
    sys.meta_path.insert(0, Importer())
