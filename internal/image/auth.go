package image

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"

	dockerauth "github.com/containerd/containerd/v2/core/remotes/docker/auth"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// An authTransport answers the challenges of a registry, and of the servers to which that redirects. The user's login
// goes only to the registry and to the token server that the registry names. A token goes only to the server that has
// asked for it.
//
// The registry library fetches the tokens. Its own transport for them refuses a token server at a private address, and
// ignores challenges if the ping had none.
type authTransport struct {
	next     schemeTransport
	basic    http.RoundTripper // next, with the login for the registry
	login    authn.Authenticator
	scopes   []string
	insecure bool // the registry may be used without TLS

	mu     sync.Mutex
	grants map[string]grant // by the server's address
}

// A grant is a bearer token, with the parameters of the challenge that it answers.
type grant struct {
	token     string
	challenge map[string]string
}

// authenticate pings a registry, and returns a transport that is logged in for the scopes.
func authenticate(ctx context.Context, base *registryTransport, registry name.Registry, login authn.Authenticator, scopes []string) (*authTransport, error) {
	next := transport.NewUserAgent(base, "")
	ping, err := transport.Ping(ctx, registry, next)
	if err != nil {
		return nil, err
	}
	t := &authTransport{
		next:  schemeTransport{next: next, scheme: "https", host: registry.RegistryStr()},
		login: login, scopes: scopes, insecure: base.registries.allowsClear(base.host), grants: make(map[string]grant),
	}
	if ping.Insecure {
		t.next.scheme = "http"
	}
	if t.basic, err = withBasicAuth(t.next, registry, login); err != nil {
		return nil, err
	}
	if strings.EqualFold(ping.Scheme, "bearer") {
		delete(ping.Parameters, "scope") // some registries name an example, for which they give no token
		err = t.fetchToken(ctx, t.next.host, ping.Parameters)
	}
	return t, err
}

// withBasicAuth returns a transport that adds a login to the requests for a registry. Its type tells the registry
// library to add neither a ping nor retries.
func withBasicAuth(next http.RoundTripper, registry name.Registry, login authn.Authenticator) (http.RoundTripper, error) {
	return transport.FromToken(registry, login, next, &transport.Challenge{Scheme: "basic"}, nil)
}

// RoundTrip implements http.RoundTripper. It sends a request again if that needs a new token.
func (t *authTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.send(r.Clone(r.Context()))
	if err != nil || resp.StatusCode != http.StatusUnauthorized {
		return resp, err
	}
	challenge := t.grantOf(r.URL.Host).challenge // not every registry repeats it for an expired token
	if all := dockerauth.ParseAuthHeader(resp.Header); len(all) > 0 && all[0].Scheme == dockerauth.BearerAuth {
		challenge = all[0].Parameters
	}
	if challenge == nil || r.Body != nil && r.GetBody == nil {
		return resp, nil
	}
	_ = resp.Body.Close() // an error message
	if err := t.fetchToken(r.Context(), r.URL.Host, challenge); err != nil {
		return nil, err
	}
	again := r.Clone(r.Context())
	if r.Body != nil {
		if again.Body, err = r.GetBody(); err != nil {
			return nil, err
		}
	}
	return t.send(again)
}

// send adds the credentials for its server to r, and sends it.
func (t *authTransport) send(r *http.Request) (*http.Response, error) {
	token := t.grantOf(r.URL.Host).token
	if token == "" {
		return t.basic.RoundTrip(r)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	return t.next.RoundTrip(r)
}

func (t *authTransport) grantOf(host string) grant {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.grants[t.next.address(host)]
}

// fetchToken gets the token that a host demands, and keeps it for later requests.
func (t *authTransport) fetchToken(ctx context.Context, host string, challenge map[string]string) error {
	login, scopes := authn.Anonymous, strings.Fields(challenge["scope"])
	if t.next.isRegistry(host) {
		login, scopes = t.login, slices.Compact(slices.Concat(scopes, t.scopes)) // some token servers read only the first
	}
	token, err := t.exchange(ctx, login, scopes, challenge)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.grants[t.next.address(host)] = grant{token: token, challenge: challenge}
	return nil
}

// exchange returns the token that the challenge's token server gives for a login.
func (t *authTransport) exchange(ctx context.Context, login authn.Authenticator, scopes []string, challenge map[string]string) (string, error) {
	config, err := authn.Authorization(ctx, login)
	if err != nil {
		return "", err
	}
	if config.RegistryToken != "" {
		return config.RegistryToken, nil
	}
	realm, err := url.Parse(challenge["realm"])
	if err != nil {
		return "", fmt.Errorf("the registry names an invalid token server: %w", err)
	}
	// The library accepts a private address only for the "registry". registryTransport decides which hosts are allowed.
	server, err := name.NewRegistry(realm.Host)
	if err != nil {
		return "", fmt.Errorf("the registry names an invalid token server: %w", err)
	}
	token, err := transport.Exchange(ctx, server, login, t.next, scopes, &transport.Challenge{Scheme: "bearer", Parameters: challenge, Insecure: t.insecure})
	if err != nil {
		return "", err
	}
	return cmp.Or(token.AccessToken, token.Token), nil
}

// bearerChallenge finds the challenge for tokens in a header, which may list several (RFC 9110, section 11.6.1).
var bearerChallenge = regexp.MustCompile(`(?i)(?:^|,)\s*(bearer\s.*)`)

// preferBearer removes other ways to log in if a server offers tokens: the libraries read only the first challenge of
// a header, and anonymous pulls work with tokens only.
func preferBearer(h http.Header) {
	const header = "Www-Authenticate"
	for _, value := range h.Values(header) {
		if match := bearerChallenge.FindStringSubmatch(value); match != nil {
			h.Set(header, match[1])
			return
		}
	}
}

// A schemeTransport sends all requests for a registry with the scheme that has answered the ping. The registry library
// guesses the scheme from the address, and a registry behind a reverse proxy may name the wrong one.
type schemeTransport struct {
	next         http.RoundTripper
	scheme, host string
}

// RoundTrip implements http.RoundTripper.
func (t schemeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if t.isRegistry(r.URL.Host) {
		r = r.Clone(r.Context())
		r.URL.Scheme = t.scheme
	}
	return t.next.RoundTrip(r)
}

func (t schemeTransport) isRegistry(host string) bool { return t.address(host) == t.address(t.host) }

// address returns a host without the scheme's default port.
func (t schemeTransport) address(host string) string {
	if t.scheme == "http" {
		return strings.TrimSuffix(host, ":80")
	}
	return strings.TrimSuffix(host, ":443")
}
