// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"io"
	"testing"
	"time"
)

// hangStandby breaks a standby while it answers somebody who only reads: it is to be a standby
// again by itself.
func (s *servers) hangStandby(t *testing.T) string {
	if s.dialect.hang != stallDecode {
		return "as a primary, but for the failover\t" // it would only take longer
	}
	h, _ := s.primary(t, s.hosts[0], 0)
	standby := s.but(h)[0]
	e := s.engines[standby.id]
	<-s.ask(t, standby, "Once", 3) // without an end the server shows no turnover
	ctx := within(t)
	resp, err := post(ctx, "http://"+e.api+s.path, s.body("Once upon a time", 50_000))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	begun := time.Now()
	s.inject(t, standby, object{"hang": "engine"})
	if _, err := io.Copy(io.Discard, resp.Body); err == nil || ctx.Err() != nil {
		t.Fatalf("the answer was not cut by the end of its server: %v", err)
	}
	took := time.Since(begun)
	s.settled(t)
	return fmt.Sprintf("ended after %v, a standby again\t", took.Round(10*time.Millisecond))
}
