// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"net/url"

	"github.com/hastate/hastate/internal/engine/adapter"
)

// keepBaseline has a local server's speed remembered in the data directory.
func (n *Node) keepBaseline(in InstanceConfig, attached adapter.Instance) {
	keeper, ok := attached.(adapter.BaselineKeeper)
	if !ok {
		return
	}
	setup := fmt.Sprintf("%q %q %q", in.Attach.Kind, in.Attach.Target, in.Version.GetVersion())
	keeper.KeepBaseline(n.dir.File("baseline-"+url.PathEscape(in.Group)+".json"), func() string { return setup })
}
