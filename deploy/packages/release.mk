# SPDX-License-Identifier: Apache-2.0
# The release targets of the Makefile.

GORELEASER_VERSION := v2.11.2
ACTIONLINT_VERSION := v1.7.12
SYFT_VERSION := v1.44.0
TAG ?= v$(VERSION)
IMAGE ?= localhost/hastate:dev
CONTAINER_TOOL ?= $(shell command -v docker || echo podman)

.PHONY: dist release release-parts check-tag chart-and-wheel image cross check-release test-install

GORELEASER_RUN = PATH="$(TOOLS):$$PATH" $(TOOLS)/goreleaser release --clean
RELEASE_INPUTS := $(TOOLS)/goreleaser-$(GORELEASER_VERSION) $(TOOLS)/syft-$(SYFT_VERSION) chart-and-wheel

# In a repository without a remote, goreleaser does not know the commit by itself.
dist: $(RELEASE_INPUTS) ## archives, .deb, .rpm, chart, wheel, SBOMs and checksums into dist/; publishes nothing
	VERSION=$(VERSION) CHECKOUT=$(CHECKOUT) $(GORELEASER_RUN) --snapshot $(ARGS)
	cp bin/release/* dist

release: check-tag $(RELEASE_INPUTS) ## the same for the tag at HEAD, published on GitHub; needs GITHUB_TOKEN
	GORELEASER_CURRENT_TAG=v$(VERSION) $(GORELEASER_RUN) $(ARGS)

check-tag:
	@[ '$(TAG)' = v$(VERSION) ] || { echo 'the tag $(TAG) is not v$(VERSION): run make version before tagging' >&2; exit 1; }
	@git tag --points-at HEAD | grep -qxF v$(VERSION) || { echo 'HEAD is not tagged v$(VERSION)' >&2; exit 1; }

release-parts:
	@echo $(PARTS)

chart-and-wheel:
	rm -rf bin/release
	helm=$$(testcluster/kubernetes/tools.sh helm) && "$$helm/helm" package --destination bin/release deploy/helm/hastate
	python=$$(python/scripts/environment.sh) && "$$python" -m build --wheel --no-isolation --outdir bin/release python

image: ## the container image for this machine's architecture; IMAGE, CONTAINER_TOOL
	CGO_ENABLED=0 GOOS=linux go build -trimpath -ldflags '-s -w -X github.com/hastate/hastate/internal/base/build.checkout=$(CHECKOUT)' \
		-o bin/static/ ./cmd/hanode ./cmd/hactl
	deploy/container/context.sh bin/static bin/image
	$(CONTAINER_TOOL) build -f deploy/container/Containerfile -t $(IMAGE) bin/image

cross: ## check that hactl and hanode compile for macOS and Windows; TARGETS="windows/amd64"
	scripts/cross-compile.sh $(TARGETS)

check-release: $(TOOLS)/actionlint-$(ACTIONLINT_VERSION) ## lint the workflows, all shell scripts and the systemd units; needs shellcheck and systemd
	$(TOOLS)/actionlint .github/workflows/*.yaml
	git ls-files -z '*.sh' .ci/run ':!bench' | xargs -0 shellcheck
	deploy/packages/check-units.sh

test-install: ## after make dist: the demo from the .deb, from the tarball and after go install
	deploy/packages/test-install.sh

$(TOOLS)/goreleaser-$(GORELEASER_VERSION):
	CI=true scripts/tool.sh github.com/goreleaser/goreleaser/v2 $(GORELEASER_VERSION) # from conda-forge if possible: it is a large build

$(TOOLS)/syft-$(SYFT_VERSION):
	CI=true scripts/tool.sh github.com/anchore/syft/cmd/syft $(SYFT_VERSION)

$(TOOLS)/actionlint-$(ACTIONLINT_VERSION):
	scripts/tool.sh github.com/rhysd/actionlint/cmd/actionlint $(ACTIONLINT_VERSION)

include testcluster/systemd/systemd.mk
include testcluster/systemd/containers.mk
