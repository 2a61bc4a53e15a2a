package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wait/backoff"
)

const (
	dockerHub = "docker.io"

	// downloadTries is the number of successive attempts without new data after
	// which the download of a layer fails.
	downloadTries = 5
	// retryDelay is the time before the first retry. It doubles with each further
	// one.
	retryDelay = 200 * time.Millisecond
	// stallTimeout ends a download that receives no data.
	stallTimeout = 30 * time.Second
)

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
	repo      name.Repository
	mirror    bool
	transport http.RoundTripper // nil: the store's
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

// A repository is a repository with the authentication for it.
type repository struct {
	repo      name.Repository
	transport http.RoundTripper
}

// errCredentials means that the user's credential helper has failed, so the registry was not asked.
var errCredentials = errors.New("cannot read the credentials")

func (s *Store) openRepository(ctx context.Context, from source, o *PullOptions) (*repository, error) {
	auth, err := o.authenticator(ctx, from)
	if err != nil {
		return nil, fmt.Errorf(`%w for %s: %w: repair "credsStore" or "credHelpers" in Docker's config.json, or remove them`, errCredentials, from.repo.RegistryStr(), err)
	}
	t, _, err := s.connect(ctx, from, auth, !o.once, transport.PullScope)
	if err != nil {
		return nil, err
	}
	return &repository{repo: from.repo, transport: t}, nil
}

// connect returns a transport that authenticates requests to a registry, and the registry
// with the scheme to use. Scope is what the requests do; empty: nothing but a login.
func (s *Store) connect(ctx context.Context, to source, auth authn.Authenticator, retry bool, scope string) (http.RoundTripper, name.Registry, error) {
	registry, base := to.repo.Registry, to.transport
	if s.registries.allowsClear(registry.RegistryStr()) {
		var err error
		if registry, err = name.NewRegistry(registry.RegistryStr(), name.Insecure); err != nil {
			return nil, registry, err
		}
	}
	if base == nil {
		var err error
		if base, err = s.transportTo(registry.RegistryStr()); err != nil {
			return nil, registry, err
		}
	}
	if retry {
		base = transport.NewRetry(base)
	}
	var scopes []string
	if scope != "" {
		scopes = []string{to.repo.Scope(scope)}
	}
	t, err := transport.NewWithContext(ctx, registry, auth, &registryTransport{next: base, host: registry.RegistryStr(), registries: &s.registries, patient: retry}, scopes)
	return t, registry, err
}

func (r *repository) reference(n Name) name.Reference {
	if n.Digest != "" {
		return r.repo.Digest(n.Digest)
	}
	return r.repo.Tag(n.Tag)
}

// download stores a layer. It continues after interruptions.
func (s *Store) download(ctx context.Context, r *repository, l wantedLayer) error {
	if s.hasIntact(l.Digest) { // another download has just ended
		return nil
	}
	blob, err := s.resumeIngest(l.Digest)
	if err != nil {
		return err
	}
	defer s.received.Delete(l.Digest)
	in := newReceiver(blob)
	if l.unpack && !s.isUnpacked(l.diff) {
		in.unpack(l.Digest != l.diff, l.diff)
	}
	furthest := in.size
	for failed := 0; ; {
		err := s.fetchRest(ctx, r, l.Descriptor, in)
		if err == nil {
			return commitDownload(in, l.Digest)
		}
		if in.size > furthest { // a download that begins anew may break off at the same point
			furthest, failed = in.size, 0
		}
		failed++
		if failed == downloadTries || !worthRetry(err) || ctx.Err() != nil {
			if errors.Is(err, unix.ENOSPC) {
				in.abort() // frees the space for others
				return fmt.Errorf("no space for layer %s of %d MiB in %s: %w", short(l.Digest), l.Size>>20, s.dir, err)
			}
			in.pause()
			return fmt.Errorf("layer %s: %w", short(l.Digest), err)
		}
		backoff.Sleep(ctx, backoff.Delay(retryDelay, time.Minute, failed-1))
	}
}

// commitDownload adds a complete download to the store, if it has the digest want.
func commitDownload(in *receiver, want v1.Hash) error {
	got, err := in.finish()
	if err != nil {
		return fmt.Errorf("layer %s: %w", short(want), err)
	}
	if got != want {
		in.abort()
		return wrongDigest(got, want)
	}
	return in.commit()
}

// fetchRest downloads the part of a layer that in lacks.
func (s *Store) fetchRest(ctx context.Context, r *repository, l v1.Descriptor, in *receiver) error {
	if in.size > l.Size {
		if err := in.restart(); err != nil {
			return err
		}
	}
	if in.size == l.Size {
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	url := fmt.Sprintf("%s://%s/v2/%s/blobs/%s", r.repo.Scheme(), r.repo.RegistryStr(), r.repo.RepositoryStr(), l.Digest)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	if in.size > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", in.size))
	}
	resp, err := (&http.Client{Transport: r.transport}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // the digest shows whether the download is complete
	if resp.StatusCode == http.StatusRequestedRangeNotSatisfiable && in.size > 0 {
		return errors.Join(errNoRange, in.restart())
	}
	if err := transport.CheckError(resp, http.StatusOK, http.StatusPartialContent); err != nil {
		return err
	}
	if resp.StatusCode == http.StatusOK && in.size > 0 { // the registry ignored the range and sends the whole layer
		if err := in.restart(); err != nil {
			return err
		}
	}
	stalled := time.AfterFunc(stallTimeout, func() {
		cancel(fmt.Errorf("no data received for %s", stallTimeout))
	})
	defer stalled.Stop()
	body := &meter{r: io.LimitReader(resp.Body, l.Size-in.size+1), done: in.size, arrived: func(done int64) {
		stalled.Reset(stallTimeout)
		s.received.Store(l.Digest, done)
	}}
	if err := copyData(in, body); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	switch {
	case in.size < l.Size:
		return io.ErrUnexpectedEOF
	case in.size > l.Size:
		return errors.Join(errTooLong, in.restart())
	}
	return nil
}

var (
	errTooLong = errors.New("the registry sends more than the manifest says")
	errNoRange = errors.New("the registry cannot resume a download")
)

// worthRetry reports whether the request may succeed later.
func worthRetry(err error) bool {
	if te, ok := transportError(err); ok {
		return te.StatusCode >= 500 || te.StatusCode == http.StatusTooManyRequests || te.StatusCode == http.StatusRequestTimeout
	}
	return !errors.Is(err, errTooLong) && !errors.Is(err, errUnpack) && !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT)
}

func transportError(err error) (*transport.Error, bool) { return errors.AsType[*transport.Error](err) }

// A meter counts the bytes of a download.
type meter struct {
	r       io.Reader
	done    int64
	arrived func(done int64)
}

func (m *meter) Read(b []byte) (int, error) {
	n, err := m.r.Read(b)
	if n > 0 {
		m.done += int64(n)
		m.arrived(m.done)
	}
	return n, err
}
