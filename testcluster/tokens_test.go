// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// tokens sums the counters of all nodes, by type.
func (c *appCluster) tokens() map[string]int64 {
	sums := map[string]int64{}
	for _, m := range c.Running() {
		_, _, body := fetch(c.t, "GET", "http://"+m.Node().HTTPAddress()+"/metrics", "")
		for _, series := range regexp.MustCompile(`hastate_gate_tokens_total\{.*type="(\w+)"\} (\d+)`).FindAllStringSubmatch(body, -1) {
			n, _ := strconv.ParseInt(series[2], 10, 64)
			sums[series[1]] += n
		}
	}
	return sums
}

func (c *appCluster) pool() describe.Pool {
	st, err := pb.NewClusterServiceClient(dial(c.t, c.WaitLeader())).Status(within(c.t), &pb.StatusRequest{
		AskOthers: true,
	})
	succeeds(c.t)(nil, err)
	return describe.NewPool(st.GetGroups()[0], st)
}

func TestTokens_AResumedResponseCountsOnce(t *testing.T) {
	t.Parallel()
	for _, entry := range []string{"member", "application gate"} {
		t.Run(entry, func(t *testing.T) {
			withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
				address := c.gate.address
				if entry == "member" {
					address = c.Members[0].Config().Gate.Listen
				}
				ask := func(more string) string {
					_, _, body := fetch(c.t, "POST", "http://"+address+"/v1/chat/completions",
						`{"messages":[{"role":"user","content":"`+strings.Repeat("word ", 200)+`"}],"max_tokens":60`+
							more+`}`)
					return body
				}
				input := gjson.Get(ask(""), "usage.prompt_tokens").Int()
				body := ask(`,"stream":true,"stream_options":{"include_usage":true}`)
				if !strings.Contains(body, `"completion_tokens":60`) {
					c.t.Errorf("the usage that the client asked for is missing: %s", body)
				}
				stream := make(chan string, 1)
				go func() { stream <- ask(`,"stream":true,"temperature":0`) }() // so that its length is always the same
				wait.Elapse(500 * time.Millisecond)
				servers := c.pool().Servers
				c.all[servers[slices.IndexFunc(servers, func(s describe.Server) bool {
					return s.Load.GetRunning() == 1
				})].GetNodeId()].Kill()
				if body := <-stream; strings.Contains(body, "completion_tokens") ||
					!strings.HasSuffix(body, "[DONE]\n\n") {
					c.t.Errorf("want a whole stream without usage: %s", body)
				}
				wait.Elapse(time.Second)
				const slack = 15 // the fake engine counts its input by length, and so overcounts the earlier output
				got := c.tokens()
				if input < 200 || got["input"] < 3*input || got["input"] > 3*input+slack || got["output"] != 3*60 {
					c.t.Errorf("counted %v for three responses of %d and 60 tokens", got, input)
				}
			})
		})
	}
}

func TestStatus_ShowsTheLoad(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		wait.Elapse(time.Second) // until the new gate has the servers' reports
		c.underLoad(func() {     // eight clients, and three servers with two slots each
			wait.Elapse(1500 * time.Millisecond)

			// Status has the servers' own counts. A health check may find a new request in a server's
			// queue, where it stays until the next step.
			wait.Until(c.t, 10*time.Second, func() error {
				p := c.pool()
				got, want := p.Summary(), "3 of 3 serving, 2 waiting at gates"
				if got != want {
					return fmt.Errorf("got %q, want %q", got, want)
				}
				for _, s := range p.Servers {
					if s.Load.GetRunning() != 2 || s.Share != "33%" {
						return fmt.Errorf("%s has %v and a share of %s", s.Name, s.Load, s.Share)
					}
				}
				return nil
			})
		})
	})
}
