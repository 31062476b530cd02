# SPDX-License-Identifier: Apache-2.0
# The Makefile's targets for the tests with real SDKs.

CLIENTS := testcluster/clients
.PHONY: test-clients test-keep-alives lint-clients bench-survival

$(CLIENTS)/node_modules/.package-lock.json: $(CLIENTS)/package-lock.json
	cd $(CLIENTS) && npm ci --ignore-scripts --no-audit --no-fund

lint-clients: $(CLIENTS)/node_modules/.package-lock.json ## eslint on the SDK tests
	cd $(CLIENTS) && node_modules/.bin/eslint .

test-keep-alives: tools ## OpenAI's and Anthropic's Go SDKs, current and a year old, read the gate's keep-alives; part of test-clients
	cd $(CLIENTS)/gosdk && $(TOOLS)/golangci-lint run && go build -o $(TOOLS)/gosdk-current . && go build -modfile old.mod -o $(TOOLS)/gosdk-old .
	@llama='$(LLAMA_SERVER)'; llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		go test -count=1 -tags process -run '^TestClientsKeepAlives$$' -v ./testcluster/process \
		-args -llama-server "$$llama" -sdk-programs '$(TOOLS)/gosdk-current,$(TOOLS)/gosdk-old'

test-clients: lint-clients $(if $(RUN),,test-keep-alives) ## real SDKs through a gate while a real llama-server or Ollama fails: a table; RUN=llamacpp-host-killed
	@llama='$(LLAMA_SERVER)' ollama='$(OLLAMA)'; \
		llama=$${llama:-$$(scripts/model-server.sh llama-server)} && ollama=$${ollama:-$$(scripts/model-server.sh ollama)} && \
		go test -count=1 -tags process -timeout 15m -run '^TestClients$$/($(RUN))' -v ./testcluster/process \
		-args -nodejs "$$(command -v node)" -llama-server "$$llama" -ollama "$$ollama"

bench-survival: $(CLIENTS)/node_modules/.package-lock.json $(ROUTERS)/complete ## requests that SDKs lose in faults, beside HAProxy, vllm-router and LiteLLM; VLLM=1, ARGS="-rounds 1 -faults host-hung"
	@go build -tags chaos -o bin/survival/ ./cmd/hanode ./cmd/hactl && go build -C bench -o ../bin/bench .
	@llama='$(LLAMA_SERVER)'; llama=$${llama:-$$(scripts/model-server.sh llama-server)} && vllm=$(if $(VLLM),$$($(call server_env,vllm,$(VLLM_ENV)))) && \
		$(SCRIPTED)/isolated.sh bin/bench survival -hanode bin/survival/hanode -hactl bin/survival/hactl -routers $(ROUTERS) \
		-llama-server "$$llama" -vllm-env "$$vllm" -chart bin/survival.svg $(ARGS)

.PHONY: test-agents bench-conversations
bin/python-agents/.installed: $(CLIENTS)/clients.mk
	python3 -m venv --clear $(@D) && $(@D)/bin/pip install --quiet openai-agents==0.30.0 grpcio hpack protobuf pyyaml pytest && touch $@

test-agents: $(if $(AGENTS_PYTHON),,bin/python-agents/.installed) ## the Python OpenAI Agents SDK converses while the host of a real llama-server is killed five times
	@llama='$(LLAMA_SERVER)'; llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		go test -count=1 -tags process -run '^TestAgentConversations$$' -v ./testcluster/process \
		-args -agents-python '$(or $(AGENTS_PYTHON),$(TOOLS)/python-agents/bin/python)' -llama-server "$$llama"

bench-conversations: ## 200 conversations grow to 2 MB each: append latency, memory, and no lost lease
	go test -count=1 -tags process -run '^TestConversationLoad$$' -v ./testcluster/process -args -conversations 200

.PHONY: test-follow

$(TOOLS)/grpcurl-1.9.3/bin/grpcurl:
	MAMBA_ROOT_PREFIX=$(TOOLS)/mamba micromamba create --quiet --yes --prefix $(TOOLS)/grpcurl-1.9.3 --override-channels --channel conda-forge grpcurl=1.9.3

test-follow: $(CLIENTS)/node_modules/.package-lock.json $(TOOLS)/grpcurl-1.9.3/bin/grpcurl ## the manual's Node.js and grpcurl examples follow the primary while its node freezes
	go test -count=1 -tags process -run '^TestClientsFollowPrimary$$' ./testcluster/process \
		-args -nodejs "$$(command -v node)" -grpcurl $(TOOLS)/grpcurl-1.9.3/bin/grpcurl
