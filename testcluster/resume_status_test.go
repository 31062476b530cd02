// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestStatus_ShowsResumeSupportWithoutTraffic(t *testing.T) {
	t.Parallel()
	for kind, verified := range map[string]bool{"vllm": true, "sglang": false} {
		synctest.Test(t, func(t *testing.T) {
			s := &engines{tb: t, dialect: kind, all: map[string]*fake.Engine{}}
			c := New(t, Options{Configure: func(c *node.Config) {
				s.configure(c)
				c.Instances[0].Open, c.Instances[0].Attach = nil, adapter.Config{
					Kind:   kind,
					Target: s.all[c.NodeID].URL(),
					Fence:  adapter.FenceGate,
				}
			}})
			c.WaitReady()
			waitStatus(t, c.WaitLeader(), true, func(st *pb.StatusResponse) bool {
				var nodes []string
				for _, s := range st.GetResumeSupport() {
					if s.GetVerified() == verified &&
						s.GetModel() == fake.DefaultModel &&
						strings.Contains(s.GetDetail(), "continu") {
						nodes = append(nodes, s.GetNodeId())
					}
				}
				return strings.Join(nodes, " ") == "n1 n2 n3"
			})
		})
	}
}

func TestStatus_WarnsOfUnverifiedServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &engines{tb: t, mode: resume.Auto, dialect: "sglang", all: map[string]*fake.Engine{}}
		c := New(t, Options{Configure: s.configure})
		c.WaitReady()
		primary, _ := c.WaitPrimary(0)
		const body = `{"messages":[{"role":"user","content":"hi"}],"max_tokens":5,"stream":true}`
		res, err := httpClient(t).Post(
			"http://"+gatesOf(c.Others(primary))[0]+"/v1/chat/completions",
			"application/json",
			strings.NewReader(body),
		)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		if errors.Join(err, res.Body.Close()) != nil || res.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s, %v", res.Status, text, err)
		}
		waitStatus(t, primary, true, func(st *pb.StatusResponse) bool {
			return strings.Contains(strings.Join(st.GetWarnings(), "\n"), "on "+primary.ID+" need --gate-resume always")
		})
	})
}
