#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Checks what a host needs, and changes nothing. Each line of standard input is a question:
# "name HOST", "port HOST PORT", "program PATH", "weights PATH" or "free ADDRESS". It prints the
# questions that fail.

port_is_blocked() {
  # shellcheck disable=SC2016 # bash expands them
  said=$(LC_ALL=C timeout 5 bash -c ': </dev/tcp/$0/$1' "$1" "$2" 2>&1)
  # A refused connection has reached the host, where nothing may listen yet.
  case $?:$said in
  124:* | *unreachable* | *'No route'* | *denied* | *'not permitted'*) return 0 ;;
  esac
  return 1
}

# Succeeds if the service's user cannot read a model's file, or one of the files in its directory.
weights_are_unreadable() {
  # Before the first install there is no such user, and no server to stop.
  account=$(getent passwd hanode) && command -v setpriv >/dev/null || return 1
  group=$(echo "$account" | cut -d : -f 4)
  # shellcheck disable=SC2016 # the inner shell expands them
  timeout 30 setpriv --reuid hanode --regid "$group" --init-groups sh -c '
    [ -r "$0" ] || exit 3
    [ ! -d "$0" ] || [ -x "$0" ] || exit 3
    for file in "$0"/*.safetensors "$0"/*.gguf "$0"/*.bin "$0"/*.pt "$0"/*.onnx "$0"/*.json "$0"/*.model; do
      [ -r "$file" ] || { [ ! -e "$file" ] && [ ! -L "$file" ]; } || exit 3
    done' "$1"
  [ $? = 3 ]
}

fails() {
  case $1 in
  name)
    getent ahosts "$2" >/dev/null
    [ $? = 2 ]
    ;;
  port) port_is_blocked "${2% *}" "${2##* }" ;;
  program) ! command -v "$2" >/dev/null ;;
  weights) weights_are_unreadable "$2" ;;
  free) ip -o address show 2>/dev/null | grep -qF " $2/" ;;
  esac
}

# A login script may have left a line open.
echo
while read -r kind subject; do
  if fails "$kind" "$subject"; then
    printf '%s %s\n' "$kind" "$subject"
  fi &
done
wait
