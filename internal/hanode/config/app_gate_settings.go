// SPDX-License-Identifier: Apache-2.0

package config

import "time"

// AppGateSettings are the settings of "hanode gate", which reads no variables. Their values are in
// AppGate.
var AppGateSettings = Table{
	{Title: "Gate beside an application", Settings: []Setting{
		{
			Key:     "listen",
			Flag:    "listen",
			Default: "127.0.0.1:7080",
			Help:    "Address for the application, without TLS.",
		},
		{
			Key:  "members",
			Flag: "members",
			Help: "The members' gRPC addresses as host:port, comma-separated. One must be reachable at " +
				"the start.",
		},
		{
			Key:  "tls.cert",
			Flag: "tls-cert",
			Help: "Certificate with the role gate, PEM. It is reloaded when it changes.",
		},
		{
			Key:  "tls.key",
			Flag: "tls-key",
			Help: "Private key of that certificate, PEM, unencrypted.",
		},
		{
			Key:  "tls.ca",
			Flag: "tls-ca",
			Help: "CA certificates of the cluster, PEM.",
		},
		{
			Key:     "name",
			Flag:    "name",
			Implied: "the host name",
			Help:    "Name in 'hactl status'.",
		},
		{
			Key:  "allow_plaintext",
			Flag: "allow-plaintext",
			Help: "Allow a --listen address that is not loopback, and members on other machines without " +
				"TLS.",
		},
		{
			Key:  "open",
			Flag: "open",
			Help: "Allow a --listen address that is not loopback although the members check no API keys.",
		},
		{
			Key:  "access_log",
			Flag: "access-log",
			Help: "Log each request.",
		},
		{
			Key:     "stop_timeout",
			Flag:    "stop-timeout",
			Default: 10 * time.Minute,
			Help:    "How long running requests may take after SIGINT or SIGTERM.",
		},
	}},
}
