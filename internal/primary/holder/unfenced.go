// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/primary/eligibility"
)

// mustDemote reports whether the instance may still serve under an epoch that is over.
func (m *machine) mustDemote() bool {
	return m.phase == phaseFencing || m.phase == phaseIdle && m.clean.needed
}

// unfenced is the cause and the remedy if the instance refuses nominations because Demote has
// failed, and empty otherwise. The remedy comes before the error, which may be truncated.
func (m *machine) unfenced() string {
	if m.demoteErr == nil || !m.mustDemote() {
		return ""
	}
	remedy := "demote failed and is retried; fix the model server or its demote hook: "
	cause := hastate.Reason(m.demoteErr)
	if onlyKill(m.demoteErr) {
		remedy = "use --gate-listen with --instance-fence gate, set a demote hook, " +
			"or start it with 'hanode run -- CMD': "
		if _, lacks, ok := strings.Cut(cause, preset.ErrUnsupported.Error()+": "); ok {
			cause = lacks // what the server lacks comes last, and would not fit otherwise
		}
	}
	return input.RecordText(eligibility.Unfenced + remedy + cause)
}
