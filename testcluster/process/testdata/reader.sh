# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# What the reader of a recipe does besides typing its commands: confirm prompts, and use more terminals.

# new_terminal COMMAND...: runs the command until the script ends.
terminals=()
new_terminal() {
  env "$@" >>terminal.log 2>&1 &
  terminals+=($!)
  trap 'kill "${terminals[@]}" || true; wait; cat terminal.log' EXIT
}

# await COMMAND...: repeats the command until it succeeds, for at most 5 minutes, or until the last terminal's has ended.
await() {
  local deadline=$((SECONDS + 300))
  until "$@"; do
    ((SECONDS < deadline)) || { echo "timed out: $*"; exit 1; }
    kill -0 "${terminals[-1]}"
    sleep 0.2
  done
}

hactl() {
  case " $* " in
  *" apply "* | *" drill "*) command hactl "$@" --yes ;;
  " up "*)
    new_terminal hactl "$@"
    await grep -qs ^Ready terminal.log
    ;;
  *) command hactl "$@" ;;
  esac
}

hanode() {
  new_terminal hanode "$@"
  await curl -s -o /dev/null http://127.0.0.1:7080/health
}

litellm() {
  new_terminal /usr/local/bin/litellm "$@"
  await curl -s -o /dev/null http://127.0.0.1:4000/health/liveliness
}
