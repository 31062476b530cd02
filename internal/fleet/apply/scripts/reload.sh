#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Reloads the nodes, so that they run the version that is already installed. The arguments are flags.

hanode install --upgrade "$@"
