#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs the operator's command, which is on standard input. The command itself gets no input.

command=$(cat)
sh -c "$command" </dev/null
