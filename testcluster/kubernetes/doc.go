// SPDX-License-Identifier: Apache-2.0

// Package kubernetes tests the Helm chart. Its tests need the build tag kubernetes: make test-chart
// checks the templates, and make test-kubernetes runs the chart on a real kubelet (run.sh).
package kubernetes
