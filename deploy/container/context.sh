#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# context.sh BIN_DIR OUT_DIR: prepares the build context of the Containerfile from static hanode and
# hactl binaries. The CA bundle, for S3 and fallback URLs, is $SSL_CERT_FILE or the system's.
set -eu
[ $# = 2 ] || { echo "usage: context.sh BIN_DIR OUT_DIR" >&2; exit 2; }
bin=$1 out=$2

for name in hanode hactl; do
  go version -m "$bin/$name" | grep -q 'CGO_ENABLED=0' ||
    { echo "$bin/$name is not a static binary: build it with CGO_ENABLED=0" >&2; exit 1; }
done
for bundle in "${SSL_CERT_FILE:-}" /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt ""; do
  [ ! -f "$bundle" ] || break
done
[ -n "$bundle" ] || { echo "no CA bundle found: set SSL_CERT_FILE" >&2; exit 1; }

umask 022
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
mkdir -p "$out" "$root/etc/ssl/certs" "$root/usr/share/doc/hastate" "$root/var/lib"
mkdir -m 1777 "$root/tmp" "$root/var/tmp"
mkdir -m 0700 "$root/var/lib/hanode"
install -m 0755 "$bin/hanode" "$bin/hactl" "$out"
install -m 0644 "$bundle" "$root/etc/ssl/certs/ca-certificates.crt"
install -m 0644 "$(dirname "$0")/../../LICENSE" "$root/usr/share/doc/hastate"
"$(dirname "$0")/../packages/notices.sh" "$root/usr/share/doc/hastate/THIRD_PARTY_NOTICES"
echo 'hanode:x:65532:65532::/tmp:/sbin/nologin' >"$root/etc/passwd"
echo 'hanode:x:65532:' >"$root/etc/group"
tar -C "$root" --numeric-owner --owner=0 --group=0 --exclude=var/lib/hanode -cf "$out/rootfs.tar" etc tmp usr var
tar -C "$root" --numeric-owner --owner=65532 --group=65532 -rf "$out/rootfs.tar" var/lib/hanode
