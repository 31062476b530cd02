#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs its arguments as root. The first line of its input is the sudo password, which may be empty.
# The program gets the rest of the input, and never the password.

# This is exitNeedsPassword in ssh.go.
needs_password=77

IFS= read -r sudo_password

if [ "$(id -u)" = 0 ]; then
  exec "$@"
fi
if sudo -n true 2>/dev/null; then
  exec sudo -n "$@"
fi

if [ -z "$sudo_password" ]; then
  # Run sudo again to show its error. If it is not installed, a password would not help.
  sudo -n true
  if [ $? = 127 ]; then
    exit 1
  fi
  exit "$needs_password"
fi

# Check the password first. After a wrong one, sudo would read the program's input as further tries.
if ! printf '%s\n' "$sudo_password" | sudo -S -p '' true; then
  exit "$needs_password"
fi

# With -k, sudo reads the password even though it has just cached the credentials.
{
  printf '%s\n' "$sudo_password"
  cat
} | sudo -k -S -p '' "$@"
