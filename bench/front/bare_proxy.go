// SPDX-License-Identifier: Apache-2.0

package front

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"sync"
	"time"
)

// BareProxyVerb is the first argument with which this program becomes a hop of TwoBare.
const BareProxyVerb = "bare-proxy"

// BareProxyMain proxies an address to a URL until it is killed. If the URL has TLS, it trusts the
// certificate. Otherwise it serves TLS with it.
func BareProxyMain(args []string) int {
	if len(args) != 3 {
		fmt.Fprintln(os.Stderr, "bench bare-proxy: give an address, a URL and a certificate file")
		return 2
	}
	fmt.Fprintln(os.Stderr, "bench bare-proxy:", serveBareProxy(args[0], args[1], args[2]))
	return 1
}

func serveBareProxy(address, to, cert string) error {
	target, urlErr := url.Parse(to)
	pem, err := os.ReadFile(cert)
	if err = errors.Join(urlErr, err); err != nil {
		return err
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(pem)

	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, MaxIdleConnsPerHost: 1024}
	proxy.BufferPool = new(buffers)
	server := &http.Server{Addr: address, Handler: proxy, ReadHeaderTimeout: time.Minute}
	if target.Scheme == "https" {
		return server.ListenAndServe()
	}
	return server.ListenAndServeTLS(cert, keyOf(cert))
}

type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte {
	if buffer, ok := b.pool.Get().(*[piece]byte); ok {
		return buffer[:]
	}
	return make([]byte, piece)
}

func (b *buffers) Put(buffer []byte) { b.pool.Put((*[piece]byte)(buffer)) }
