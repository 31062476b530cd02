# SPDX-License-Identifier: Apache-2.0
"""Becomes the tritonserver of nvidia-pytriton, with the given flags."""

import os
import shutil
import sys
import sysconfig
from pathlib import Path

packages = Path(sysconfig.get_path("purelib"))
triton = packages / "pytriton" / "tritonserver"
# The wheel has a stub for each Python version, and leaves the choice to its launcher.
stub = "triton_python_backend_stub"
link = triton / "backends" / "python" / stub
if sys.argv[1:] == ["--install"]:
    shutil.copy(triton / "python_backend_stubs" / sysconfig.get_python_version() / stub, link)
    sys.exit()
os.environ.update(
    LD_LIBRARY_PATH=f"{packages / 'nvidia_pytriton.libs'}:{sysconfig.get_config_var('LIBDIR')}",
    PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",  # the stub takes the environment of the first python3
)
program = str(triton / "bin" / "tritonserver")
flags = [
    f"--backend-directory={triton / 'backends'}",
    f"--backend-config=python,shm-region-prefix-name=hastate{os.getpid()}_",
    "--http-address=127.0.0.1",
    "--grpc-address=127.0.0.1",
    "--allow-metrics=false",
]
os.execv(program, [program, *flags, *sys.argv[1:]])
