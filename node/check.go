// SPDX-License-Identifier: Apache-2.0

package node

import (
	"errors"
	"fmt"
)

// Check is Validate and the checks of Open that read files: hooks, API keys and the CAs of model
// servers. It opens no port or connection and does not touch the data directory.
func (c Config) Check() error {
	c = c.withDefaults()
	if err := c.Validate(); err != nil {
		return err
	}
	var errs []error
	for i, in := range c.Instances {
		attached, err := in.Open(in.Attach)
		if err == nil {
			err = attached.Close()
		}
		if err == nil && c.Gate.Listen != "" {
			_, err = in.Attach.TLS()
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("instance %d: %w", i, err))
		}
	}
	return errors.Join(errs...)
}
