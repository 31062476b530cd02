#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Restarts the unit in the first argument, and waits for its model server. The others are flags.

hanode install --restart "$@"
