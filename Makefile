# SPDX-License-Identifier: Apache-2.0
# Run `make help` for the list.

TOOLS := $(CURDIR)/bin
# The linter remembers findings by what is in a file, with its path: those of another checkout, which may be gone, would fail this one.
export GOLANGCI_LINT_CACHE := $(TOOLS)/lint-cache
GOLANGCI_VERSION := v2.16.0
# A version that conda-forge has, too: see scripts/tool.sh.
BUF_VERSION := v1.66.0
BUF := $(TOOLS)/buf-$(BUF_VERSION)
APIDIFF_VERSION := v0.0.0-20261211212107-2c960c75c82f
GOVULNCHECK_VERSION := v1.11.0
# The commit of the last release.
LAST_RELEASE := 7eb79ba4
VERSION := $(shell cat internal/base/build/VERSION)
SEED ?=

.PHONY: test-chart test-kubernetes site-drill help build test exhaustive govulncheck race process test-serving test-ollama test-llamacpp test-traffic lint fmt proto verify breaking compat golden docs tidy soak soak-steady chaos chaos-mutants demo fuzz tools flaky bench bench-failover bench-first-token bench-fallback bench-balance bench-gate bench-compare

help: ## this list
	@awk -f scripts/make-help.awk $(MAKEFILE_LIST)

# The go command records the commit by itself, but not in a linked worktree or if GOFLAGS has -buildvcs=false.
CHECKOUT = $(if $(wildcard .git),$(shell git rev-parse HEAD)$(if $(shell git status --porcelain),+dirty))
BIN ?= bin
build: ## hanode, hactl and the example text server into bin/
	go build -buildvcs=auto -ldflags '-X github.com/hastate/hastate/internal/base/build.checkout=$(CHECKOUT)' -o $(BIN)/ ./cmd/hanode ./cmd/hactl ./cmd/textserver

test: ## the tests to run before each commit, uncached; HASTATE_TEST_AMOUNT=ci runs as many seeds as CI
	go test -count=1 ./...

.PHONY: test-release
PARTS ?= quick processes race servers health weights applications deployment packages kubernetes chaos mutants1 mutants2 fuzz
test-release: ## as root: all that a release needs, in parts that each install what they need; PARTS="race servers"
	@for part in $(PARTS); do echo "== $$part" && .ci/run $$part || exit; done

exhaustive: ## the seeded and scale tests with larger amounts than in CI; ARGS=-v
	@scripts/exhaustive.sh $(ARGS)

race: export HASTATE_TEST_AMOUNT := ci
race: ## the tests of make test, with CI's amounts, and those of the rigs, under the race detector
	go test -race -count=1 -timeout 2h ./...
	scripts/process-tier.sh -race -timeout 30m -skip '^Test(Hanode|Steady)$$'

process: ## the tests that start real processes, compile programs or test the rigs
	scripts/process-tier.sh
	go test -count=1 -tags process -timeout 15m ./testcluster/process/...

PRESETS ?= all
test-serving: ## clusters of well-known model servers (fake ones) that hang, crash, sleep or work hard: a table; PRESETS=vllm,sglang
	go test -count=1 -tags process -timeout 10m -parallel 4 -run 'TestServing$$' -v ./testcluster/process -args -presets '$(PRESETS)'

# OLLAMA and LLAMA_SERVER are programs, with their whole paths; without them scripts/model-server.sh finds or installs one.
test-ollama: ## a cluster of real Ollamas with a tiny model, killed and frozen: a table; OLLAMA=/PATH/PROGRAM
	@program='$(OLLAMA)'; program=$${program:-$$(scripts/model-server.sh ollama)} && \
		go test -count=1 -tags process -timeout 10m -run '^TestOllama' -v ./testcluster/process -args -ollama "$$program"

test-llamacpp: ## the same with llama.cpp's llama-server; LLAMA_SERVER=/PATH/PROGRAM
	@program='$(LLAMA_SERVER)'; program=$${program:-$$(scripts/model-server.sh llama-server)} && \
		go test -count=1 -tags process -timeout 10m -run 'TestLlama' -v ./testcluster/process -args -llama-server "$$program"

.PHONY: test-spares chaos-spares
test-spares: ## three llama-servers and one spare GPU, through lost hosts and overload; LLAMA_SERVER=/PATH/PROGRAM
	@program='$(LLAMA_SERVER)'; program=$${program:-$$(scripts/model-server.sh llama-server)} && \
		go test -count=1 -tags process -timeout 15m -run 'TestSpareWithLlamaCpp' -v ./testcluster/process -args -llama-server "$$program"

chaos-spares: ## random faults of spares and their hosts: one server at a time is awake on the GPU; DURATION, SEED
	go test -count=1 -tags process -timeout 0 -run 'TestSpareChaos' -v ./testcluster/process -args -spare-chaos $(DURATION) -spare-seed $(or $(SEED),0)

.PHONY: test-alerts
HEALTHY ?= 1h
test-alerts: ## real Prometheus on a fleet behind an application gate: alerts fire in faults, and none in HEALTHY=1h
	go test -count=1 -tags process -timeout 0 -run '^TestAlerts' -v ./testcluster/process -args -healthy-for $(HEALTHY)

.PHONY: test-triton
TRITON_ENV ?= $(CURDIR)/bin/triton-0.7.0
# Triton's NumPy 1 has wheels up to Python 3.12.
test-triton: ## NVIDIA's HTTP and gRPC clients through the gates to real Triton servers from PyPI; TRITON_ENV=/DIRECTORY
	@[ -e '$(TRITON_ENV)/complete' ] || { scripts/python-prefix.sh 3.12 '$(abspath $(TRITON_ENV))' && '$(TRITON_ENV)/bin/pip' install -q nvidia-pytriton==0.7.0 && \
		'$(TRITON_ENV)/bin/python' testcluster/process/testdata/triton/serve.py --install && touch '$(TRITON_ENV)/complete'; }
	go test -count=1 -tags process -timeout 10m -run '^TestTriton$$' -v ./testcluster/process -args -triton-env '$(TRITON_ENV)'

test-chart: ## lint the Helm chart, and check its templates with good and bad values
	@helm=$$(testcluster/kubernetes/tools.sh helm) && PATH="$$helm:$$PATH" go test -count=1 -tags kubernetes -run '^TestChart' ./testcluster/kubernetes

test-kubernetes: ## as root: the Helm chart on a real kubelet, in private namespaces; ARGS="-steps upgrade,scale"
	@testcluster/kubernetes/run.sh $(ARGS)

STREAMS ?= 200
RATE ?= 500
SWITCHOVERS ?= 20
FAILOVERS ?= 20
test-traffic: ## clients at the gates while primaries move, hosts die and a model is rolled out: a table and a line of JSON; STREAMS, RATE, SWITCHOVERS, FAILOVERS, SEED, ARGS
	go test -count=1 -tags process -timeout 20m -run 'TestTraffic' -v ./testcluster/process -args -streams $(STREAMS) -rate $(RATE) \
		-switchovers $(SWITCHOVERS) -failovers $(FAILOVERS) -resumed $(FAILOVERS) $(if $(SEED),-seed $(SEED)) $(ARGS)

# The dashboard has no build step. Only its checks need Node.js, and its test needs chromium.
DASHBOARD := internal/observe/dashboard
.PHONY: lint-dashboard test-dashboard test-dashboard-faults test-headline
$(DASHBOARD)/node_modules/.package-lock.json: $(DASHBOARD)/package-lock.json
	cd $(DASHBOARD) && npm ci --ignore-scripts --no-audit --no-fund

lint-dashboard: $(DASHBOARD)/node_modules/.package-lock.json ## eslint and tsc on the dashboard's JavaScript
	cd $(DASHBOARD) && node_modules/.bin/eslint . && node_modules/.bin/tsc

test-dashboard: build $(DASHBOARD)/node_modules/.package-lock.json ## the dashboard in headless Chromium against a real cluster; CHROMIUM=/PATH/PROGRAM
	BIN='$(abspath $(BIN))' node --test-reporter=spec $(DASHBOARD)/browser/dashboard.test.js

# These fleets have fixed addresses, so they run in a network namespace.
FLEET_IN_BROWSER = BIN='$(abspath $(BIN))' testcluster/scripted/isolated.sh node --test-reporter=spec
test-dashboard-faults: build $(DASHBOARD)/node_modules/.package-lock.json ## what the page says during faults of a fleet; RUN=PATTERN, SCREENSHOTS=/DIRECTORY
	$(FLEET_IN_BROWSER) --test-name-pattern='$(or $(RUN),.)' $(DASHBOARD)/browser/faults.test.js

test-headline: build $(DASHBOARD)/node_modules/.package-lock.json ## the headline against what clients get, through 20 random faults under load; SEED, ROUNDS
	SEED='$(SEED)' ROUNDS='$(ROUNDS)' $(FLEET_IN_BROWSER) $(DASHBOARD)/browser/headline.test.js

.PHONY: test-python test-python-oldest proto-python
KILLS ?= 2
test-python: ## the Python package: ruff, mypy, its stubs, and pytest against real nodes; KILLS=20, ARGS
	go build -o bin/ ./cmd/hanode ./cmd/hactl
	@python=$$(python/scripts/environment.sh) && cd python && \
		"$$python" -m ruff check -q && "$$python" -m ruff format -q --diff && "$$python" -m mypy && \
		"$$python" scripts/stubs.py --check && "$$python" -m pytest -q --kills $(KILLS) $(ARGS)

test-python-oldest: ## pytest with the oldest supported Python and dependencies
	go build -o bin/ ./cmd/hanode ./cmd/hactl
	@python=$$(python/scripts/environment.sh oldest) && cd python && \
		"$$python" -m pytest -q --kills $(KILLS) --ignore tests/test_package.py $(ARGS)

.PHONY: test-turns bench-checkpointer
test-turns: ## LangGraph and the Agents SDK on llama.cpp, through 50 kills, freezes and switchovers; WEIGHTS, ARGS="--faults 10 --turns 100"
	go build -o bin/ ./cmd/hanode ./cmd/hactl
	@python=$$(python/scripts/environment.sh) && llama='$(LLAMA_SERVER)' && llama=$${llama:-$$(scripts/model-server.sh llama-server)} && \
		weights='$(abspath $(WEIGHTS))' && weights=$${weights:-$$($(SCRIPTED)/install_weights.sh)} && \
		PYTHONPATH=python/src "$$python" python/tests/soak_turns.py --llama-server "$$llama" --model "$$weights/model.gguf" $(ARGS)

bench-checkpointer: ## a LangGraph chat beside PostgreSQL with a synchronous standby; ARGS="--turns 10 100"
	go build -o bin/ ./cmd/hanode ./cmd/hactl
	@python=$$(python/scripts/environment.sh) && postgres=$$(scripts/model-server.sh pg_ctl) && \
		PYTHONPATH=python/src "$$python" python/tests/compare_postgres.py --postgres "$$(dirname "$$postgres")" $(ARGS)

proto-python: ## regenerate the Python stubs
	@python=$$(python/scripts/environment.sh) && "$$python" python/scripts/stubs.py

soak: ## chaos with only kill -9, of one node or all; DURATION or ROUNDS, SEED
	@$(MAKE) -s chaos FAULTS=kill-node,restart-node,kill-all $(if $(ROUNDS),DURATION=168h ARGS="-rounds $(ROUNDS) $(ARGS)")

STEADY ?= 1h
soak-steady: ## three real processes under a steady load for STEADY: do memory, files or latencies grow? A table and a line of JSON
	go run ./testcluster/soak -steady $(STEADY)

DURATION ?= 3m
FAULTS ?= all
NODES ?= 3
CHAOS = go build -o bin/chaos ./testcluster/chaos && bin/chaos
chaos: ## break real clusters for DURATION and check histories; SEED, FAULTS, NODES, ARGS
	@$(CHAOS) -duration "$(DURATION)" -faults "$(FAULTS)" -nodes "$(NODES)" $(if $(SEED),-seed "$(SEED)") $(ARGS)

.PHONY: simulate scorecard simulate-mutants
SEEDED = go run ./testcluster/simulation/seeded -count=1 -timeout 0
SEEDS ?= 2000
simulate: ## check the simulation's invariants in fresh seeds; SEED, SEEDS, LOGS=DIRECTORY, ARGS=-v
	$(SEEDED) -run '^TestSimulation$$' ./testcluster/simulation -seed $(or $(SEED),$$(date +%s)000) -seeds $(SEEDS) \
		$(if $(LOGS),-logs '$(abspath $(LOGS))') $(ARGS)

scorecard: ## compare gates with direct connections, and that with the committed figures; UPDATE=1 rewrites those
	$(SEEDED) -run '^Test(SeedsRepeat|Scorecard)$$' ./testcluster/simulation -seeded $(if $(filter 1,$(UPDATE)),-update) $(ARGS)

simulate-mutants: ## show that the scorecard catches seeded bugs; MUTANTS=PATTERN
	go test -count=1 -timeout 0 -v -run '^TestSimulationCatches$$/($(MUTANTS))' ./internal/testutil/chaos/mutant -refute

chaos-mutants: ## show that the chaos suite catches seeded bugs; ARGS="-only NAME,... -quick"
	@$(CHAOS) mutants -v $(if $(SEED),-seed $(SEED)) $(ARGS)

demo: ## the main job: a stream that survives the loss of each host in turn
	go run ./cmd/hanode demo

fmt: tools ## format
	$(TOOLS)/golangci-lint fmt ./...

lint: tools ## linters, import laws included
	$(TOOLS)/golangci-lint run --build-tags kubernetes,process,chaos ./...

.PHONY: lint-bench
lint-bench: tools ## the same for the code in bench/ that is newer than release 0.2.0
	cd bench && $(TOOLS)/golangci-lint run --new-from-rev 493affa9 ./...

proto: $(BUF) ## regenerate the protocol code
	PATH="$(TOOLS):$$PATH" buf generate

verify: $(BUF) ## what is generated or tidied must be what is committed
	PATH="$(TOOLS):$$PATH" buf lint
	PATH="$(TOOLS):$$PATH" buf format --diff --exit-code >/dev/null
	PATH="$(TOOLS):$$PATH" buf generate
	go mod tidy
	git diff --exit-code -- proto internal/peerpb internal/engine/preset/oippb internal/api/httpapi/generated go.mod go.sum
	! git ls-files --others --exclude-standard -- proto internal/peerpb internal/api/httpapi/generated | grep .
	$(MAKE) breaking

breaking: $(BUF) ## the API and the log records may only grow
	$(TOOLS)/buf breaking --against proto/released/*.binpb

compat: $(TOOLS)/apidiff-$(APIDIFF_VERSION) ## the root package, client and server may only grow since the last release
	scripts/compat.sh $(LAST_RELEASE)

govulncheck: $(TOOLS)/govulncheck-$(GOVULNCHECK_VERSION) ## known vulnerabilities in code that is called; needs vuln.go.dev, or ARGS="-db file:///PATH"
	$(TOOLS)/govulncheck $(ARGS) ./...

golden: export HASTATE_GOLDEN_DIR := $(CURDIR)/internal/testutil/compat/testdata/golden
golden: $(BUF) ## at a release: record its names, Python API, protobuf schema and manual
	go test -count=1 -run '^TestCompat_' ./cmd/... ./internal/engine/adapter ./node ./internal/api/httpapi ./internal/testutil/compat
	python=$$(python/scripts/environment.sh) && cd python && "$$python" -m pytest -q tests/test_compat.py
	rm proto/released/*.binpb
	$(TOOLS)/buf build --exclude-source-info -o proto/released/v$(VERSION).binpb
	internal/testutil/compat/testdata/record-manual.py .

.PHONY: version
version: ## set the version of the programs, packages, wheel and chart; VERSION=1.2.3
	@echo '$(VERSION)' | grep -qxE '[0-9]+\.[0-9]+\.[0-9]+(-rc\.[0-9]+)?' || { echo 'VERSION must look like 1.2.3 or 1.2.3-rc.1' >&2; exit 1; }
	echo $(VERSION) >internal/base/build/VERSION
	sed -i 's/^version = .*/version = "$(VERSION)"/' python/pyproject.toml
	sed -i -E 's/^(version|appVersion): .*/\1: $(VERSION)/' deploy/helm/hastate/Chart.yaml

docs: ## regenerate docs/reference from the help texts, the sample configuration and the metrics
	go test -count=1 -run '^TestReferenceDocs$$' ./cmd/hactl ./cmd/hanode ./node ./internal/gate/inference -args -update-docs

tidy: ## go mod tidy
	go mod tidy

FUZZTIME ?= 20s
PARALLEL ?= 2
FUZZ ?= .
PKG ?= ./...
fuzz: ## every fuzz target for FUZZTIME, PARALLEL inputs at a time (FUZZ, PKG: only some)
	@FUZZTIME='$(FUZZTIME)' PARALLEL='$(PARALLEL)' FUZZ='$(FUZZ)' PKG='$(PKG)' scripts/fuzz.sh

N ?= 20
flaky: export HASTATE_TEST_AMOUNT := ci
flaky: ## the tests of the cluster and the rigs N times
	go test -count=$(N) -failfast ./testcluster/... ./node/...
	scripts/process-tier.sh -count=$(N) -failfast -skip '^Test(Hanode|Steady)$$'

tools: $(TOOLS)/golangci-lint-$(GOLANGCI_VERSION) $(BUF)

$(TOOLS)/golangci-lint-$(GOLANGCI_VERSION):
	CI= scripts/tool.sh github.com/golangci/golangci-lint/v2/cmd/golangci-lint $(GOLANGCI_VERSION) # built, so that it can read this version of Go

$(BUF):
	scripts/tool.sh github.com/bufbuild/buf/cmd/buf $(BUF_VERSION)

$(TOOLS)/apidiff-$(APIDIFF_VERSION):
	CI= scripts/tool.sh golang.org/x/exp/cmd/apidiff $(APIDIFF_VERSION) # conda-forge does not have it

$(TOOLS)/govulncheck-$(GOVULNCHECK_VERSION):
	CI= scripts/tool.sh golang.org/x/vuln/cmd/govulncheck $(GOVULNCHECK_VERSION) # built, so that it can read this version of Go

bench: ## hastate beside etcd, in ratios; ARGS="-clients 1,64 -work put" (bench/, a module of its own)
	@cd bench && go build -o ../bin/bench . && ../bin/bench $(ARGS)

bench-failover: ## how long clients are without a primary; ARGS="-rounds 20 -profiles lan -cases host-lost,switchover"
	@cd bench && go build -o ../bin/bench . && ../bin/bench failover $(ARGS)

bench-first-token: ## time to the next token after a failover, with and without warming, on real llama-servers; LLAMA_SERVER=/PATH/PROGRAM, ARGS="-rounds 5"
	@program='$(LLAMA_SERVER)'; program=$${program:-$$(scripts/model-server.sh llama-server)} && \
		cd bench && go build -o ../bin/bench . && ../bin/bench first-token -llama-server "$$program" $(ARGS)

bench-fallback: ## time until a gate serves a new request after a host is lost or hangs, with and without a fallback; ARGS="-rounds 20"
	@cd bench && go build -o ../bin/bench . && ../bin/bench fallback $(ARGS)

bench-balance: ## a balanced route beside the primary alone and HAProxy; ARGS=-faults, ARGS="-overload -baseline /PATH/HANODE" or ARGS="-llama-server /PATH/PROGRAM"
	@cd bench && go build -o ../bin/bench . && ../bin/bench balance $(ARGS)

.PHONY: bench-balance-vllm
bench-balance-vllm: ## the overload scene of bench-balance on real vLLM's scheduler; VLLM_ENV, ARGS="-baseline /PATH/HANODE"
	@go build -o bin/ ./cmd/hanode && go build -C bench -o ../bin/bench . && env=$$($(call server_env,vllm,$(VLLM_ENV))) && \
		$(SCRIPTED)/isolated.sh bin/bench balance -hanode bin/hanode -vllm-env "$$env" -scripted $(SCRIPTED) $(ARGS)

ROUTERS ?= $(TOOLS)/routers
# LiteLLM does not support Python 3.15.
$(ROUTERS)/complete: bench/routers/requirements.txt
	scripts/python-prefix.sh 3.14 $(abspath $(ROUTERS)) && $(ROUTERS)/bin/pip install --quiet -r $< && touch $@

bench-gate: build $(ROUTERS)/complete ## what the gate costs, beside HAProxy, nginx, Caddy, vllm-router and LiteLLM; ARGS="-work chat,agent -repetitions 9"
	@go build -C bench -o ../bin/bench . && caddy=$$(scripts/model-server.sh caddy || :) && \
		$(SCRIPTED)/isolated.sh bin/bench gate -hanode $(BIN)/hanode -hactl $(BIN)/hactl -routers $(ROUTERS) -caddy "$$caddy" $(ARGS)

.PHONY: bench-fleet
bench-fleet: ## start, freeze and load fleets of imitated servers; ARGS="-sizes 2x2,8x4"
	@go build -o bin/ ./cmd/hanode ./cmd/hactl ./examples/fakeengine && go build -C bench -o ../bin/bench . && $(SCRIPTED)/isolated.sh bin/bench fleet $(ARGS)

.PHONY: bench-list
bench-list: ## what hactl and etcdctl take to list a million sessions; ARGS="-keys 100000"
	@go build -o bin/ ./cmd/hanode ./cmd/hactl && go build -C bench -o ../bin/bench . && \
		go build -C bench -o ../bin/etcdctl go.etcd.io/etcd/etcdctl/v3 && bin/bench list $(ARGS)

.PHONY: bench-features
bench-features: ## time each feature through Go, Python, HTTP, hactl and the dashboard; ARGS="-sizes small,large -parts sessions"
	@go build -o bin/ ./cmd/hanode ./cmd/hactl && go build -C bench -o ../bin/bench . && python=$$(python/scripts/environment.sh) && \
		PYTHONPATH=$(CURDIR)/python/src $(SCRIPTED)/isolated.sh bin/bench features -python "$$python" $(ARGS)

site-drill: ## as root: measure a second site 50 ms away, lose the main site, recover and move back; ARGS
	go build -tags chaos -o bin/drill/ ./cmd/hanode ./cmd/hactl ./testcluster/chaos ./testcluster/sitedrill
	bin/drill/sitedrill -bin bin/drill $(ARGS)

bench-compare: ## this tree's nodes beside those of REF, by benchstat; REPETITIONS, ARGS="-clients 64 -work put"
	@REF='$(REF)' REPETITIONS='$(REPETITIONS)' ARGS='$(ARGS)' scripts/bench-compare.sh

include deploy/packages/release.mk
include testcluster/clients/clients.mk
include testcluster/gpu/gpu.mk
include testcluster/scripted/scripted.mk
include testcluster/workloads/workloads.mk
