// SPDX-License-Identifier: Apache-2.0

package podupdate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
)

type claimTemplate struct {
	Metadata struct{ Name string }
	Spec     struct {
		StorageClassName string
		Resources        struct{ Requests struct{ Storage string } }
	}
}

// CheckClaims refuses an upgrade that would change immutable claim templates, and so be applied
// only in part. specs is empty, or a JSON object with the new volumeClaimTemplates under each
// StatefulSet's name.
func (u *Updater) CheckClaims(ctx context.Context, specs string) error {
	var wanted map[string]json.RawMessage
	if err := json.Unmarshal([]byte(cmp.Or(specs, "{}")), &wanted); err != nil {
		return fmt.Errorf("parse the claim templates: %w", err)
	}
	for i, name := range u.Sets {
		if wanted[name] == nil {
			continue
		}
		// The API server compares them, because it knows the defaults and that 1024Mi is 1Gi.
		path := u.Kubernetes.setPath(name)
		err := u.Kubernetes.call(
			ctx,
			http.MethodPatch,
			path+"?dryRun=All",
			fmt.Sprintf(`{"spec": %s}`, wanted[name]),
			nil,
		)
		var set statefulSet
		if errors.Is(err, errInvalid) && u.Kubernetes.call(ctx, http.MethodGet, path, "", &set) == nil {
			return fmt.Errorf(
				"the volume claims of the StatefulSet %s cannot change; to keep them, set these values: %s",
				name,
				claimValues(set.Spec.VolumeClaimTemplates, i > 0),
			)
		}
		if err != nil && !errors.Is(err, errNotFound) {
			return err
		}
	}
	return nil
}

// claimValues returns the argument of helm's --set that renders these claims.
func claimValues(claims []claimTemplate, witness bool) string {
	var values []string
	hasModels := false
	for _, c := range claims {
		key := "persistence"
		if c.Metadata.Name == "models" {
			key, hasModels = "models", true
		}
		values = append(values, key+".size="+c.Spec.Resources.Requests.Storage,
			key+".storageClass="+c.Spec.StorageClassName)
	}
	if !witness {
		values = append(values, fmt.Sprint("models.ephemeral=", !hasModels))
	}
	return strings.Join(values, ",")
}
