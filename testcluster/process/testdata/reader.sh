# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# What the reader of a recipe does besides typing its commands: confirm prompts, and use a second terminal.

# second_terminal COMMAND...: runs the command until the script ends.
second_terminal() {
  env "$@" >terminal.log 2>&1 &
  terminal=$!
  trap 'kill "$terminal" || true; wait; cat terminal.log' EXIT
}

# await COMMAND...: repeats the command until it succeeds, or the second terminal's has ended.
await() {
  until "$@"; do
    kill -0 "$terminal"
    sleep 0.2
  done
}

hactl() {
  case " $* " in
  *" apply "* | *" drill "*) command hactl "$@" --yes ;;
  " up "*)
    second_terminal hactl "$@"
    await grep -qs ^Ready terminal.log
    ;;
  *) command hactl "$@" ;;
  esac
}

hanode() {
  second_terminal hanode "$@"
  await curl -s -o /dev/null http://127.0.0.1:7080/health
}
