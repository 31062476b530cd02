#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# cluster.sh COMMAND...: starts a one-node Kubernetes cluster with kube-proxy and CoreDNS, and runs COMMAND.
# run.sh starts it as the first process of new namespaces: nothing has a route out, and all ends with it.
set -euo pipefail
[ $$ = 1 ] || { echo "cluster.sh must run in its own namespaces: use run.sh" >&2; exit 1; }
here=$PWD logs=$WORK/logs state=$WORK/state node=10.244.0.1
cd "$state"
export KUBECONFIG=$state/kubeconfig HOME=$state
unset HTTP_PROXY HTTPS_PROXY http_proxy https_proxy

start() { "$@" >"$logs/$1.log" 2>&1 & }
await() {
  local deadline=$((SECONDS + 180))
  until "$@" >"$logs/await.log" 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out waiting for: $*; see $logs" >&2; exit 1; }
    sleep 1
  done
}

# The kubelet would change three kernel settings of the whole machine. It gets plain files instead.
for dir in /proc/sys/vm /proc/sys/kernel /sys/module; do
  mount --bind "$dir" "$dir"
  mount -o remount,bind,ro "$dir"
done
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
  file=$state/$(basename "${setting%=*}")
  echo "${setting#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${setting%=*}"
done
for dir in /run /var/lib /var/log /opt; do mount -t tmpfs tmpfs "$dir"; done
mkdir -p /var/log/pods "$logs/pods"
mount --bind "$logs/pods" /var/log/pods
# The kubelet deletes a pod's logs with the pod.
while sleep 2; do cp -rln "$logs/pods/." "$logs/all-pods" 2>/dev/null || true; done &

ip link set lo up
# A fixed MAC address: a bridge would otherwise change it as pods come and go.
ip link add cni0 address 02:00:00:00:00:01 type bridge
ip address add $node/24 dev cni0
ip link set cni0 up
ip route add 10.96.0.0/24 dev cni0

openssl genrsa -out sa.key 2048 2>/dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,1,\"system:masters\"" >tokens.csv
start etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address $node --advertise-address $node --cert-dir certs \
  --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
  --service-account-key-file sa.key --service-account-signing-key-file sa.key --service-account-issuer https://kubernetes.default.svc \
  --kubelet-preferred-address-types InternalIP

mkdir cni
cat >cni/10.conflist <<EOF
{"cniVersion": "1.0.0", "name": "test", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "10.96.0.0/24"}]}}]}
EOF
cat >containerd.toml <<EOF
version = 2
root = "$state/containerd"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:test"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$CNI_PLUGINS"
    conf_dir = "$state/cni"
EOF
start containerd --config containerd.toml

echo '{"default": [{"type": "insecureAcceptAnything"}]}' >policy.json
image() { # image NAME CONTAINERFILE CONTEXT
  local buildah=(buildah --root "$state/images" --runroot /run/buildah --storage-driver vfs)
  "${buildah[@]}" bud --signature-policy policy.json --pull-never --isolation chroot -t "localhost/$1:test" -f "$2" "$3"
  "${buildah[@]}" push --signature-policy policy.json "localhost/$1:test" "docker-archive:$1.tar:localhost/$1:test"
  await ctr version
  ctr -n k8s.io images import "$1.tar"
} >>"$logs/images.log" 2>&1
image hastate "$here/../../deploy/container/Containerfile" "$WORK/image"
image released released/deploy/container/Containerfile released/image
for name in pause fakeengine; do
  mkdir $name
  cp "$WORK/bin/$name" $name
  printf 'FROM scratch\nCOPY %s /\nENTRYPOINT ["/%s"]\n' $name $name >$name/Containerfile
  image $name $name/Containerfile $name
done

await test -s certs/apiserver.crt
{
  kubectl config set-cluster test --server https://$node:6443 --certificate-authority "$state/certs/apiserver.crt"
  kubectl config set-credentials admin --token "$token"
  kubectl config set-context test --cluster test --user admin
  kubectl config use-context test
} >/dev/null
await kubectl get --raw /readyz
start kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false \
  --service-account-private-key-file sa.key --root-ca-file certs/apiserver.crt --flex-volume-plugin-dir "$state/flex"
start kube-scheduler --kubeconfig kubeconfig --secure-port 0 --leader-elect=false

cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $node
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
healthzPort: 0
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
resolvConf: ""
clusterDNS: [$node]
clusterDomain: cluster.local
volumePluginDir: $state/flex
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%", imagefs.available: "0%"}
featureGates: {KubeletInUserNamespace: true}
EOF
start kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$state/kubelet" --cert-dir "$state/kubelet-pki" \
  --hostname-override node1 --node-ip $node
# Zero leaves the machine's connection tracking settings alone.
start kube-proxy --kubeconfig kubeconfig --hostname-override node1 --proxy-mode iptables --oom-score-adj 0 \
  --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
# With the 30 s TTL and cache that kubeadm configures, so that names lag behind pods as they do in production.
cat >Corefile <<EOF
cluster.local {
  bind $node
  errors
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG test
    ttl 30
  }
  cache 30
}
EOF
start coredns -conf Corefile

# There is no provisioner, and a released volume is not used again. The volumes are in memory: on a disk
# shared with other work, a slow fsync stalls all nodes at once and ends the primary's lease.
for i in $(seq 32); do
  mkdir -p "/var/lib/volumes/$i"
  cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$i}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "/var/lib/volumes/$i"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
EOF
done | kubectl create -f - >/dev/null
await kubectl wait --for condition=Ready node/node1
await kubectl get serviceaccount default
echo "Kubernetes is ready after $SECONDS s"
cd "$here"
"$@"
