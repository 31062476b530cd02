#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs hanode demo outside the checkout: from the .deb and the tarball in dist/, and after go install
# of HEAD from a local git URL. As root it installs the .deb, on overlays in a private mount namespace;
# otherwise it unpacks it.
set -eu
cd "$(dirname "$0")/../.."
repo=$(pwd) arch=$(go env GOHOSTARCH) module=$(go list -m) commit=$(git rev-parse HEAD)
[ -f dist/metadata.json ] || { echo "dist/ is empty: run make dist first" >&2; exit 1; }
version=$(sed -E 's/.*"version":"([^"]*)".*/\1/' dist/metadata.json)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(cd dist && sha256sum --check --quiet checksums.txt)
for suffix in .deb .rpm .tgz .whl .sbom.json; do
  grep -q "$suffix\$" dist/checksums.txt || { echo "checksums.txt lists no $suffix file" >&2; exit 1; }
done
grep -q github.com/hashicorp/raft "dist/hastate_${version}_linux_$arch.tar.gz.sbom.json"
cd "$work"

cat >demo.sh <<'EOF'
# demo.sh BIN_DIR VERSION
set -eu
"$1/hanode" version | grep -F "hanode $2"
"$1/hactl" version | grep -F "hactl $2"
"$1/hanode" demo --json
EOF

echo "== .deb"
cp "$repo"/dist/hastate_*_linux_"$arch".deb hastate.deb
if [ "$(id -u)" = 0 ]; then
  unshare --mount sh -eu -s "v$version" <<'EOF'
mkdir layers
mount -t tmpfs none layers
mount -t tmpfs none /run # hides the host's systemd from the package's scripts
for dir in etc usr var; do
  mkdir layers/$dir layers/$dir.work
  mount -t overlay -o "lowerdir=/$dir,upperdir=$PWD/layers/$dir,workdir=$PWD/layers/$dir.work" none /$dir
done
dpkg --install hastate.deb </dev/null
runuser -u hanode -- hanode config check -c /etc/hanode/hanode.yaml --node-id n1 --bootstrap-expect 1 --data-dir /tmp/hanode-check
(cd / && runuser -u hanode -- sh -s /usr/bin "$1") <demo.sh
grep -q 'github.com/hashicorp/raft@' /usr/share/hastate/THIRD_PARTY_NOTICES
perl -e 'do "/etc/needrestart/conf.d/hanode.conf"; exit !grep { "hanode.service" =~ $_ } keys %{$nrconf{override_rc}}'
dpkg --purge hastate </dev/null
EOF
else
  dpkg-deb --extract hastate.deb deb
  sh demo.sh deb/usr/bin "v$version"
fi

echo "== tarball"
mkdir tarball
tar -C tarball -xzf "$repo/dist/hastate_${version}_linux_$arch.tar.gz"
grep -q 'github.com/hashicorp/raft@' tarball/THIRD_PARTY_NOTICES
sh demo.sh tarball "v$version"

echo "== go install"
git init --quiet --bare --initial-branch=main origin.git
git -C "$repo" push --quiet --no-verify "$work/origin.git" HEAD:refs/heads/main
# A module cache of its own, filled from the usual one, so that no copy of this module stays behind.
proxy=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.file://$work/origin.git.insteadOf" GIT_CONFIG_VALUE_0="https://$module" \
  GOPRIVATE=$module GOPROXY=$proxy GOMODCACHE=$work/modules GOBIN=$work/gobin \
  go install -modcacherw "$module/cmd/hanode@$commit" "$module/cmd/hactl@$commit"
sh demo.sh gobin "v$(cat "$repo/internal/base/build/VERSION")-devel-$(echo "$commit" | cut -c1-12)"
