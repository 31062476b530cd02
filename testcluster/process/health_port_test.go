// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/testutil/signals"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestHealthPort_QuotesNoServer(t *testing.T) {
	t.Parallel()
	r, dir := fakeClient(), t.TempDir()
	const script = `if [ -e "$0" ]; then echo "ValueError: patient 4711"; exit 1; fi; exec "$@"`
	f := startFenced(t, r, false, []string{"--instance-kind", "vllm"}, func(id, address string) []string {
		return append([]string{"sh", "-c", script, filepath.Join(dir, id)}, fakeCommand(t, "vllm", address)...)
	})
	primary, _ := f.waitWhole(t, 0)
	h := r.but(primary)[0]
	if err := os.WriteFile(filepath.Join(dir, h.id), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	signals.Send(t, r.server(t, h), syscall.SIGKILL)

	eventually(t, "status quotes the server", func() error {
		request := &pb.StatusRequest{AskOthers: true, WithOutput: true}
		st, err := pb.NewClusterServiceClient(h.conn).Status(within(t), request)
		if err != nil || !strings.Contains(st.String(), "patient 4711") {
			return fmt.Errorf("not yet: %w", err)
		}
		return nil
	})
	for _, path := range []string{"/standby", "/readyz?instances=true", "/readyz?start=true", "/readyz?budget=true"} {
		p, err := h.probe(t.Context(), path)
		if err != nil || p.OK || strings.Contains(p.Reason, "patient") {
			t.Errorf("%s gives %+v, %v", path, p, err)
		}
	}
}
