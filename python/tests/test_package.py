# SPDX-License-Identifier: Apache-2.0
"""Installs the package as users do, without a package index."""

import os
import shutil
import subprocess
import sys
import sysconfig
import venv

import pytest
from cluster import ROOT

USE = """
import importlib.metadata, pathlib, sys, hastate
package = pathlib.Path(hastate.__file__).parent
assert package.is_relative_to(sys.prefix) and (package / "py.typed").exists(), package
required = [r.partition(">")[0] for r in importlib.metadata.requires("hastate") if "extra" not in r]
assert required == ["grpcio", "hpack", "protobuf", "pyyaml"]
with hastate.Client(sys.argv[1], timeout=60) as client:
    client.sessions().put("installed", b"yes")
    print(client.sessions().get("installed").value.decode())
"""


def run(*command, cwd):
    env = {name: value for name, value in os.environ.items() if not name.startswith(("GIT_", "PYTHON"))}
    result = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def wheel(directory):
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", directory, ROOT, cwd=directory)  # via the sdist
    return next(directory.glob("hastate-*-py3-none-any.whl"))


def git_url(directory):
    repository = directory / "repository"
    shutil.copytree(ROOT, repository / "python", ignore=shutil.ignore_patterns(".*_cache", "__pycache__"))
    for command in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "test"]):
        run("git", "-c", "user.name=test", "-c", "user.email=test@localhost", *command, cwd=repository)
    return f"git+{repository.as_uri()}#subdirectory=python"


@pytest.mark.parametrize("source", [wheel, git_url])
def test_installs(source, tmp_path, cluster):
    environment = tmp_path / "environment"
    venv.create(environment, symlinks=True)
    # pip, hatchling and the dependencies come from the test environment, which does not contain hastate.
    (next(environment.glob("lib/*/site-packages")) / "tools.pth").write_text(sysconfig.get_path("purelib"))
    python = environment / "bin/python"
    run(python, "-m", "pip", "install", "--no-index", "--no-build-isolation", source(tmp_path), cwd=tmp_path)
    assert run(python, "-c", USE, ",".join(cluster.endpoints), cwd=tmp_path) == "yes\n"
