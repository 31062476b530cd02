// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"flag"
	"strconv"
)

// SetParallel lets n parallel tests run at once, whatever the number of cores. Call it in the
// TestMain of a package whose tests mostly wait. The flag -parallel still overrides it.
func SetParallel(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil {
		panic(err)
	}
}
