# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash

# hosts_of MODEL...: asks the models in turn, in ten conversations each, and prints each pair of model and server once.
hosts_of() {
  for conversation in {1..10}; do
    for model; do
      curl -sS --fail http://127.0.0.1:7080/v1/chat/completions -H "Authorization: Bearer $(cat prod/client-key)" \
        --json '{"model": "'"$model"'", "max_tokens": 1, "messages": [{"role": "user", "content": "'"$conversation"'"}]}' \
        -o /dev/null -w "$model %{http_code} %header{x-ha-server}\n"
    done
  done | sort -u
}

# settled MODEL MODEL: succeeds if each model stays on a host of its own. A failed request ends the script.
settled() {
  local pairs
  pairs=$(hosts_of "$@")
  echo "$pairs"
  if grep -qv ' 200 ' <<<"$pairs"; then exit 1; fi
  [ "$(wc -l <<<"$pairs")" = 2 ] && [ "$(cut -d' ' -f3 <<<"$pairs" | sort -u | wc -l)" = 2 ]
}

await settled qwen3 gemma3
await settled llama3.2 gemma3
hactl --context prod status
lose_host 7080 prod/client-key gemma3
