#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Unpacks the package on standard input, and has its hanode check the installed files. It prints its
# version, and a line that begins with "refused" for each objection. The argument is .deb or .rpm.
set -e

# Programs cannot run in /run or /tmp on many hosts.
work=$(mktemp -d /var/cache/hastate-try.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP PIPE TERM
cd "$work"
cat >package
if [ "$1" = .deb ]; then
  dpkg-deb --extract package files
else
  mkdir files
  rpm2cpio package | (cd files && cpio --quiet -id)
fi
version=$(files/usr/bin/hanode version)
printf '\nversion %s\n' "$version"

for config in "$CONFIG_DIR/hanode.yaml" "$CONFIG_DIR"/*/hanode.yaml; do
  # What the installed binary refuses too is not the package's fault.
  if ! files/usr/bin/hanode config check -c "$config" >log 2>&1 && hanode config check -c "$config" >/dev/null 2>&1; then
    sed -n '/^hanode: warning:/d; s/^hanode: /refused /p' log
  fi
done
