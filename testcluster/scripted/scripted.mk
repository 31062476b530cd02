# SPDX-License-Identifier: Apache-2.0
# The Makefile's targets for the tests with real vLLM and SGLang. See contributing/testing/real-servers.md.

SCRIPTED := testcluster/scripted
.PHONY: test-vllm test-sglang test-applications test-weights test-weights-sample lint-scripted

# The tests build these programs in a network namespace, where no module can be downloaded.
ISOLATED_TEST = go list -deps ./cmd/... ./examples/fakeengine >/dev/null && \
	go test -count=1 -tags process -timeout 60m -exec $(abspath $(SCRIPTED))/isolated.sh -v ./testcluster/process
# $(call server_env,NAME,DIRECTORY): that directory, or else the one that install.sh fills.
server_env = $(if $(2),echo '$(abspath $(2))',NEWEST='$(NEWEST)' $(SCRIPTED)/install.sh $(1))
MATRIX_ARGS = -args -nodejs "$$(command -v node)" $(if $(RECORD),-record)

test-vllm: $(CLIENTS)/node_modules/.package-lock.json ## every kind of request in every fault of a real vLLM: tables; RUN=init/pause, NEWEST=1, RECORD=1, VLLM_ENV
	@env=$$($(call server_env,vllm,$(VLLM_ENV))) && $(ISOLATED_TEST) -run '^TestVLLM$$/$(RUN)' $(MATRIX_ARGS) -vllm-env "$$env"

test-sglang: $(CLIENTS)/node_modules/.package-lock.json ## the same with SGLang; SGLANG_ENV
	@env=$$($(call server_env,sglang,$(SGLANG_ENV))) && $(ISOLATED_TEST) -run '^TestSGLang$$/$(RUN)' $(MATRIX_ARGS) -sglang-env "$$env"

.PHONY: test-parsers
OLD_PARSERS ?= $(abspath bin/old-parsers)
test-parsers: ## the commands that hactl init writes, in the argument parsers of an old and a new vLLM and SGLang; VLLM_ENV, SGLANG_ENV
	@vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && sglang=$$($(call server_env,sglang,$(SGLANG_ENV))) && \
		add() { [ -d "$(OLD_PARSERS)/$$1" ] || "$$vllm/bin/python" -m uv pip install --quiet --system-certs --no-deps --python "$$vllm/bin/python" --target "$(OLD_PARSERS)/$$1" $$2; } && \
		add vllm 'vllm==0.10.2 diskcache==5.6.3' && add sglang sglang==0.5.2 && \
		go test -count=1 -v -exec $(abspath $(SCRIPTED))/isolated.sh -run '^TestRealParsers$$' ./internal/fleet/provision \
			-args -vllm-env "$$vllm" -sglang-env "$$sglang" -old-parsers "$(OLD_PARSERS)"

APPLICATIONS := testcluster/applications
$(APPLICATIONS)/node_modules/.package-lock.json: $(APPLICATIONS)/package-lock.json
	cd $(APPLICATIONS) && npm ci --ignore-scripts --no-audit --no-fund

test-applications: $(APPLICATIONS)/node_modules/.package-lock.json ## Claude Code, Codex, opencode and Qwen Code while llama.cpp or vLLM is killed: tables; RUN=vllm/slow
	@llama='$(LLAMA_SERVER)'; llama=$${llama:-$$(scripts/model-server.sh llama-server)} && env=$$($(call server_env,vllm,$(VLLM_ENV))) && \
		$(ISOLATED_TEST) -run '^TestApplications$$/$(RUN)' -args -applications -nodejs "$$(command -v node)" -llama-server "$$llama" -vllm-env "$$env"

# $(call weights_test,ARGUMENTS): TestWeights with the real model and llama-server, and more flags.
weights_test = weights='$(abspath $(WEIGHTS))' llama='$(LLAMA_SERVER)' && weights=$${weights:-$$($(SCRIPTED)/install_weights.sh)} && \
	llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
	go test -count=1 -timeout 120m -exec $(abspath $(SCRIPTED))/isolated.sh -v -run '^Test(Cuts|Calls|Templates)$$/$(RUN)' ./testcluster/weights \
	-args -weights "$$weights" -llama-server "$$llama" $(1)

test-weights: ## cut a real model's streams at every event, on llama.cpp, Ollama, vLLM and SGLang; RUN=vllm, RECORD=1, WEIGHTS
	@ollama='$(OLLAMA)'; ollama=$${ollama:-$$(scripts/model-server.sh ollama)} && \
		vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && sglang=$$($(call server_env,sglang,$(SGLANG_ENV))) && \
		$(call weights_test,-ollama "$$ollama" -vllm-env "$$vllm" -sglang-env "$$sglang" $(if $(RECORD),-record,-all))

test-weights-sample: ## the hard cuts and one chat template, on llama.cpp only
	@$(call weights_test,-test.skip TestCalls)

.PHONY: test-families
test-families: ## cut the tool calls of ten model families at every event, on llama.cpp, vLLM and SGLang: a table; RUN=vllm/kimi
	@llama='$(LLAMA_SERVER)' && llama=$${llama:-$$(scripts/model-server.sh llama-server)} && templates=$$($(SCRIPTED)/install_templates.sh) && \
		vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && sglang=$$($(call server_env,sglang,$(SGLANG_ENV))) && \
		go test -count=1 -timeout 120m -exec $(abspath $(SCRIPTED))/isolated.sh -v -run '^TestFamilies$$/$(RUN)' ./testcluster/weights \
			-args -all -templates "$$templates" -llama-server "$$llama" -vllm-env "$$vllm" -sglang-env "$$sglang"

.PHONY: test-identity
test-identity: ## equal and fine-tuned weights on two hosts, with real llama.cpp, Ollama and vLLM; RUN=vllm/equal, WEIGHTS
	@llama='$(LLAMA_SERVER)' && llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		ollama='$(OLLAMA)' && ollama=$${ollama:-$$(scripts/model-server.sh ollama)} && \
		weights='$(abspath $(WEIGHTS))' && weights=$${weights:-$$($(SCRIPTED)/install_weights.sh)} && \
		vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && \
		$(ISOLATED_TEST) -run '^TestIdentity$$/$(RUN)' -args -vllm-env "$$vllm" -ollama "$$ollama" -llama-server "$$llama" -weights "$$weights"

.PHONY: test-crashes
test-crashes: $(DASHBOARD)/node_modules/.package-lock.json ## real vLLM, SGLang, llama.cpp and Ollama crash, and the dashboard shows the cause; RUN=vllm, SCREENSHOTS=/DIRECTORY
	@llama='$(LLAMA_SERVER)' && llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		ollama='$(OLLAMA)' && ollama=$${ollama:-$$(scripts/model-server.sh ollama)} && \
		vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && sglang=$$($(call server_env,sglang,$(SGLANG_ENV))) && \
		$(ISOLATED_TEST) -run '^TestCrashOnThePage$$/$(RUN)' -args -nodejs "$$(command -v node)" \
			-vllm-env "$$vllm" -sglang-env "$$sglang" -ollama "$$ollama" -llama-server "$$llama"

.PHONY: test-health
OVERLOAD ?= 10m
FASTAPI_PACKAGES := fastapi==0.171.0 uvicorn==0.59.1
bin/fastapi/.installed: $(SCRIPTED)/scripted.mk
	python3 -m venv --clear bin/fastapi && bin/fastapi/bin/pip install --quiet $(FASTAPI_PACKAGES) && touch $@

# The scripted servers are skipped without -nodejs, but these tests run no SDK.
test-health: $(if $(FASTAPI_PYTHON),,bin/fastapi/.installed) ## real servers with a stopped engine, NaN weights or overload; RUN=StoppedEngine/vllm, OVERLOAD=1m, FASTAPI_PYTHON
	@llama='$(LLAMA_SERVER)' && llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		ollama='$(OLLAMA)' && ollama=$${ollama:-$$(scripts/model-server.sh ollama)} && \
		weights='$(abspath $(WEIGHTS))' && weights=$${weights:-$$($(SCRIPTED)/install_weights.sh)} && \
		vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && sglang=$$($(call server_env,sglang,$(SGLANG_ENV))) && \
		$(ISOLATED_TEST) -run '^TestHealth$(RUN)' -args -nodejs unused -vllm-env "$$vllm" -sglang-env "$$sglang" \
			-ollama "$$ollama" -llama-server "$$llama" -weights "$$weights" -overload $(OVERLOAD) \
			-fastapi-python '$(abspath $(or $(FASTAPI_PYTHON),bin/fastapi/bin/python))'

lint-scripted: ## ruff, mypy and shellcheck on the scripted vLLM and SGLang, the workloads and the GPU test
	@python=$$(python/scripts/environment.sh) && for dir in $(SCRIPTED) $(WORKLOADS) $(GPU_TEST); do (cd $$dir && find . -name '*.sh' -exec shellcheck {} + && \
		"$$python" -m ruff check -q --no-cache && "$$python" -m ruff format -q --no-cache --diff && "$$python" -m mypy --cache-dir $(TOOLS)/mypy-cache) || exit; done
