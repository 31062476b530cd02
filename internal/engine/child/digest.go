// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/weights"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// notWeights are the extensions of other files that a command may name by version.
var notWeights = []string{
	".json", ".yaml", ".yml", ".toml", ".ini", ".conf", ".properties", ".txt", ".log", ".jinja", ".py", ".sh",
}

// checkDigest fails if the placeholders of a command select local weights, and none has m's digest.
func checkDigest(ctx context.Context, command []string, m *pb.ModelRef) error {
	filled, err := fill(command, m)
	if err != nil || m.GetDigest() == "" || m.GetDigest() == weights.NameDigest(m.GetName(), m.GetVersion()) {
		return err
	}
	var mismatch error
	for i, path := range filled {
		if _, value, ok := strings.Cut(path, "="); ok && strings.HasPrefix(path, "-") {
			path = value
		}
		_, err := os.Stat(path)
		if err != nil || filled[i] == command[i] || slices.Contains(notWeights, filepath.Ext(path)) {
			continue
		}
		switch digest, _, err := weights.Digest(ctx, path); {
		case errors.Is(err, weights.ErrNoWeights):
		case err != nil:
			return fmt.Errorf("check the model's digest: %w", err)
		case digest == m.GetDigest():
			return nil
		case mismatch == nil:
			mismatch = fmt.Errorf("%w: %s has digest %.19s, but %s:%s is registered with %.19s: "+
				"copy it again, or register a new version with --file",
				hastate.ErrPrecondition, path, digest, m.GetName(), m.GetVersion(), m.GetDigest())
		}
	}
	return mismatch
}
