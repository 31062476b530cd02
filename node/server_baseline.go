// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"net/url"

	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/servers/baseline"
)

// keepBaseline has a local server's speed remembered in the data directory.
func (n *Node) keepBaseline(in InstanceConfig, attached instance.Instance) {
	keeper, ok := attached.(baseline.Keeper)
	if !ok {
		return
	}
	setup := fmt.Sprintf("%q %q %q", in.Attach.Kind, in.Attach.Target, in.Version.GetVersion())
	keeper.KeepBaseline(n.dir.File("baseline-"+url.PathEscape(in.Group)+".json"), func() string { return setup })
}
