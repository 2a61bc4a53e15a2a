package image

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model"
)

// A registryTransport sends the requests of one operation to a registry and to the servers that it names. It returns
// a [transientError] for each failure or status that may pass.
//
// It refuses unencrypted requests, except to loopback addresses and to registries that the
// user has declared insecure. The library would use unencrypted HTTP, with the
// credentials, for any private address.
type registryTransport struct {
	next       http.RoundTripper
	host       string // of the registry, with its port
	registries *Registries
	answered   sync.Map // has the hosts that have sent a response, with their ports
}

// RoundTrip implements http.RoundTripper.
func (t *registryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := t.checkDestination(r.URL); err != nil {
		if r.Body != nil {
			_ = r.Body.Close() // it was not read
		}
		return nil, err
	}
	resp, err := t.send(r)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return nil, fmt.Errorf("%w: add the certificate of its CA to the system's, or put it into %s", err, certificateOf(t.host))
	}
	if err != nil {
		return nil, err
	}
	t.answered.Store(r.URL.Host, true)
	if isTransientStatus(resp.StatusCode) {
		defer resp.Body.Close() //nolint:errcheck // an error message
		return nil, &transientError{error: transport.CheckError(resp), retryAfter: retryAfter(resp.Header)}
	}
	preferBearer(resp.Header)
	return resp, nil
}

// checkDestination returns an error if the registry may not lead a request to a URL.
func (t *registryTransport) checkDestination(to *url.URL) error {
	if !t.mayAsk(to.Hostname()) {
		return fmt.Errorf("registry %s redirects to %s, which is refused", t.host, to.Host)
	}
	besideInsecure := to.Hostname() == hostOf(t.host) && t.registries.allowsClear(t.host) // such as GitLab's token server
	if to.Scheme != "https" && !besideInsecure && !t.registries.allowsClear(to.Host) {
		return fmt.Errorf("registry %s has no TLS: to use it anyway, %s", to.Host, model.RestartWith("insecure-registry", to.Host))
	}
	return nil
}

// mayAsk reports whether a registry may lead requests to a host. It may not lead them to this
// machine's own services, nor to link-local addresses, where clouds serve credentials.
func (t *registryTransport) mayAsk(host string) bool {
	registry := hostOf(t.host)
	addr, err := netip.ParseAddr(host)
	if err != nil || host == registry {
		return true
	}
	if addr.IsLoopback() || addr.Unmap().IsUnspecified() {
		return isLoopback(registry)
	}
	return !addr.IsLinkLocalUnicast()
}

// send sends a request, ends it if it stalls, and marks the network's transient errors.
func (t *registryTransport) send(r *http.Request) (*http.Response, error) {
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	r, watchdog := watch(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)), t.next)
	resp, err := watchdog.finish(t.next.RoundTrip(r))
	if err != nil && !watchdog.uploadFailed.Load() && t.isTransient(err, r.URL.Host, connected.Load()) {
		err = &transientError{error: err, firstContact: !t.hasAnswered(t.host)}
	}
	return resp, err
}

// isTransient reports whether a request that got no response from a host may get one later.
func (t *registryTransport) isTransient(err error, host string, connected bool) bool {
	op, isOp := errors.AsType[*net.OpError](err)
	dns, isDNS := errors.AsType[*net.DNSError](err)
	_, noTLS := errors.AsType[tls.RecordHeaderError](err)
	switch {
	case isCertificateError(err), noTLS:
		return false
	case t.hasAnswered(host): // a restart may remove even its name for a while
		return true
	case isDNS && dns.IsNotFound, isOp && op.Op == "remote error": // a TLS alert, such as for a client's certificate
		return false
	case isOp && (op.Op == "dial" || op.Op == "proxyconnect"):
		return t.hasAnswered(t.host) // else the name is wrong, or the machine is offline
	}
	// The remaining errors without a connection are those of the TLS handshake, and a proxy's refusal.
	return connected || isOp || errors.Is(err, io.EOF) || os.IsTimeout(err)
}

func (t *registryTransport) hasAnswered(host string) bool {
	_, ok := t.answered.Load(host)
	return ok
}

// A redirectTransport follows the redirects of downloads. The registry library refuses redirects to a private address, where
// registries in a LAN have their storage.
type redirectTransport struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t redirectTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return t.next.RoundTrip(r)
	}
	resp, err := (&http.Client{Transport: t.next}).Do(r)
	if err != nil {
		return nil, errors.Unwrap(err) // without the storage's URL, which may have a signature
	}
	if strings.HasSuffix(path.Dir(r.URL.Path), "/manifests") { // the library would read 100 MiB
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxManifest+1), resp.Body}
	}
	return resp, nil
}

func isLoopback(host string) bool {
	addr, err := netip.ParseAddr(host)
	if host == "localhost" {
		return true
	}
	return err == nil && addr.IsLoopback()
}

func newTransport() *http.Transport {
	return &http.Transport{
		Proxy:               envproxy.ForRequest,
		DialContext:         dialRegistry,
		ForceAttemptHTTP2:   true,
		MaxIdleConnsPerHost: parallelLayers,
		IdleConnTimeout:     time.Minute,
		TLSHandshakeTimeout: 10 * time.Second,
		// Cancelling a request leaves its HTTP/2 connection in use. The ping closes a dead one before stallTimeout.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 10 * time.Second, PingTimeout: 15 * time.Second},
	}
}

// dialRegistry returns a connection that fails at once when the machine moves to another network. A
// download then continues on a new one.
func dialRegistry(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return netmon.Follow(c), nil
}
