// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"strings"
	"testing"
)

// TestProduction_ApplyFirstWeek gives a model its first version, and then restores the fleet after
// the loss of all hosts and of its directory.
func TestProduction_ApplyFirstWeek(t *testing.T) {
	const op = operatorHost
	s := newApplySite(t, *packageFile, 1, 2, witnessHost)
	for _, host := range []int{1, 2} {
		s.on(host, "mkdir /srv/models; mount -t tmpfs -o mode=755 models /srv/models; cd /srv/models; "+
			"for v in v1 v2; do mkdir $v; echo $v >$v/model.safetensors; done")
	}
	s.edit(`s|serve /srv,|serve /srv/models/v1,|; /^vip:/c\backup_to: /mnt/backups/prod`)
	s.converge("")

	s.edit(`s|/opt/vllm serve /srv/models/v1,|"/opt/vllm serve /srv/models/{version}", version: "m:v2",|`)
	s.converge(shortBake, "roll out m:v2 in place of m:unversioned")
	for _, host := range []int{1, 2} {
		log := s.on(host, "journalctl -o cat -u hanode@chat-1")
		if loads := strings.Count(log, "loading /srv/models/v2"); loads != 1 {
			t.Errorf("host %d has loaded the new weights %d times", host, loads)
		}
	}

	s.on(op, "hactl session put kept value; hactl backup now")
	cluster := s.on(op, `hactl status -o json | grep -m1 -oP '"cluster_id": *"\K\w+'`)
	for _, host := range s.hosts {
		s.on(host, "systemctl stop 'hanode*'; dpkg --purge hastate; rm -r /var/lib/hanode*")
	}
	s.on(op, "mv prod lost; mkdir prod; cp lost/fleet.yaml lost/backup-identity prod")
	s.on(op, applyNow+withPackage)
	s.on(op, "hactl backup restore --yes --cluster "+cluster+" --backup-identity-file prod/backup-identity")
	s.on(op, "hactl status --wait 2m")
	s.expect(op, "hactl session get kept", 0, "5 bytes")
	s.expect(op, applyDry, 0)
}
