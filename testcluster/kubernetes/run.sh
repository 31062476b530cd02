#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# run.sh [TEST FLAGS]: builds the images, and runs TestKubernetes on a one-node cluster in network, mount
# and PID namespaces of its own. Logs stay in bin/test-kubernetes/logs.
set -euo pipefail
cd "$(dirname "$0")/../.."
[ "$(id -u)" = 0 ] || { echo "a kubelet needs root" >&2; exit 1; }
export CNI_PLUGINS=${CNI_PLUGINS:-/usr/lib/cni}
for program in containerd ctr runc buildah iptables conntrack ip openssl unshare "$CNI_PLUGINS/bridge"; do
  command -v "$program" >/dev/null || {
    echo "$program is missing: apt-get install containerd runc containernetworking-plugins buildah iptables conntrack iproute2 openssl" >&2
    exit 1
  }
done
export WORK=$PWD/bin/test-kubernetes
PATH=$WORK/bin:$(testcluster/kubernetes/tools.sh helm):$(testcluster/kubernetes/tools.sh cluster):$PATH

# Control groups are not namespaced, so those of a cluster that runs here would be shared.
cgroups() { find /sys/fs/cgroup -maxdepth 2 -type d -name k8s.io; }
[ -z "$(cgroups)" ] || { echo "the control group k8s.io exists: this machine runs Kubernetes already" >&2; exit 1; }

rm -rf "$WORK/logs" "$WORK/state" "$WORK/image"
mkdir -p "$WORK/logs" "$WORK/state"
CGO_ENABLED=0 go build -o "$WORK/bin/" ./cmd/hanode ./cmd/hactl ./examples/fakeengine ./testcluster/kubernetes/pause
go test -c -tags kubernetes -o "$WORK/bin/kubernetes.test" ./testcluster/kubernetes
deploy/container/context.sh "$WORK/bin" "$WORK/image"

# The last release, to upgrade from.
released=$WORK/state/released
mkdir "$released"
git archive 7eb79ba4 | tar -x -C "$released"
CGO_ENABLED=0 go -C "$released" build -buildvcs=false -o bin/ ./cmd/hanode ./cmd/hactl
"$released/deploy/container/context.sh" "$released/bin" "$released/image"

# The definitions of the chart's custom resources, from the Go modules of their projects.
module() { go -C / mod download -json "github.com/$1" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p'; }
mkdir "$WORK/state/crds"
cp "$(module cert-manager/cert-manager@v1.21.3)"/deploy/crds/cert-manager.io_{certificates,issuers}.yaml \
  "$(module prometheus-operator/prometheus-operator@v0.85.0)"/example/prometheus-operator-crd/*_servicemonitors.yaml "$WORK/state/crds"

cleanup() {
  cgroups | while read -r group; do find "$group" -depth -type d -exec rmdir {} +; done
  rm -rf --one-file-system "$WORK/state" "$WORK/image"
}
trap cleanup EXIT

# A real node reserves the CPU that its pods request. This kubelet cannot, so all pods together would weigh as much as
# one process of the machine. On a busy one they then pause for longer than Raft's timeouts, and lose quorum.
for weight in cpu/k8s.io/cpu.shares=262144 k8s.io/cpu.weight=10000; do # cgroup v1 and v2
  file=/sys/fs/cgroup/${weight%=*}
  [ -e "${file%/k8s.io/*}/cgroup.procs" ] || continue
  mkdir "${file%/*}"
  [ ! -e "$file" ] || echo "${weight#*=}" >"$file"
done
cd testcluster/kubernetes
unshare --net --mount --pid --fork --mount-proc --kill-child \
  ./cluster.sh kubernetes.test -test.run '^TestKubernetes$' -test.v -test.timeout 60m -cluster "$@"
