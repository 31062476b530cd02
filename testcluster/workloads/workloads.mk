# SPDX-License-Identifier: Apache-2.0
# The Makefile's targets for the fleet of different real servers. See contributing/testing/real-servers.md.

WORKLOADS := testcluster/workloads
.PHONY: test-workloads test-workloads-sample test-workloads-upgrade

# $(call workloads_test,TEST,ARGUMENTS): a test with llama.cpp and the Python environment, and more flags.
workloads_test = llama='$(LLAMA_SERVER)' && llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
	env=$$($(WORKLOADS)/install.sh python) && \
	$(ISOLATED_TEST) -run '^$(1)$$' -args -llama-server "$$llama" -workloads-env "$$env" $(2)

test-workloads: test-workloads-upgrade ## one fleet of llama.cpp, whisper.cpp, FastAPI and MLServer under load, while servers are killed and hosts hang
	@whisper=$$(scripts/model-server.sh whisper-server) && speech=$$($(WORKLOADS)/install.sh speech) && \
		$(call workloads_test,TestWorkloads,-whisper-server "$$whisper" -speech "$$speech")

test-workloads-sample: ## that fleet without whisper.cpp, and one kill for each model
	@$(call workloads_test,TestWorkloadsSample)

test-workloads-upgrade: host-image production-package ## as root: Gradio and an MCP server keep their sessions while hactl apply upgrades hastate
	@env=$$($(WORKLOADS)/install.sh stateful) && PACKAGE_VERSION=99.0.0 $(PACKAGE) $(TOOLS)/hastate-next.deb && \
		$(PRODUCTION_TEST) -run '^TestWorkloadsUpgrade$$' $(PRODUCTION_ARGS) -stateful-env "$$env" -next-package $(TOOLS)/hastate-next.deb
