// SPDX-License-Identifier: Apache-2.0

package instance

import (
	"context"
	"errors"

	"github.com/hastate/hastate/instance/preset"
)

// canariesOff reports whether the operator has turned canaries off.
func (a *attached) canariesOff() bool { return a.limits.CanaryEvery < 0 }

// hasCanary reports whether the preset knows a canary for any model.
func (a *attached) hasCanary() bool {
	p, err := preset.Find(a.cfg.Kind)
	return err != nil || p.Canary != "" // an unknown kind is the caller's own Config.Server
}

// verify sends a canary and returns an error only if that proves that the server cannot serve.
func (a *attached) verify(ctx context.Context) error {
	if a.canariesOff() {
		return nil
	}
	return a.proof(ctx, a.server.Canary(ctx))
}

// confirmIdle checks a server whose counters show no work, because a hung engine may show none
// either. If no canary is possible, the counters are trusted.
func (a *attached) confirmIdle(ctx context.Context) bool {
	if a.canariesOff() {
		return true
	}
	err := a.server.Canary(ctx)
	return err == nil || errors.Is(err, preset.ErrUnsupported)
}
