// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"strings"
	"testing"
)

func TestForBugReport_HasNoSecretsAndChangesNothing(t *testing.T) {
	const url = "https://user:s3cret@host/v1?key=s3cret"
	o := Default()
	o.Child.Command = []string{"env", "TOKEN=s3cret", "serve"}
	o.Child.Check = []string{"curl", "-H", "X-Key: s3cret"}
	o.Child.Workers = []Worker{{Command: []string{"serve --key s3cret"}}, {Command: []string{"TOKEN=s3cret serve"}}}
	o.Gate.Fallback = []string{url}
	o.Gate.Routes = []Route{{Fallback: []string{url}}}
	o.S3.Endpoint = url
	o.Backup.To = url
	o.Restore.From = url
	o.Instances = []Instance{
		{Kind: "tcp", Promote: []string{"up", "s3cret"}, Demote: []string{"down", "s3cret"}},
		{Kind: "http", Target: url, Metrics: url, Canary: Canary{Path: "/predict?key=s3cret", Body: "s3cret"}},
	}
	text, err := ForBugReport(o)
	if err != nil || strings.Contains(string(text), "s3cret") || !strings.Contains(string(text), "/predict") {
		t.Errorf("%v:\n%s", err, text)
	}
	if o.Instances[0].Promote[1] != "s3cret" || o.Instances[1].Canary.Body != "s3cret" {
		t.Errorf("the node's own options have changed: %+v", o.Instances)
	}
}
