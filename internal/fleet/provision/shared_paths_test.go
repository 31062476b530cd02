// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestSharedPaths_NeedTheFileToSaySo(t *testing.T) {
	fleet := func(ci, model string) string {
		return "hosts: a\nkeys: {shop: [client-key-a, client-key-b], ci: {keys: [client-key-c]" + ci + "}}\nmodels:\n" +
			"  other: {command: 'app {port}', stateless: /predict}\n" +
			"  churn: {command: 'app {port}', paths: /jobs/*" + model + "}\n"
	}
	expect(t, refusal(t, memdir.New(t), fleet("", "")), "models.churn.paths", "ci, shop", "'shared: true'")
	apply(t, memdir.New(t), fleet("", ", shared: true"))
	apply(t, memdir.New(t), fleet(", models: [other]", ""))
}
