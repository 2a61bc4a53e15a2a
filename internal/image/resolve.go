package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/host/envproxy"
)

const (
	// reachTimeout limits the time until a registry accepts a connection, for callers
	// of ResolveSoon.
	reachTimeout = time.Second
	// unreachableTTL is how long these callers do not try a registry again that could
	// not be reached.
	unreachableTTL = time.Minute
	// peerTimeout limits how long other nodes may take to resolve a name.
	peerTimeout = time.Second
	// parallelPeers is the number of nodes that are asked at the same time.
	parallelPeers = 32
	// maxKnown limits the size of their answer.
	maxKnown = 4 << 10
)

// ErrUnreachable is returned if no connection to a registry could be made.
var ErrUnreachable = errors.New("registry cannot be reached")

// Resolved is a registry's description of an image.
type Resolved struct {
	Digest    string             // by which the image is pinned
	Platforms []ocispec.Platform // for which it exists; only with PullOptions.Platforms
}

// Resolve asks the registry about an image.
func (s *Store) Resolve(ctx context.Context, image string, o PullOptions) (Resolved, error) {
	return s.resolve(ctx, image, func(from source, n Name) (Resolved, error) {
		found, err := s.askRegistry(ctx, from, n, &o)
		return found, unreachableUnlessAnswered(ctx, err)
	})
}

// unreachableUnlessAnswered marks errors that are not answers of a registry as
// ErrUnreachable.
func unreachableUnlessAnswered(ctx context.Context, err error) error {
	if _, answered := transportError(err); err == nil || answered || ctx.Err() != nil || errors.Is(err, errCredentials) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrUnreachable, err)
}

// ResolveSoon is like Resolve, for callers that have an alternative to the registry. It
// returns ErrUnreachable if there is no connection after a second, and at once if that
// happened recently.
func (s *Store) ResolveSoon(ctx context.Context, image string, o PullOptions) (Resolved, error) {
	o.once = true
	return s.resolve(ctx, image, func(from source, n Name) (Resolved, error) {
		host := from.repo.RegistryStr() + " " + envproxy.Current() // a new proxy may reach it
		if s.unreachable.has(host) {
			return Resolved{}, ErrUnreachable
		}
		found, err := s.askReachable(ctx, from, n, &o)
		if err = unreachableUnlessAnswered(ctx, err); errors.Is(err, ErrUnreachable) && !isCertificateError(err) {
			s.unreachable.add(host)
		}
		return found, err
	})
}

func (s *Store) resolve(ctx context.Context, image string, ask func(source, Name) (Resolved, error)) (Resolved, error) {
	n, err := ParseName(image)
	if err != nil {
		return Resolved{}, err
	}
	return fromSources(ctx, s, n, func(from source) (Resolved, error) { return ask(from, n) })
}

func (s *Store) askRegistry(ctx context.Context, from source, n Name, o *PullOptions) (found Resolved, err error) {
	r, err := s.openRepository(ctx, from, n, o)
	if err != nil {
		return found, err
	}
	if !o.Platforms {
		if found.Digest, err = r.headDigest(ctx, n); found.Digest != "" || err != nil {
			return found, err
		}
	}
	desc, err := r.fetchManifest(ctx, r.reference(n))
	if err != nil {
		return found, err
	}
	found.Digest = desc.Digest.String()
	if o.Platforms {
		found.Platforms, err = newIndexWalk(remoteBlobs{ctx, r}).platforms(desc.Manifest)
	}
	return found, err
}

// headDigest asks for an image's digest with HEAD, which registries do not count as a pull. It returns neither a digest
// nor an error if the registry refuses such requests, or answers without the digest.
func (r *repository) headDigest(ctx context.Context, n Name) (digest string, err error) {
	err = r.retry(ctx, func() error {
		desc, err := remote.Head(r.reference(n), r.options(ctx)...)
		failure, transient := errors.AsType[*transientError](err)
		switch {
		case err == nil:
			digest = desc.Digest.String()
		case IsUnanswered(err), transient && failure.retryAfter > 0:
			return err
		}
		return nil
	})
	return digest, err
}

// askReachable is like askRegistry, but returns an error if the registry does not
// accept a connection soon.
func (s *Store) askReachable(ctx context.Context, from source, n Name, o *PullOptions) (Resolved, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(reachTimeout, func() { cancel(fmt.Errorf("no connection within %v", reachTimeout)) })
	defer late.Stop()
	found, err := s.askRegistry(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { late.Stop() },
		ConnectDone: func(_, _ string, err error) {
			if err == nil {
				late.Stop()
			}
		},
	}), from, n, o)
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	return found, err
}

// hostMemory remembers registries that could not be reached.
type hostMemory struct {
	mu    sync.Mutex
	until map[string]time.Time
}

func (m *hostMemory) has(host string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Now().Before(m.until[host])
}

func (m *hostMemory) add(host string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for h, until := range m.until {
		if now.After(until) {
			delete(m.until, h)
		}
	}
	if m.until == nil {
		m.until = make(map[string]time.Time)
	}
	m.until[host] = now.Add(unreachableTTL)
}

// Known is a node's answer about a name.
type Known struct {
	Digest string    `json:"digest"`
	Since  time.Time `json:"since"`
	Peer   Peer      `json:"-"`
	// Response is the HTTP response, which has the peer's certificate.
	Response *http.Response `json:"-"`
}

// serveName answers other nodes which image a name refers to on this node.
func (s *Store) serveName(w http.ResponseWriter, r *http.Request) {
	n, err := ParseName(r.FormValue("name"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	ref, ok := s.refs[n.String()]
	s.mu.Unlock()
	if !ok {
		http.Error(w, "no such image", http.StatusNotFound)
		return
	}
	known := Known{Digest: ref.Manifest, Since: ref.Since}
	if ref.Index != "" {
		known.Digest = ref.Index
	}
	_ = json.NewEncoder(w).Encode(known) // the other node asks again if this is cut
}

// AskPeers returns the images to which a name refers on other nodes, newest first. A
// node that does not answer within a second is left out.
func AskPeers(ctx context.Context, image string, peers []Peer) []Known {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var mu sync.Mutex
	var all []Known
	var asking errgroup.Group
	asking.SetLimit(parallelPeers)
	for _, p := range peers {
		asking.Go(func() error {
			if known, err := p.ask(ctx, image); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, known)
			}
			return nil
		})
	}
	_ = asking.Wait() // the functions return no error
	slices.SortFunc(all, func(a, b Known) int { return b.Since.Compare(a.Since) })
	return all
}

func (p Peer) ask(ctx context.Context, image string) (known Known, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+p.Host+namesPath+"?name="+url.QueryEscape(image), nil)
	if err != nil {
		return known, err
	}
	resp, err := p.Transport.RoundTrip(req)
	if err != nil {
		return known, err
	}
	defer resp.Body.Close() //nolint:errcheck // it was read
	if resp.StatusCode != http.StatusOK {
		return known, errors.New(resp.Status)
	}
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxKnown)).Decode(&known); err != nil {
		return known, err
	}
	known.Peer, known.Response = p, resp
	_, err = v1.NewHash(known.Digest)
	return known, err
}
