// SPDX-License-Identifier: Apache-2.0

package backupstore

import "testing"

// Every later version must read the backup and manifest in testdata/format1, which hanode wrote.
func TestFormat1Fixture(t *testing.T) {
	s, err := Open(Config{Location: "testdata/format1"})
	if err != nil {
		t.Fatal(err)
	}
	found, err := s.Newest(t.Context(), "b39f4b75478a550b", nil, nil)
	if err != nil || found.Backup.Status != Good || found.Backup.Revision != 5 || found.Info.Header.GetIndex() != 8 {
		t.Errorf("got %+v, %v", found, err)
	}
}
