// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/observe/headline"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const day = 24 * time.Hour

// panel is a part of the page that is refreshed on its own, so that a slow one delays no other.
type panel struct {
	// load returns the data for the template of the panel's name.
	load    func(s *Server, ctx context.Context, group string) (any, error)
	timeout time.Duration
}

var panels = map[string]panel{
	"status":       {(*Server).status, 3 * time.Second},
	"plots":        {(*Server).plots, 3 * time.Second},
	"timeline":     {(*Server).timeline, 3 * time.Second},
	"servers":      {(*Server).serverEvents, 3 * time.Second},
	"rollout":      {(*Server).rollout, 3 * time.Second},
	"availability": {(*Server).availability, 3 * time.Second},
	"backups":      {(*Server).backups, 20 * time.Second},
	"certificates": {(*Server).certificates, 3 * time.Second},
}

var templates = template.Must(template.New("").Funcs(template.FuncMap{
	"words": func(prefix string, value fmt.Stringer) string {
		return strings.ReplaceAll(describe.Enum(prefix, value), "_", " ")
	},
	"date":       func(unixMs int64) string { return time.UnixMilli(unixMs).UTC().Format("Jan 2") },
	"time":       func(unixMs int64) string { return time.UnixMilli(unixMs).UTC().Format("2006-01-02 15:04:05 UTC") },
	"clock":      func(unixMs int64) string { return time.UnixMilli(unixMs).UTC().Format("15:04 UTC") },
	"level":      func(level string) string { return cmp.Or(levels[level], warning) },
	"label":      headline.Label,
	"rollout":    describe.RolloutSummary,
	"whereIs":    describe.WhereOutputIs,
	"hosts":      func(joined string) []string { return strings.SplitAfter(joined, "+") },
	"up":         describe.Up,
	"restarts":   describe.Restarts,
	"crashed":    describe.CrashedRecently,
	"backAfter":  describe.BackAfter,
	"lastMinute": describe.LastMinute,
	"size":       size,
	"relative":   relative,
	"duration":   duration,
	"percent":    percent,
	"count":      describe.Count[uint32],
	"model":      describe.Model,
	"memberRole": describe.MemberRole,
	"lag":        describe.Lag,
	"step":       describe.RolloutStep,
	"requests":   describe.Requests,
	"reason":     describe.TransitionReason,
}).ParseFS(files, "panels.html"))

// notice is an error that is a panel's normal content, such as a feature that is not configured.
type notice string

func (n notice) Error() string { return string(n) }

func (s *Server) servePanel(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("name")
	p, ok := panels[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), p.timeout)
	defer cancel()
	data, err := p.load(s, ctx, r.URL.Query().Get("group"))
	if text := notice(""); errors.As(err, &text) {
		name = "notice"
		data = text
		err = nil
	}
	var html strings.Builder
	if err == nil {
		err = templates.ExecuteTemplate(&html, name, data)
	}
	if err != nil {
		fail(w, err)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	fmt.Fprint(w, describe.Escape(html.String()))
}

// fail responds with an error of the cluster as plain text.
func fail(w http.ResponseWriter, err error) {
	code := http.StatusBadGateway
	switch {
	case auth.Denied(err):
		code = http.StatusForbidden
	case errors.Is(err, hastate.ErrNoLeader): // the status panel says what to do
		err = errors.New("the cluster has no leader")
	}
	http.Error(w, describe.Escape(hastate.Reason(err)), code)
}

func size(bytes int64) string {
	if bytes < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(bytes)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(bytes)/(1<<20))
}

// duration formats milliseconds in the largest unit that suits them.
func duration(ms uint64) string {
	switch d := time.Duration(ms) * time.Millisecond; {
	case d < time.Second:
		return fmt.Sprintf("%d ms", ms)
	case d < 2*time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	case d < 2*time.Hour:
		return fmt.Sprintf("%.0f min", d.Minutes())
	case d < 2*day:
		return fmt.Sprintf("%.0f h", d.Hours())
	default:
		return fmt.Sprintf("%d days", d/day)
	}
}

// relative says how long ago a time was, or how far ahead it is.
func relative(unixMs int64) string {
	switch ms := time.Now().UnixMilli() - unixMs; {
	case ms < -time.Minute.Milliseconds():
		return "in " + duration(uint64(-ms))
	case ms < time.Minute.Milliseconds():
		return "just now"
	case ms < 2*time.Minute.Milliseconds():
		return "1 min ago"
	default:
		return duration(uint64(ms)) + " ago"
	}
}

// percent rounds availability down, so that a period with downtime never shows as 100%.
func percent(t *pb.AvailabilityTotals) string {
	if t == nil || t.AvailabilityPercent == nil {
		return "no record"
	}
	return fmt.Sprintf("%g%%", math.Floor(t.GetAvailabilityPercent()*1000+1e-9)/1000)
}
