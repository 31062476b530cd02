# SPDX-License-Identifier: Apache-2.0
apiVersion: v2
name: hastate
description: A highly available AI model server, with one primary and hot standbys
type: application
version: 0.9.0
appVersion: 0.9.0
# The preStop sleep action, which needs no shell in the model server's image.
kubeVersion: ">=1.30.0-0"
home: https://github.com/hastate/hastate
annotations:
  licenses: Apache-2.0
