#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Restarts the unit in the argument, and waits for its model server.

hanode install --restart "$1"
