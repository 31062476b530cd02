// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"errors"
	"io/fs"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	// adminName is the name of the operator's files. It is also the name in a certificate from
	// "hactl init", which does not know the operator.
	adminName = "admin"
	// minOperatorLifetime keeps a short certificate_lifetime from ending a run.
	minOperatorLifetime = 24 * time.Hour
)

// operatorRequest describes the certificate that each operator has for themselves.
func (f File) operatorRequest(name string) pki.Request {
	return pki.Request{
		Name:     cmp.Or(name, adminName),
		FileName: adminName,
		Role:     auth.Admin,
		ValidFor: max(f.lifetime(), minOperatorLifetime),
		Replace:  true,
	}
}

// Operator names the person or the job that runs hactl.
type Operator struct {
	Name string
	// Chosen is set if Name is not just the default. It then replaces the name of an earlier run.
	Chosen bool
}

// EnsureOperator gives the directory a certificate with the operator's name from the current CA.
// Without the CA's key, it leaves the directory as it is. It returns the name in the certificate.
func (d *Directory) EnsureOperator(operator Operator) (name string, err error) {
	p := d.plan
	old := pki.ReadBundle(p.Path(adminName + ".pem"))
	name = operator.Name
	if len(old) > 0 && old[0].Subject.CommonName != adminName && !operator.Chosen {
		name = old[0].Subject.CommonName
	}

	ca, err := pki.CA(p.dir, pki.CAName)
	if errors.Is(err, fs.ErrNotExist) {
		return name, nil
	}
	if err != nil {
		return name, err
	}
	request := p.operatorRequest(name)
	if len(old) > 0 && old[0].Subject.CommonName == name && p.has(adminName+".key") {
		outlastsCA := !ca.NotAfter.After(old[0].NotAfter)
		lasts := outlastsCA || time.Until(old[0].NotAfter) >= min(renewBefore, request.ValidFor/2)
		// Until a lockout, the operator may use a certificate from a CA of their own.
		if lasts && (signedByAny(old[0], pki.Bundle{ca}) || !p.DerivesTrust()) {
			return name, nil
		}
	}
	_, err = pki.Issue(p.dir, request)
	return name, err
}
