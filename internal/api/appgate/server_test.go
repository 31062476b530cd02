// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestGetRoutes_BuildsFewTablesAndMissesNoChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var built, content, urgent atomic.Int64
		var changed atomic.Value
		changed.Store(make(chan struct{}))
		server := &Server{
			Table:   func() *proxy.AppTable { built.Add(1); return nil },
			Members: func() []string { return []string{fmt.Sprint(content.Load())} },
			Urgent:  func() string { return fmt.Sprint(urgent.Load()) },
			Changed: func() <-chan struct{} { return changed.Load().(chan struct{}) },
		}
		version := ""
		poll := func() (isNew bool) {
			res, err := server.GetRoutes(t.Context(), &peerpb.GetRoutesRequest{KnownVersion: version})
			if err != nil {
				t.Fatal(err)
			}
			isNew = res.GetVersion() != version
			version = res.GetVersion()
			return isNew
		}

		poll()
		if poll() || built.Load() > 1+int64(longPoll/maxTableAge) {
			t.Errorf("an idle poll has built %d tables, or found a change", built.Load())
		}

		const after = 30 * time.Millisecond
		for _, c := range []struct {
			name     string
			announce func()
			within   time.Duration
		}{
			{"a change of a group", func() { close(changed.Swap(make(chan struct{})).(chan struct{})) }, 0},
			{"an overdue primary", func() { urgent.Add(1) }, clock.AlignStep},
			{"any other change", func() {}, maxTableAge + clock.AlignStep},
		} {
			began := time.Now()
			time.AfterFunc(after, func() {
				content.Add(1)
				c.announce()
			})
			if !poll() || time.Since(began) > after+c.within {
				t.Errorf("%s took %v", c.name, time.Since(began)-after)
			}
		}
	})
}

func TestReportAppGate_RefusesButListsAnOlderGate(t *testing.T) {
	var server Server
	_, err := server.ReportAppGate(t.Context(), &peerpb.ReportAppGateRequest{
		Gate: &pb.AppGateStatus{Id: "a", Version: "v0.6.0"},
	})
	if !errors.Is(err, feature.ErrOlderPeer) || len(server.List()) != 1 {
		t.Errorf("got %v, and the list %v", err, server.List())
	}
}
