// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func anyOf(selectors ...string) (all []*pb.PurgeSelector) {
	for _, selector := range selectors {
		all = append(all, &pb.PurgeSelector{Selector: strings.Split(selector, ",")})
	}
	return all
}

func TestDescribe_KeepsSelectorsWhole(t *testing.T) {
	long := "a=" + strings.Repeat("x", 200)
	for want, req := range map[string]*pb.PurgeSessionsRequest{
		"selectors=2 selector=user=42 selector=t=a,user=43": {AnyOf: anyOf("user=42", "t=a,user=43")},
		"group=g selector=t=a,user=43 dry_run=true": {
			Group: "g", Selector: []string{"t=a", "user=43"}, DryRun: true,
		},
		`selector="\"a=1,b=2\",c=3"`: {Selector: []string{"a=1,b=2", "c=3"}},
		"selector=" + long:           {Selector: []string{long}},
		"omitted=1":                  {Selector: []string{"t=a", long, long}},
		"erase_deleted=true":         {EraseDeleted: true},
	} {
		if got := describe(req); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestDescribe_CountsOmittedSelectors(t *testing.T) {
	req := &pb.PurgeSessionsRequest{DryRun: true}
	for i := range 100 {
		req.AnyOf = append(req.AnyOf, anyOf(fmt.Sprintf("t=a,user=%d", i))...)
	}
	got := describe(req)
	shown := strings.Count(got, " selector=t=a,user=")
	end := fmt.Sprintf("user=%d omitted=%d dry_run=true", shown-1, 100-shown)
	if len(got) > fsm.MaxAuditFieldBytes || !strings.HasSuffix(got, end) {
		t.Errorf("got %d bytes, %q, want the end %q", len(got), got, end)
	}
}
