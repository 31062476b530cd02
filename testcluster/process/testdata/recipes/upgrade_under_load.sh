# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash

# upgrade_under_load PATH BODY: applies the new package with its own hactl, and fails if a request does meanwhile.
upgrade_under_load() {
  local type=application/json
  [[ $2 == '{'* ]] || type=application/x-www-form-urlencoded
  dpkg-deb --extract /srv/hastate.deb new

  until [ -e upgraded ]; do
    curl -sS -m 120 -o /dev/null -w '%{http_code} %{exitcode}\n' "http://127.0.0.1:7080$1" -d "$2" \
      -H "Content-Type: $type" -H "Authorization: Bearer $(cat prod/client-key)" || true
    sleep 0.1
  done >results &
  local client=$! code=0
  await test -s results
  new/usr/bin/hactl apply --dir prod --package /srv/hastate.deb --yes || code=$?
  touch upgraded
  wait "$client"

  if ((code != 0)) || grep -v '^2.. 0$' results; then
    return 1
  fi
  echo "no request of $(wc -l <results) failed"
}
