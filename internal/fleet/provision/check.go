// SPDX-License-Identifier: Apache-2.0

package provision

// CheckCommand returns the model's check for this server, with its placeholders filled in.
func (s *server) CheckCommand() (command []string) {
	if len(s.Command) == 0 {
		return nil
	}
	for _, word := range s.Check {
		command = append(command, s.placeholders().Replace(word))
	}
	return command
}
