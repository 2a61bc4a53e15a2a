package image

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Login checks credentials with a registry. server is HOST[:PORT] or a URL, as in
// Docker's configuration, and empty for Docker Hub.
func (s *Store) Login(ctx context.Context, server string, auth authn.AuthConfig) error {
	_, host, ok := strings.Cut(server, "://")
	if !ok {
		host = server
	}
	host, _, _ = strings.Cut(host, "/")
	if host == "" || host == dockerHub {
		host = name.DefaultRegistry
	}
	registry, err := name.NewRegistry(host)
	if err != nil {
		return fmt.Errorf("invalid registry %q: want HOST[:PORT]", server)
	}
	r := &repository{repo: name.Repository{Registry: registry}, retries: shortRetries, report: func(string) {}}
	if err := s.connect(ctx, r, authn.FromConfig(auth)); err != nil {
		return err
	}
	// Some registries refuse unknown users when the token is requested, others only
	// here.
	return r.retry(ctx, func() error {
		resp, err := r.get(ctx, "", http.Header{})
		if err != nil {
			return err
		}
		defer resp.Body.Close() //nolint:errcheck // only the status matters
		return transport.CheckError(resp, http.StatusOK)
	})
}

// IsUnauthorized reports whether err means that a registry has refused the credentials.
func IsUnauthorized(err error) bool {
	te, ok := transportError(err)
	if !ok {
		return false
	}
	return te.StatusCode == http.StatusUnauthorized || te.StatusCode == http.StatusForbidden
}

// IsAbsent reports whether each registry that was asked for an image has answered that it lacks the image. Docker Hub
// says so with 401. An answer to another request than that for the manifest may be about a login, or from a proxy.
func IsAbsent(err error) bool {
	sources := []error{err}
	if joined, ok := err.(interface{ Unwrap() []error }); ok { // fromSources joins them
		sources = joined.Unwrap()
	}
	return !slices.ContainsFunc(sources, func(err error) bool {
		te, ok := transportError(err)
		isAboutImage := ok && te.Request != nil && strings.Contains(te.Request.URL.Path, "/manifests/")
		return !isAboutImage || te.StatusCode != http.StatusNotFound && te.StatusCode != http.StatusUnauthorized
	})
}

// IsTemporary reports whether err means that a registry could not answer now: it limits how
// often somebody may pull, or has an internal error, or the credential helper for it has failed.
func IsTemporary(err error) bool {
	te, ok := transportError(err)
	if !ok {
		return errors.Is(err, errCredentials)
	}
	return te.StatusCode == http.StatusTooManyRequests || te.StatusCode >= http.StatusInternalServerError
}
