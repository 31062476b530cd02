// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"

	"github.com/hastate/hastate/internal/engine/preset"
)

// Describe asks a server which weights it has, over a connection of its own. The result is empty if its
// kind cannot tell. earlier is the last result.
func (c Config) Describe(ctx context.Context, earlier []preset.Description) ([]preset.Description, error) {
	server := c.Server
	if server == nil && c.isPreset() {
		var err error
		server, err = c.openPreset(nil)
		if err != nil {
			return nil, err
		}
		defer func() { _ = server.Close() }()
	}
	describer, ok := server.(preset.Describer)
	if !ok {
		return nil, nil
	}
	return describer.Describe(ctx, earlier)
}
