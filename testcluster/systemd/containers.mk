# SPDX-License-Identifier: Apache-2.0

CONTAINER_HOST_IMAGE ?= $(TOOLS)/container-host-image
.PHONY: test-containers

test-containers: production-package ## as root: a model server in real Docker and Podman, under the packaged unit
	@PACKAGES=docker.io,podman,runc,iptables $(MAKE) -s host-image HOST_IMAGE='$(CONTAINER_HOST_IMAGE)'
	$(PRODUCTION_TEST) -run '^TestContainers$$' -args -container-host-image '$(abspath $(CONTAINER_HOST_IMAGE))' -package $(TOOLS)/hastate.deb
