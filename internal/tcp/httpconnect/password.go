package httpconnect

import (
	"cmp"
	"errors"
	"net/url"
	"os"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/host/envproxy"
)

// ErrPassword reports that a proxy wants a password, or another one.
var ErrPassword = errors.New("the proxy refuses the password")

// A proxy that refused a password is asked again with exponential backoff between these delays.
const (
	minRefusalDelay = 30 * time.Second
	maxRefusalDelay = 15 * time.Minute
)

// refusals belongs to the process, like the environment that names the proxy.
var refusals refusal

// A refusal is the last password that a proxy refused.
type refusal struct {
	mu    sync.Mutex
	proxy string // its URL, with the password
	err   error
	delay *backoff.Backoff
	until time.Time
}

// pending returns the refusal's error while the proxy must not be asked.
func (r *refusal) pending(proxy *url.URL) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.proxy == proxy.String() && time.Now().Before(r.until) {
		return r.err
	}
	return nil
}

// note records the result of a request to a proxy.
func (r *refusal) note(proxy *url.URL, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	same := r.proxy == proxy.String()
	switch {
	case err == nil:
		r.proxy = ""
	case !errors.Is(err, ErrPassword):
	case !same:
		r.proxy, r.err = proxy.String(), err
		r.delay = backoff.New(minRefusalDelay, maxRefusalDelay)
		r.until = time.Now().Add(r.delay.Next())
	case time.Now().After(r.until): // not a request that ran beside the refused one
		r.until = time.Now().Add(r.delay.Next())
	}
}

// SetProxy replaces this process's HTTPS_PROXY and NO_PROXY, and lets the next connection ask the
// proxy at once.
func SetProxy(proxy, noProxy string) error {
	defer ForgetRefusal()
	return envproxy.Set(proxy, cmp.Or(os.Getenv("HTTP_PROXY"), os.Getenv("http_proxy")), noProxy)
}

// ForgetRefusal lets the next connection ask the proxy at once.
func ForgetRefusal() {
	refusals.mu.Lock()
	defer refusals.mu.Unlock()
	refusals.proxy = ""
}

// Refusal returns the error of a proxy that has lately refused the password, or nil.
func Refusal() error {
	refusals.mu.Lock()
	defer refusals.mu.Unlock()
	if refusals.proxy != "" && time.Now().Before(refusals.until.Add(minRefusalDelay)) {
		return refusals.err
	}
	return nil
}
