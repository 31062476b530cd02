// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"encoding/xml"
	"slices"
	"strings"
	"testing"
)

const reports = `sending
{"setup":"init","longest_pause_ms":1200,"longest_text_pause_ms":600}
{"setup":"lone","failed":1,"first_error":"terminated","longest_pause_ms":5000}
{"setup":"defaults","longest_pause_ms":2500}
{"setup":"haproxy","retried":1,"longest_pause_ms":100}
`

var reported = []string{"lone", "haproxy", "defaults", "init"}

func TestResults_TableAndChart(t *testing.T) {
	round, err := tally("host-hung", reported, reports)
	if err != nil {
		t.Fatal(err)
	}
	all := slices.Concat(round, round)
	var table strings.Builder
	all.WriteTable(&table)
	if want := "| Host hangs | 2 | 2 failed, 5.0 s | 0 failed, 2 retried, 0.1 s | 0 failed, 2.5 s | 0 failed, 1.2 s (text 0.6 s) |\n"; !strings.HasSuffix(table.String(), want) {
		t.Errorf("got\n%swant\n%s", &table, want)
	}
	var chart struct {
		Rects []struct {
			Width int `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal(all.Chart(), &chart); err != nil {
		t.Fatal(err)
	}
	if pauses := chart.Rects[len(chart.Rects)-len(reported):]; pauses[0].Width != longestBar || pauses[2].Width != longestBar/2 {
		t.Errorf("the bars of 5, 0.1, 2.5 and 1.2 s are %v", pauses)
	}
}

func TestTally_RefusesIncompleteReports(t *testing.T) {
	for _, output := range []string{"", reports + `{"setup":"lone"}`, reports + `{"setup":`} {
		if _, err := tally("none", reported, output); err == nil {
			t.Errorf("accepted %q", output)
		}
	}
}

func TestResults_Check(t *testing.T) {
	for r, fails := range map[Result]bool{
		{Fault: "upgrade", Setup: "init"}:                   false,
		{Fault: "upgrade", Setup: "init", Failed: 1}:        true,
		{Fault: "upgrade", Setup: "haproxy", Failed: 1}:     false,
		{Fault: "proxy-lost", Setup: "init", Failed: 1}:     false,
		{Fault: "proxy-lost", Setup: "app-gate", Failed: 1}: true,
		{Fault: "none", Setup: "haproxy", Failed: 1}:        true,
	} {
		if err := (Results{r}).Check(); (err != nil) != fails {
			t.Errorf("%+v: %v", r, err)
		}
	}
}
