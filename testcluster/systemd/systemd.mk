# SPDX-License-Identifier: Apache-2.0
# The Makefile's targets for the tests on hosts with real systemd. They need root on Debian.

HOST_IMAGE ?= $(TOOLS)/host-image
PREVIOUS_PACKAGE := $(TOOLS)/hastate-7eb79ba4.deb
PACKAGE = GORELEASER=$(TOOLS)/goreleaser testcluster/systemd/package.sh
PRODUCTION_TEST = go test -count=1 -tags process -timeout 3h -v ./testcluster/process
PRODUCTION_ARGS = -args -host-image '$(abspath $(HOST_IMAGE))' -package $(TOOLS)/hastate.deb -previous-package $(PREVIOUS_PACKAGE)
.PHONY: host-image production-package test-production test-production-quick test-apply test-apply-spare test-across test-team test-recipes

host-image:
	@[ -d '$(HOST_IMAGE)' ] || command -v mmdebstrap >/dev/null || scripts/ci-packages.sh
	@IMAGE='$(abspath $(HOST_IMAGE))' testcluster/systemd/hosts.sh image

production-package: $(TOOLS)/goreleaser-$(GORELEASER_VERSION)
	@$(PACKAGE) $(TOOLS)/hastate.deb

$(TOOLS)/hastate-%.deb: | $(TOOLS)/goreleaser-$(GORELEASER_VERSION)
	@$(PACKAGE) $@ $*

test-production-quick: host-image production-package ## as root: install, reload, reboot and purge on real systemd, with a fake model server
	$(PRODUCTION_TEST) -run '^TestProduction_Install$$' $(PRODUCTION_ARGS)

test-apply: host-image production-package $(PREVIOUS_PACKAGE) ## as root: every kind of change by hactl apply under load, and interrupted; RUN=Changes
	$(PRODUCTION_TEST) -run '^TestProduction_Apply$(RUN)' $(PRODUCTION_ARGS)

test-apply-spare: host-image production-package ## as root: change the command of a model's only llama-server under load, with a spare; LLAMA_SERVER
	@llama='$(LLAMA_SERVER)'; llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		$(PRODUCTION_TEST) -run '^TestProduction_SpareCoversApply$$' $(PRODUCTION_ARGS) -llama-server "$$llama"

test-across: host-image production-package ## as root: servers across hosts in random faults and changes, and real vLLM and SGLang as two ranks; RUN=Faults, VLLM_ENV, SGLANG_ENV
	@vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && sglang=$$($(call server_env,sglang,$(SGLANG_ENV))) && \
		$(PRODUCTION_TEST) -run '^TestRanksOnHosts_$(RUN)' $(PRODUCTION_ARGS) -vllm-env "$$vllm" -sglang-env "$$sglang"

test-team: host-image production-package $(PREVIOUS_PACKAGE) ## as root: operators take turns and lock others out, and certificates are renewed and expire, under load; RUN=Renews
	$(PRODUCTION_TEST) -run '^TestProduction_Team$(RUN)' $(PRODUCTION_ARGS)

test-recipes: host-image production-package $(if $(UPGRADE),$(PREVIOUS_PACKAGE)) ## as root: the files and commands of docs/recipes, with real servers; RUN=python-model, UPGRADE=1
	@llama=$$(scripts/model-server.sh llama-server) && whisper=$$(scripts/model-server.sh whisper-server) && \
		speech=$$(testcluster/workloads/install.sh speech) && python/scripts/environment.sh >/dev/null && \
		ollama=$$(scripts/model-server.sh ollama) && litellm=$$(testcluster/workloads/install.sh litellm) && \
		$(PRODUCTION_TEST) -run '^TestRecipes$(if $(UPGRADE),Upgrade)$$/$(RUN)' $(PRODUCTION_ARGS) -llama-server "$$llama" -whisper-server "$$whisper" -speech "$$speech" \
		-ollama "$$ollama" -litellm "$$litellm"

test-production: host-image production-package $(PREVIOUS_PACKAGE) testcluster/clients/node_modules/.package-lock.json ## the same, docs/production.md and upgrades with real servers; RUN=Servers/ollama, VLLM_ENV
	@llama='$(LLAMA_SERVER)' ollama='$(OLLAMA)'; \
		llama=$${llama:-$$(scripts/model-server.sh llama-server)} && ollama=$${ollama:-$$(scripts/model-server.sh ollama)} && \
		vllm=$$($(call server_env,vllm,$(VLLM_ENV))) && $(PRODUCTION_TEST) -run '^TestProduction_$(RUN)' $(PRODUCTION_ARGS) \
		-nodejs "$$(command -v node)" -llama-server "$$llama" -ollama "$$ollama" -vllm-env "$$vllm"
