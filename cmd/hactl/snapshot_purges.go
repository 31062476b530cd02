// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// warnOfUndonePurges names the purges in the audit trail that came after an archive was written.
func (a *app) warnOfUndonePurges(cmd *cobra.Command, archive *pb.ArchiveHeader) error {
	req := &pb.ListAuditRequest{SinceUnixMs: archive.GetCreatedUnixMs(), Limit: 1000}
	for {
		resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
			unary(pb.NewAuditServiceClient, pb.AuditServiceClient.ListAudit, req))
		if errors.Is(err, hastate.ErrPrecondition) {
			return nil // feature level 1 has no purges
		}
		if err != nil {
			return err
		}
		for _, e := range resp.GetEntries() {
			applied := e.GetOutcome() == "OK" || e.GetOutcome() == "OutcomeUnknown"
			if e.GetAction() == "ErasureService/PurgeSessions" &&
				applied &&
				!strings.HasSuffix(e.GetTarget(), " dry_run=true") {
				a.notef("warning: this restore undoes the session purge of %s (%s): repeat it afterward%s",
					seconds(e.GetUnixMs()), e.GetTarget(), howToRepeat(e.GetTarget()))
			}
		}
		req.Before = resp.GetNext()
		if req.GetBefore() == 0 {
			return nil
		}
	}
}

// howToRepeat explains the selectors in the target of a purge's audit entry.
func howToRepeat(target string) string {
	target = " " + target
	shown := strings.Count(target, " selector=")
	switch {
	case strings.Contains(target, " omitted="):
		return " from your own records, because this list of selectors is incomplete"
	case shown > 1 && !strings.Contains(target, " selectors="):
		// Release 0.7.0 recorded each label of its only selector separately.
		return ", with these labels together in one --selector"
	case shown > 0:
		return ", with one --selector for each selector shown"
	}
	return ""
}
