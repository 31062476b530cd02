// SPDX-License-Identifier: Apache-2.0

package monitoring

import (
	"os"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestAlertsAreDocumentedAndTested(t *testing.T) {
	var file struct {
		Groups []struct {
			Rules []struct {
				Alert               string
				Labels, Annotations map[string]string
			}
		}
	}
	if err := yaml.Unmarshal([]byte(read(t, "alerts.yaml")), &file); err != nil {
		t.Fatal(err)
	}
	anchorOf, anchor := map[string]string{}, ""
	for line := range strings.Lines(read(t, "../../docs/monitoring.md")) {
		if strings.HasPrefix(line, "#") {
			anchor = strings.ReplaceAll(strings.ToLower(strings.Trim(line, "# \n")), " ", "-")
		} else if cells := strings.Split(line, "|"); len(cells) > 2 && strings.Contains(cells[1], "Hastate") {
			anchorOf[strings.TrimSpace(cells[1])] = anchor
		}
	}
	unitTests := read(t, "alerts_test.yaml")
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			cell := rule.Alert
			if rule.Labels["severity"] == "critical" {
				cell = "**" + cell + "**"
			}
			if anchor, ok := anchorOf[cell]; !ok {
				t.Errorf("the manual has no row for %s", cell)
			} else if url := rule.Annotations["runbook_url"]; !strings.HasSuffix(url, "/docs/monitoring.md#"+anchor) {
				t.Errorf("%s links to %q, but the manual describes it at #%s", rule.Alert, url, anchor)
			}
			delete(anchorOf, cell)
			if !strings.Contains(unitTests, `alertname="`+rule.Alert+`"`) {
				t.Errorf("%s fires in no unit test", rule.Alert)
			}
		}
	}
	for name := range anchorOf {
		t.Errorf("the manual describes %s, which has no rule", name)
	}
}
