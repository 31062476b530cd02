// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/clientcerts"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addClientCertificates lists the certificates that the nodes have seen, and warns of those that
// expire. It returns a problem for each program that an expired one keeps out.
func (s *Services) addClientCertificates(res *pb.StatusResponse, there surroundings) (problems []problem.Problem) {
	lists := [][]*pb.ClientCertificate{s.cfg.ClientCertificates()}
	for _, response := range there.responses {
		lists = append(lists, response.GetClientCertificates())
	}
	res.ClientCertificates = clientcerts.Merge(lists...)

	for _, c := range res.GetClientCertificates() {
		if !c.GetExpiring() {
			continue
		}
		p := certificateProblem(c)
		// An operator sees the error themselves, and no request depends on them.
		isOperator := auth.Role(c.GetRole()) == auth.Admin || auth.Role(c.GetRole()) == auth.Operator
		if c.GetRejected() && !isOperator {
			problems = append(problems, p)
		} else {
			res.Warnings = append(res.Warnings, p.Evidence+": "+adviceIn(res, p.Advice, p.FleetAdvice))
		}
	}
	return problems
}

// certificateProblem describes a certificate that has expired, or soon will.
func certificateProblem(c *pb.ClientCertificate) problem.Problem {
	holder := "the client"
	inFleet := "run 'hactl apply' if the server's command has {certs}, or else 'hactl cert issue --force'"
	switch auth.Role(c.GetRole()) {
	case auth.Gate:
		holder = "the application gate"
		inFleet = "run 'hactl apply', and copy app-gate to that host unless app_gates lists it"
	case auth.Admin:
		holder = "the operator"
		inFleet = "run 'hactl login' there"
	case auth.App:
	default:
		inFleet = "renew it with 'hactl cert issue --force', and replace its files"
	}

	end := time.UnixMilli(c.GetExpiresUnixMs())
	when := "expires on " + end.UTC().Format(time.RFC3339)
	if time.Now().After(end) {
		when = "expired on " + end.UTC().Format(time.RFC3339)
	}
	if c.GetRejected() {
		when += ", so the nodes reject it"
	}
	subject := problem.Subject{Item: c.GetId()}
	if len(c.GetGroups()) == 1 {
		subject.Group = c.GetGroups()[0]
	}
	which := fmt.Sprintf("%q (ID %s)", c.GetName(), c.GetId())
	return problem.New(problem.CertificateExpired, subject,
		"the certificate %s of %s at %s %s", which, holder, c.GetAddress(), when).
		Fix("issue a new one with the same name, and replace its files").
		FixInFleet("%s", inFleet)
}
