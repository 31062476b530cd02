// SPDX-License-Identifier: Apache-2.0

package provision

// IsVoter reports whether the file gives a node a vote.
func (p *Plan) IsVoter(nodeID string) bool { return p.next.Hosts[nodeID].Voter }

// FoundersChanged reports whether empty hosts could no longer form a cluster from these files: it
// would wait for all voters of the first run, and some have left the file or are founders no more.
func (p *Plan) FoundersChanged() bool {
	founders := 0
	expected := 1
	for _, host := range p.next.Hosts {
		if host.BootstrapExpect > 0 {
			founders++
			expected = host.BootstrapExpect
		}
	}
	return founders < expected || len(p.AllSteps().Leaving) > 0
}

// Refound plans again, for a new cluster of the hosts that are now in the file. The caller must
// have seen that no host has a cluster's data.
func (p *Plan) Refound() error {
	request := p.request
	request.refound = true
	next, err := NewPlan(request)
	if err == nil {
		*p = *next
	}
	return err
}

// forgetVotes makes the next layout choose voters as in a first run.
func (s *state) forgetVotes() {
	s.refounds = true
	for id, host := range s.Hosts {
		host.Voter = false
		host.Join = nil
		host.BootstrapExpect = 0
		s.Hosts[id] = host
	}
}

// RecordReset notes in the directory that its cluster is gone. It writes nothing else, and the plan
// must not be written afterward.
func (p *Plan) RecordReset() error {
	if !p.before.Formed {
		return nil
	}
	p.next = p.before
	p.next.Formed = false
	return p.writeState()
}
