package image

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// maxRetryAfter is the longest time that a registry may ask for between two requests.
	// Pulls that would have to wait longer fail.
	maxRetryAfter = time.Minute
	// patientTries is the number of such requests in succession.
	patientTries = 5
)

// A registryTransport sends requests to a registry and to the servers that it names, and
// copes with answers that the registry library does not accept.
//
// It refuses unencrypted requests, except to loopback addresses and to registries that the
// user has declared insecure. The library would use unencrypted HTTP, with the
// credentials, for any private address.
type registryTransport struct {
	next       http.RoundTripper
	host       string // of the registry, with its port
	registries *Registries
	patient    bool // waits if the registry asks for that
}

// RoundTrip implements http.RoundTripper.
func (t *registryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.sendWithRetry(r)
	if err != nil {
		return nil, err
	}
	preferBearer(resp.Header)
	if to := storageServer(r, resp); to != nil {
		_ = resp.Body.Close() // of a redirection
		if resp, err = t.sendWithRetry(to); err != nil {
			return nil, err
		}
	}
	if strings.Contains(r.URL.Path, "/manifests/") {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxManifest+1), resp.Body}
	}
	return resp, nil
}

// storageServer returns the request to which a registry redirects r, if it goes to a private
// address: the library refuses these, but registries in a LAN have their storage there.
func storageServer(r *http.Request, resp *http.Response) *http.Request {
	isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
	if resp.StatusCode/100 != 3 || !isRead {
		return nil
	}
	to, err := resp.Location()
	if err != nil || to.Host == r.URL.Host {
		return nil
	}
	addr, err := netip.ParseAddr(to.Hostname())
	inLAN := addr.IsPrivate() || addr.IsLoopback()
	if err != nil || !inLAN {
		return nil
	}
	next := r.Clone(r.Context())
	next.URL, next.Host = to, ""
	next.Header.Del("Authorization")
	return next
}

// mayAsk reports whether a registry may lead requests to a host. It may not lead them to this
// machine's own services, nor to link-local addresses, where clouds serve credentials.
func (t *registryTransport) mayAsk(host string) bool {
	registry := hostOf(t.host)
	addr, err := netip.ParseAddr(host)
	if err != nil || host == registry {
		return true
	}
	if addr.IsLoopback() {
		return isLoopback(registry)
	}
	return !addr.IsLinkLocalUnicast()
}

// preferBearer removes other ways to log in if the registry offers tokens: the library takes
// the first one, and anonymous pulls work with tokens only.
func preferBearer(h http.Header) {
	const header = "Www-Authenticate"
	other := func(s string) bool { return !strings.HasPrefix(strings.ToLower(s), "bearer ") }
	if ways := h[header]; !slices.ContainsFunc(ways, other) || len(ways) < 2 {
		return
	}
	if tokens := slices.DeleteFunc(slices.Clone(h[header]), other); len(tokens) > 0 {
		h[header] = tokens
	}
}

// sendWithRetry sends a request, and sends it again later if the registry asks for that.
func (t *registryTransport) sendWithRetry(r *http.Request) (*http.Response, error) {
	for try := 1; ; try++ {
		resp, err := t.send(r)
		if err != nil || !t.patient || r.Body != nil || try == patientTries {
			return resp, err
		}
		wait := retryAfter(resp)
		end, ok := r.Context().Deadline()
		pastDeadline := ok && time.Until(end) < wait
		if wait <= 0 || wait > maxRetryAfter || pastDeadline {
			return resp, nil
		}
		_ = resp.Body.Close() // an error message
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	}
}

// retryAfter returns how long a registry wants to have no requests, 0 if it does not say.
func retryAfter(resp *http.Response) time.Duration {
	if resp.StatusCode != http.StatusTooManyRequests && resp.StatusCode != http.StatusServiceUnavailable {
		return 0
	}
	text := resp.Header.Get("Retry-After")
	if at, err := http.ParseTime(text); err == nil {
		return time.Until(at)
	}
	seconds, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0
	}
	return time.Duration(seconds) * time.Second
}

func (t *registryTransport) send(r *http.Request) (*http.Response, error) {
	if !t.mayAsk(r.URL.Hostname()) {
		return nil, fmt.Errorf("registry %s redirects to %s, which is refused", t.host, r.URL.Host)
	}
	if r.URL.Scheme != "https" && !t.registries.allowsClear(r.URL.Host) {
		return nil, fmt.Errorf("registry %s has no TLS: to use it anyway, %s", r.URL.Host, model.RestartWith("insecure-registry", r.URL.Host))
	}
	resp, err := t.next.RoundTrip(r)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return nil, fmt.Errorf("%w: add the certificate of its CA to the system's, or put it into %s", err, certificateOf(r.URL.Host))
	}
	return resp, err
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
		Proxy:                 envproxy.ForRequest,
		DialContext:           dialRegistry,
		ForceAttemptHTTP2:     true,
		MaxIdleConnsPerHost:   parallelLayers,
		IdleConnTimeout:       time.Minute,
		TLSHandshakeTimeout:   10 * time.Second,
		ResponseHeaderTimeout: stallTimeout,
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
