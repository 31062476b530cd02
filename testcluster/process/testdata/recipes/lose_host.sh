# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash

# lose_host PORT KEY_FILE MODEL: has the test cut the power of a stream's host, and fails unless the stream ends whole.
lose_host() {
  local tokens=600 logged
  logged=$(wc -l <terminal.log)
  curl -sSN -D headers "http://127.0.0.1:$1/v1/chat/completions" -H "Authorization: Bearer $(cat "$2")" --json '{
    "model": "'"$3"'", "max_tokens": '$tokens', "messages": [{"role": "user", "content": "Hello"}],
    "stream": true, "stream_options": {"include_usage": true}}' >stream &
  local client=$!
  await grep -qs '"content":"[^"]' stream
  echo "power off $(grep -ioP 'x-ha-server: \K[\d.]+' headers)"
  wait "$client"

  tail -n 6 stream
  grep -q '"finish_reason":"length"' stream
  grep -q "\"completion_tokens\":$tokens," stream
  grep -qx 'data: \[DONE\]' stream
  # The stream must not have ended before its host did.
  await awk -v logged="$logged" 'NR > logged && /request moved/ { found = 1 } END { exit !found }' terminal.log
}
