# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash

lose_host 4000 litellm-key chat
