// SPDX-License-Identifier: Apache-2.0

// Package serverenv has the variables in which a node tells a server of kind grpc how to take part.
// docs/reference/instance-service.md describes them.
package serverenv

// The names of the variables.
const (
	Group     = "HASTATE_GROUP"
	Listen    = "HASTATE_LISTEN"
	Address   = "HASTATE_ADDRESS"
	Endpoints = "HASTATE_ENDPOINTS"
	Plaintext = "HASTATE_PLAINTEXT"
	CA        = "HASTATE_TLS_CA"
	Cert      = "HASTATE_TLS_CERT"
	Key       = "HASTATE_TLS_KEY"
	Model     = "HASTATE_MODEL"
)
