// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
)

const module = "github.com/hastate/hastate"

// Build compiles programs such as "./cmd/hanode" into dir. It runs in hastate's own module, so a
// caller in another module gets the dependencies that are released.
func Build(ctx context.Context, dir string, programs ...string) error {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return fmt.Errorf("find the module %s from the working directory: %w", module, err)
	}
	build := exec.CommandContext(ctx, "go", append([]string{"build", "-o", dir}, programs...)...)
	build.Dir = strings.TrimSpace(string(root))
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", strings.Join(programs, " "), err, out)
	}
	return nil
}
