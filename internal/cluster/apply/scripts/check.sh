#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Checks what a host needs, and changes nothing. Each line of standard input is a question:
# "name HOST", "port HOST PORT" or "program PATH". It prints the questions that fail.

port_is_blocked() {
  # shellcheck disable=SC2016 # bash expands them
  said=$(LC_ALL=C timeout 5 bash -c ': </dev/tcp/$0/$1' "$1" "$2" 2>&1)
  # A refused connection has reached the host, where nothing may listen yet.
  case $?:$said in
  124:* | *unreachable* | *'No route'* | *denied* | *'not permitted'*) return 0 ;;
  esac
  return 1
}

fails() {
  case $1 in
  name)
    getent ahosts "$2" >/dev/null
    [ $? = 2 ]
    ;;
  port) port_is_blocked "${2% *}" "${2##* }" ;;
  program) ! command -v "$2" >/dev/null ;;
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
