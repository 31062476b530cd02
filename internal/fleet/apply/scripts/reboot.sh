#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Reboots the host. The connection may end before this script does.

systemctl reboot
