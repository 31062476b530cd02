// SPDX-License-Identifier: Apache-2.0

package podupdate

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

const (
	accountDir     = "/var/run/secrets/kubernetes.io/serviceaccount/"
	requestTimeout = 15 * time.Second
	maxObjectBytes = 4 << 20
)

var (
	errNotFound = errors.New("not found")
	errInvalid  = errors.New("invalid")
)

// Kubernetes is a client for the few API calls that an update needs.
type Kubernetes struct {
	url       string
	namespace string
	http      *http.Client
}

// InCluster returns a client with the service account and namespace of this pod.
func InCluster() (*Kubernetes, error) {
	ca, caErr := os.ReadFile(accountDir + "ca.crt")
	namespace, err := os.ReadFile(accountDir + "namespace")
	if err := errors.Join(caErr, err); err != nil {
		return nil, fmt.Errorf("this command runs only in a pod of the Helm chart: %w", err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &Kubernetes{
		url: "https://" +
			net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")),
		namespace: string(namespace),
		http: &http.Client{
			Timeout:   requestTimeout,
			Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}},
		},
	}, nil
}

type metadata struct {
	UID               string
	Generation        int64
	Labels            map[string]string
	Annotations       map[string]string
	DeletionTimestamp *time.Time
}

type statefulSet struct {
	Metadata metadata
	Spec     struct {
		Replicas             int
		MinReadySeconds      int
		UpdateStrategy       struct{ RollingUpdate *struct{} }
		VolumeClaimTemplates []claimTemplate
	}
	Status struct {
		ObservedGeneration int64
		UpdateRevision     string
	}
}

type podObject struct {
	Metadata metadata
	Status   struct {
		StartTime  time.Time
		Conditions []struct {
			Type               string
			Status             string
			LastTransitionTime time.Time
		}
		ContainerStatuses []struct {
			Name  string
			State struct{ Running *struct{} }
		}
	}
}

func (k *Kubernetes) setPath(name string) string {
	return "/apis/apps/v1/namespaces/" + k.namespace + "/statefulsets/" + name
}

func (k *Kubernetes) podPath(name string) string {
	return "/api/v1/namespaces/" + k.namespace + "/pods/" + name
}

// pods returns a StatefulSet and the pods that it should have.
func (k *Kubernetes) pods(ctx context.Context, name string) (statefulSet, []pod, error) {
	var set statefulSet
	if err := k.call(ctx, http.MethodGet, k.setPath(name), "", &set); err != nil {
		return set, nil, err
	}
	var pods []pod
	for i := range set.Spec.Replicas {
		p := pod{name: fmt.Sprintf("%s-%d", name, i), neverReady: true}
		var object podObject
		err := k.call(ctx, http.MethodGet, k.podPath(p.name), "", &object)
		if err != nil && !errors.Is(err, errNotFound) {
			return set, nil, err
		}
		if err == nil && object.Metadata.DeletionTimestamp == nil {
			p.read(object, set)
		}
		pods = append(pods, p)
	}
	return set, pods, nil
}

func (p *pod) read(object podObject, set statefulSet) {
	p.uid = object.Metadata.UID
	p.outdated = object.Metadata.Labels["controller-revision-hash"] != set.Status.UpdateRevision
	for _, c := range object.Status.ContainerStatuses {
		p.running = p.running || c.Name == "server" && c.State.Running != nil
	}
	for _, c := range object.Status.Conditions {
		if c.Type == "Ready" {
			p.ready = c.Status == "True"
			p.available = p.ready &&
				time.Since(c.LastTransitionTime) >= time.Duration(set.Spec.MinReadySeconds)*time.Second
			// The kubelet sets both times in its first status, rounded to seconds.
			p.neverReady = !p.ready && c.LastTransitionTime.Sub(object.Status.StartTime) <= time.Second
		}
	}
}

// remove evicts a ready pod, so that the disruption budget orders it with drains. It deletes any
// other, because the budget would refuse to repair one of several broken pods.
func (k *Kubernetes) remove(ctx context.Context, p pod) error {
	options := fmt.Sprintf(`{"preconditions": {"uid": %q}}`, p.uid)
	if !p.ready {
		return k.call(ctx, http.MethodDelete, k.podPath(p.name), options, nil)
	}
	eviction := fmt.Sprintf(
		`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}, "deleteOptions": %s}`,
		p.name, options,
	)
	return k.call(ctx, http.MethodPost, k.podPath(p.name)+"/eviction", eviction, nil)
}

func (k *Kubernetes) call(ctx context.Context, method, path, body string, into any) error {
	token, err := os.ReadFile(accountDir + "token") // the kubelet rotates it
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, method, k.url+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+string(bytes.TrimSpace(token)))
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := k.http.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	decoder := json.NewDecoder(io.LimitReader(resp.Body, maxObjectBytes))
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s %s: %w", method, path, errNotFound)
	case resp.StatusCode >= http.StatusMultipleChoices:
		var status struct{ Message string }
		_ = decoder.Decode(&status) // the status code is enough
		if resp.StatusCode == http.StatusUnprocessableEntity {
			return fmt.Errorf("%s %s: %w: %s", method, path, errInvalid, status.Message)
		}
		return fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, status.Message)
	case into == nil:
		return nil
	}
	return decoder.Decode(into)
}
