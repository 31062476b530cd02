// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

var accessSettings = []Setting{
	{
		Key: "tls",
		Help: "Mutual TLS between nodes and with clients of the API. Set all three keys or none. " +
			"Changed files are reloaded without a restart.",
	},
	{
		Key:  "tls.cert",
		Flag: "tls-cert",
		Help: "TLS certificate of this node, PEM.",
		Details: "It needs the node ID and the host of its address as subject alternative names, and " +
			"must be valid for both serverAuth and clientAuth.",
	},
	{
		Key:  "tls.key",
		Flag: "tls-key",
		Help: "Private key of that certificate, PEM, unencrypted.",
	},
	{
		Key:  "tls.ca",
		Flag: "tls-ca",
		Help: "CA that must have signed the certificates of nodes and clients, PEM.",
	},
	{
		Key:  "gate.tls.cert",
		Flag: "gate-tls-cert",
		Help: "TLS certificate that the gate presents to clients, PEM.",
		Details: "It is reloaded when it changes. Without it the gate serves plaintext, which needs " +
			"--allow-plaintext on addresses other than loopback.",
	},
	{
		Key:  "gate.tls.key",
		Flag: "gate-tls-key",
		Help: "Private key of that certificate, PEM, unencrypted.",
	},
	{
		Key:  "allow_plaintext",
		Flag: "allow-plaintext",
		Help: "Allow connections without TLS on addresses other than loopback.",
	},
	{
		Key:  "gate.api_keys_file",
		Flag: "gate-api-keys-file",
		Help: "File with the keys that clients need, one NAME: KEY per line. It is reloaded when it " +
			"changes. The model server then gets the key of --instance-api-key-file.",
		Details: "Limits and logs use the key's name. Without the file, the model server gets the " +
			"client's credentials.",
	},
	{
		Key:  "gate.open",
		Flag: "gate-open",
		Help: "Allow a gate without --gate-api-keys-file on addresses other than loopback.",
		Details: "Anyone who reaches it can then use the model and the fallback URL, unless the model " +
			"server checks keys itself.",
	},
	{
		Key:     "gate.protect",
		Flag:    "gate-protect",
		Implied: "true for the requests to a model server preset other than rayserve",
		Help: "Pass only inference requests, on every route. Others, such as the model server's " +
			"sleep, load and delete endpoints, get 403.",
	},
	{
		Key:  "gate.allow_paths",
		Flag: "gate-allow-paths",
		Help: "More requests that --gate-protect passes, comma-separated, such as " +
			"/metrics,POST:/app/*/run,GET:/ui/**.",
	},
	{
		Key:  "gate.deny_paths",
		Flag: "gate-deny-paths",
		Help: "Requests that --gate-protect refuses although they are inference, written like " +
			"--gate-allow-paths.",
	},
	{
		Key:  "gate.ignore_group_header",
		Flag: "gate-ignore-group-header",
		Help: "Ignore X-HA-Group from clients, so that only the routes select a group.",
	},
	{
		Key:  "gate.trusted_proxies",
		Flag: "gate-trusted-proxies",
		Help: "CIDR ranges or IP addresses of load balancers whose Forwarded and X-Forwarded-* " +
			"headers are kept, comma-separated. If any are listed, those headers are dropped from " +
			"other clients.",
	},
}
