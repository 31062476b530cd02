# SPDX-License-Identifier: Apache-2.0
# The Makefile's targets for the run on a GPU. See docs/gpu-test.md.

GPU_TEST := testcluster/gpu
PYTHON ?= python3
GPU_TEST_ARGS = --bin '$(BIN)' --run '$(RUN)' $(if $(GPU),--gpu '$(GPU)') $(if $(MINUTES),--minutes '$(MINUTES)')
.PHONY: test-gpu test-gpu-on-cpu

# A BIN of the user's has the programs already, so a GPU host needs no Go.
test-gpu: $(if $(filter file,$(origin BIN)),build) ## fleets of PyTorch and vLLM through faults of one GPU, or else on the CPU: a table and an archive; PYTHON, BIN, GPU=0, RUN=vllm, MINUTES
	@'$(PYTHON)' $(GPU_TEST)/run.py $(GPU_TEST_ARGS)

test-gpu-on-cpu: build ## test-gpu in the environment of test-vllm, as for a release; VLLM_ENV
	@env=$$($(call server_env,vllm,$(VLLM_ENV))) && $(SCRIPTED)/isolated.sh "$$env/bin/python" $(GPU_TEST)/run.py $(GPU_TEST_ARGS)
