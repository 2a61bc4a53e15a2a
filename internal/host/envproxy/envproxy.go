// Package envproxy has the HTTP proxies and CA certificates with which this process reaches the outside. The proxies are the
// variables HTTPS_PROXY, HTTP_PROXY and NO_PROXY, which `ovnd up` replaces when a laptop enters or leaves the office.
// [http.ProxyFromEnvironment] would not notice that, because it reads the variables only once.
package envproxy

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/net/http/httpproxy"
)

// Variables are the names of the settings, in both spellings.
var Variables = []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy"}

// dialTimeout limits a connection's start, and its TLS handshake.
const dialTimeout = 30 * time.Second

// former holds the most recent settings that had an HTTPS proxy and that Set has replaced.
var former atomic.Pointer[httpproxy.Config]

// ForRequest returns the current proxy for a request, or nil. It has the signature of [http.Transport.Proxy].
func ForRequest(r *http.Request) (*url.URL, error) { return ForURL(r.URL) }

// ForURL returns the current proxy for a URL, or nil.
func ForURL(to *url.URL) (*url.URL, error) { return httpproxy.FromEnvironment().ProxyFunc()(to) }

// ForManager returns the proxy for a manager's address, or nil. If the process has no proxy now, ForManager uses the
// previous proxy: an `ovnd up` from a shell without the variables must not cut a node off from its swarm. An old proxy
// does no harm here, because a direct connection has a head start, and both ends have certificates.
func ForManager(addr string) (*url.URL, error) {
	settings := httpproxy.FromEnvironment()
	if old := former.Load(); settings.HTTPSProxy == "" && old != nil {
		settings = old
	}
	return settings.ProxyFunc()(&url.URL{Scheme: "https", Host: addr})
}

// Set replaces all settings. An empty value removes its variable.
func Set(forHTTPS, forHTTP, noProxy string) (err error) {
	if old := httpproxy.FromEnvironment(); old.HTTPSProxy != "" {
		former.Store(old)
	}
	for name, value := range map[string]string{"HTTPS_PROXY": forHTTPS, "HTTP_PROXY": forHTTP, "NO_PROXY": noProxy} {
		// Remove before setting: on Windows both spellings are one variable.
		err = errors.Join(err, os.Unsetenv(strings.ToLower(name)))
		if value == "" {
			err = errors.Join(err, os.Unsetenv(name))
		} else {
			err = errors.Join(err, os.Setenv(name, value))
		}
	}
	return err
}

// History returns a list of settings. Another process that passes them to Set in this order gets this process's state.
func History() (list []httpproxy.Config) {
	if old := former.Load(); old != nil {
		list = append(list, *old)
	}
	return append(list, *httpproxy.FromEnvironment())
}

// Replace returns env with its proxy variables replaced by the current settings.
func Replace(env []string) []string {
	isSetting := func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(Variables, name)
	}
	isOther := func(variable string) bool { return !isSetting(variable) }
	return slices.Concat(slices.DeleteFunc(slices.Clone(env), isSetting), slices.DeleteFunc(os.Environ(), isOther))
}

// Current returns the host and port of the HTTPS proxy, or else of the HTTP proxy, or "". The result has no password.
func Current() string {
	env := httpproxy.FromEnvironment()
	settings := httpproxy.Config{HTTPSProxy: cmp.Or(env.HTTPSProxy, env.HTTPProxy)}
	if proxy, _ := settings.ProxyFunc()(&url.URL{Scheme: "https", Host: "any.invalid"}); proxy != nil {
		return proxy.Host
	}
	return ""
}

// NewTransport returns a transport for a single download, with the current proxies and the system's current CAs.
func NewTransport() *http.Transport {
	return &http.Transport{
		Proxy: ForRequest, TLSClientConfig: &tls.Config{RootCAs: SystemRoots(), MinVersion: tls.VersionTLS12},
		DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, TLSHandshakeTimeout: dialTimeout, ForceAttemptHTTP2: true, DisableKeepAlives: true,
	}
}
