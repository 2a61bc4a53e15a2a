package image

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/ovnd/ovnd/internal/model"
)

const dockerHub = "docker.io"

// Registries are the settings for registries. [ParseRegistries] checks them.
type Registries struct {
	// Mirrors are registries that are tried before Docker Hub for its images:
	// HOST[:PORT][/PATH].
	Mirrors []string
	// Insecure lists the registries that may be used without TLS: HOST, HOST:PORT or an
	// address range. Loopback addresses are always allowed.
	Insecure []string
	// Transport carries the requests; nil: a transport that uses the environment's
	// proxy settings.
	Transport http.RoundTripper
}

// ParseRegistries parses the settings in dockerd's syntax: mirrors may be URLs.
func ParseRegistries(mirrors, insecure []string) (r Registries, err error) {
	for _, s := range insecure {
		if _, err := name.NewRegistry(s); err != nil && !isPrefix(s) {
			return r, fmt.Errorf("insecure registry %q: want HOST[:PORT] or a range of addresses such as 192.0.2.0/24", s)
		}
		r.Insecure = append(r.Insecure, s)
	}
	for _, s := range mirrors {
		scheme, rest, ok := strings.Cut(s, "://")
		if !ok {
			scheme, rest = "", s
		}
		rest = strings.TrimRight(rest, "/")
		repo, err := name.NewRepository(rest + "/library/any")
		badScheme := ok && scheme != "https" && scheme != "http"
		if err != nil || !strings.HasPrefix(repo.Name(), rest+"/") || badScheme {
			return r, fmt.Errorf("registry mirror %q: want https://HOST[:PORT]", s)
		}
		if host := repo.RegistryStr(); scheme == "http" && !r.allowsClear(host) {
			return r, fmt.Errorf("registry mirror %q has no TLS: to allow that, %s", s, model.RestartWith("insecure-registry", host))
		}
		r.Mirrors = append(r.Mirrors, rest)
	}
	return r, nil
}

func isPrefix(s string) bool {
	_, err := netip.ParsePrefix(s)
	return err == nil
}

// allowsClear reports whether a registry may be used without TLS.
func (r *Registries) allowsClear(hostPort string) bool {
	host := hostPort
	if h, _, err := net.SplitHostPort(hostPort); err == nil {
		host = h
	}
	if isLoopback(host) || slices.Contains(r.Insecure, hostPort) || slices.Contains(r.Insecure, host) {
		return true
	}
	addr, err := netip.ParseAddr(host)
	return err == nil && slices.ContainsFunc(r.Insecure, func(s string) bool {
		p, err := netip.ParsePrefix(s)
		return err == nil && p.Contains(addr)
	})
}

// A source is a repository that may have the image.
type source struct {
	repo   name.Repository
	mirror bool
	peer   http.RoundTripper // to another node; nil for a registry
}

// sources returns the repositories to try for an image, in order.
func (s *Store) sources(n Name) (all []source) {
	domain, path, _ := strings.Cut(n.Repository, "/")
	if domain == dockerHub {
		for _, m := range s.registries.Mirrors {
			if repo, err := name.NewRepository(m + "/" + path); err == nil {
				all = append(all, source{repo: repo, mirror: true})
			}
		}
	}
	repo, err := name.NewRepository(n.Repository)
	if err == nil { // ParseName is stricter about names
		all = append(all, source{repo: repo})
	}
	return all
}
