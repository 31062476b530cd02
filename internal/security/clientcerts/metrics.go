// SPDX-License-Identifier: Apache-2.0

package clientcerts

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// exportedFor is how long an unused certificate stays in the metrics. It is short, because its
// client may have gone to another node with a renewed one.
const exportedFor = 5 * time.Minute

var (
	descExpires = prometheus.NewDesc(
		"hastate_client_certificate_expires_seconds",
		"Earliest expiry time of the certificates with this name that clients have used in the last 5 minutes, "+
			"in Unix seconds.",
		[]string{"name", "role"},
		nil,
	)
	descExpiring = prometheus.NewDesc(
		"hastate_client_certificate_expiring",
		"1 if that certificate has expired, or has less than 30 days and less than a quarter of its life left.",
		[]string{"name", "role"},
		nil,
	)
)

// Describe implements prometheus.Collector.
func (l *Ledger) Describe(ch chan<- *prometheus.Desc) {
	ch <- descExpires
	ch <- descExpiring
}

// Collect implements prometheus.Collector.
func (l *Ledger) Collect(ch chan<- prometheus.Metric) {
	earliest := map[[2]string]*pb.ClientCertificate{}
	for _, c := range l.List() { // the earliest of a name is last
		if c.GetUnusedMs() < clock.Millis(exportedFor) {
			earliest[[2]string{c.GetName(), c.GetRole()}] = c
		}
	}
	for labels, c := range earliest {
		expires := time.UnixMilli(c.GetExpiresUnixMs()).Unix()
		ch <- prometheus.MustNewConstMetric(descExpires, prometheus.GaugeValue, float64(expires), labels[:]...)
		expiring := 0.0
		if c.GetExpiring() {
			expiring = 1
		}
		ch <- prometheus.MustNewConstMetric(descExpiring, prometheus.GaugeValue, expiring, labels[:]...)
	}
}
