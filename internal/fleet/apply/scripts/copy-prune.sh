#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Deletes all sealed copies of the fleet's directory, except the one whose ID is the argument.

find "$COPY_DIR" -name '*.json' ! -name "$1.json" -delete
