package image

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"runtime"
	"slices"
	"strings"

	"github.com/docker/cli/cli/config/configfile"
	"github.com/google/go-containerregistry/pkg/authn"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/model"
)

// parallelLayers is the number of layers that are downloaded at the same time, as
// in Docker.
const parallelLayers = 3

// PullOptions configures a pull. The zero value works for public images.
type PullOptions struct {
	// Auth has the credentials for the registry. Nil: use the user's docker
	// configuration and its credential helpers.
	Auth *authn.AuthConfig
	// Architecture is the architecture to pull, by its GOARCH name. Empty: this
	// machine's.
	Architecture string
	// Variant is that of the architecture, such as "v3" of amd64. It may be empty.
	Variant string
	// Platforms makes Resolve return the image's platforms too.
	Platforms bool
	// Progress is called for each step, possibly from several goroutines. It may be
	// nil.
	Progress func(Progress)
	// Summary is called with one line about the whole pull, such as "downloading: 40 of
	// 140 MB" or [Unpacking]. It may be nil, and must not block.
	Summary func(string)

	once bool // does not repeat requests that fail
}

// Progress is a step of a pull or a load.
type Progress struct {
	ID      string // of a layer, 12 digits, or the image's tag or digest; may be empty
	Status  string // in Docker's words
	Current int64  // bytes
	Total   int64
}

func (o *PullOptions) report(p Progress) {
	if o.Progress != nil {
		o.Progress(p)
	}
}

// reportRetry reports that a step for the whole image n is waiting for its next attempt.
func (o *PullOptions) reportRetry(n Name, status string) {
	o.report(Progress{ID: cmp.Or(n.Digest, n.Tag), Status: status})
	if o.Summary != nil {
		o.Summary(strings.ToLower(status))
	}
}

// authenticator returns the credentials for a source. Those for Docker Hub do not go to its
// mirrors.
func (o *PullOptions) authenticator(ctx context.Context, from source) (authn.Authenticator, error) {
	if o.Auth != nil && !from.mirror {
		return authn.FromConfig(*o.Auth), nil
	}
	// The keychain reads DOCKER_AUTH_CONFIG only if the user has a configuration file too, which CI jobs lack.
	if login, _ := configfile.New("").GetAuthConfig(from.repo.RegistryStr()); login.Username != "" {
		return &authn.Basic{Username: login.Username, Password: login.Password}, nil
	}
	return authn.Resolve(ctx, authn.DefaultKeychain, from.repo)
}

// Pull downloads an image and stores it under its name. It downloads only the blobs
// that the store lacks or has damaged, and continues interrupted downloads.
func (s *Store) Pull(ctx context.Context, image string, o PullOptions) (*Image, error) {
	n, err := ParseName(image)
	if err != nil {
		return nil, err
	}
	return fromSources(ctx, s, n, func(from source) (*Image, error) { return s.pullFrom(ctx, from, n, &o) })
}

// fromSources calls get for each repository that may have n, until one succeeds.
func fromSources[T any](ctx context.Context, s *Store, n Name, get func(source) (T, error)) (T, error) {
	var none T
	if name := Familiar(n.Repository); model.IsBuiltInImage(name) { // a stranger may own that name in the registry
		return none, fmt.Errorf(`%s is built in, so ovnd does not pull it. Only services can run it: use "ovnd service create" or "ovnd test --compose-file", or another image`, name)
	}
	var failed []error
	for _, from := range s.sources(n) {
		v, err := get(from)
		if err == nil {
			return v, nil
		}
		failed = append(failed, explainPull(n, from, err))
		if ctx.Err() != nil {
			break
		}
	}
	return none, errors.Join(failed...)
}

// pullFrom pulls the image n from one repository.
func (s *Store) pullFrom(ctx context.Context, from source, n Name, o *PullOptions) (*Image, error) {
	r, err := s.openRepository(ctx, from, n, o)
	if err != nil {
		return nil, err
	}
	desc, err := r.fetchManifest(ctx, r.reference(n))
	if err != nil {
		return nil, err
	}
	own, ref := desc, target{Manifest: desc.Digest.String()} // for this platform
	walk := newIndexWalk(remoteBlobs{ctx, r})
	if manifestType(desc.Manifest).IsIndex() {
		walk.indexes[desc.Digest] = desc.Manifest
		chosen, err := walk.choose(desc.Manifest, o)
		if err != nil {
			return nil, err
		}
		if own, err = r.fetchManifest(ctx, r.repo.Digest(chosen.Digest.String())); err != nil {
			return nil, err
		}
		ref = target{Manifest: own.Digest.String(), Index: desc.Digest.String()}
	}
	defer s.beginAdding()()
	o.report(Progress{ID: cmp.Or(n.Digest, n.Tag), Status: "Pulling from " + r.repo.RepositoryStr()})
	if err := s.fetchImage(ctx, r, own.Manifest, own.Digest, o); err != nil {
		return nil, err
	}
	for digest, index := range walk.indexes { // other nodes request the image through them
		if err := s.writeBlob(index, digest); err != nil {
			return nil, err
		}
	}
	if err := s.setReference(n.stored(), ref); err != nil {
		return nil, err
	}
	o.report(Progress{Status: "Digest: " + desc.Digest.String()})
	return s.Get(n.stored())
}

// fetchImage stores the blobs of an image, and its manifest last.
func (s *Store) fetchImage(ctx context.Context, r *repository, raw []byte, digest v1.Hash, o *PullOptions) error {
	m, err := parseManifest(raw)
	if err != nil {
		return fmt.Errorf("manifest of the image: %w", err)
	}
	config, err := remoteBlobs{ctx, r}.readConfig(m.Config)
	if err != nil {
		return err
	}
	checked, err := newImage(digest, m, config)
	if err != nil {
		return err
	}
	o = s.withSummary(o, m.Layers)
	downloads, downloading := errgroup.WithContext(ctx)
	downloads.SetLimit(parallelLayers)
	var unpacking errgroup.Group
	unpacking.SetLimit(runtime.NumCPU())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, l := range m.Layers {
		o.report(Progress{ID: short(l.Digest), Status: "Pulling fs layer"})
	}
	for i, l := range m.Layers {
		downloads.Go(func() error {
			want := wantedLayer{Descriptor: l, diff: checked.Config.RootFS.DiffIDs[i], unpack: s.early && checked.Runnable() == nil}
			want.existed = want.unpack && s.isUnpacked(want.diff)
			err := s.fetchLayer(downloading, r, want, o)
			if err == nil {
				err = s.keepArchive(l.Digest)
			}
			if err == nil && want.unpack {
				unpacking.Go(func() error { return s.unpackFetched(ctx, want, o) })
			}
			return err
		})
	}
	if err = downloads.Wait(); err != nil {
		cancel()
	}
	if err := cmp.Or(err, unpacking.Wait()); err != nil {
		return err
	}
	if err := s.writeBlob(config, m.Config.Digest); err != nil {
		return err
	}
	return s.writeBlob(raw, digest)
}

// A wantedLayer is a layer of an image that is being pulled.
type wantedLayer struct {
	v1.Descriptor
	diff    v1.Hash
	unpack  bool // as it arrives
	existed bool // it was unpacked before this pull
}

func (s *Store) fetchLayer(ctx context.Context, r *repository, l wantedLayer, o *PullOptions) error {
	if s.hasIntact(l.Digest) {
		o.report(Progress{ID: short(l.Digest), Status: statusExists})
		return nil
	}
	stop := s.watchDownload(l.Descriptor, o)
	err := s.downloads.do(ctx, l.Digest.String(), func(ctx context.Context) error { return s.download(ctx, r, l) })
	stop()
	if err == nil {
		o.report(Progress{ID: short(l.Digest), Status: statusDownloaded})
	}
	return err
}

// unpackFetched unpacks a layer, unless its download has done that, or repairs it.
func (s *Store) unpackFetched(ctx context.Context, l wantedLayer, o *PullOptions) error {
	o.report(Progress{ID: short(l.Digest), Status: "Extracting"})
	if l.existed {
		if err := s.repairLayer(ctx, l.Digest, l.diff); err != nil {
			return err
		}
	} else if s.unpackLayer(ctx, l.Digest, l.diff) != nil {
		return nil //nolint:nilerr // Unpack does it again, and reports the error
	}
	o.report(Progress{ID: short(l.Digest), Status: "Pull complete"})
	return nil
}

// short returns the form of a layer's digest that Docker shows during a pull.
func short(d v1.Hash) string { return d.Hex[:min(12, len(d.Hex))] }

// ErrUnavailable means that an image's registry lacks it or cannot be reached. All other
// errors are answers that matter, such as a missing login.
var ErrUnavailable = errors.New("not available in the registry")

// unavailable is an error that is ErrUnavailable too.
type unavailable struct{ error }

func (u unavailable) Unwrap() []error { return []error{u.error, ErrUnavailable} }

// explainPull returns a registry's error with a remedy. It uses Docker's text, by which
// clients recognise a missing image.
func explainPull(n Name, from source, err error) error {
	what, registry := Familiar(n.String()), from.repo.RegistryStr()
	var code int
	te, answered := transportError(err)
	if answered {
		code = te.StatusCode
	}
	missing := code == http.StatusNotFound || IsUnanswered(err)
	switch {
	case code == http.StatusUnauthorized, code == http.StatusForbidden, isUnknownRepository(err):
		err = fmt.Errorf("pull access denied for %s, repository does not exist or may require 'docker login %s': %w", what, registry, err)
	case code == http.StatusNotFound:
		err = fmt.Errorf("manifest for %s not found: check name and tag: %w", what, err)
	case code == http.StatusTooManyRequests:
		err = fmt.Errorf("registry %s limits how often you may pull: log in, wait, or %s: %w", registry, model.RestartWith("registry-mirror", "URL"), err)
	case code >= http.StatusInternalServerError:
		err = fmt.Errorf("registry %s reports an internal error: try again later: %w", registry, err)
	case IsUnanswered(err) && !isCertificateError(err) && !isLoopback(hostOf(registry)):
		err = fmt.Errorf("pull %s: %w. %s", what, err, proxyAdvice())
	default:
		err = fmt.Errorf("pull %s: %w", what, err)
	}
	switch {
	case from.mirror:
		return fmt.Errorf("mirror %s: %w", registry, err)
	case missing:
		return unavailable{err}
	}
	return err
}

// proxyAdvice returns the remedy for a registry that is out of reach because the machine has moved.
func proxyAdvice() string {
	if proxy := envproxy.Current(); proxy != "" {
		return "The node has the proxy " + proxy + `: if that is wrong here, correct or unset HTTPS_PROXY, and run "ovnd up" again`
	}
	return `If this network needs a proxy, set HTTPS_PROXY and run "ovnd up" again`
}

func isCertificateError(err error) bool {
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}

func hostOf(registry string) string { return (&url.URL{Host: registry}).Hostname() }

// IsUnanswered reports whether err means that a request to a registry got no response.
func IsUnanswered(err error) bool {
	_, answered := transportError(err)
	_, failed := errors.AsType[*url.Error](err)
	return failed && !answered
}

func transportError(err error) (*transport.Error, bool) { return errors.AsType[*transport.Error](err) }

func isUnknownRepository(err error) bool {
	te, ok := transportError(err)
	return ok && slices.ContainsFunc(te.Errors, func(d transport.Diagnostic) bool { return d.Code == transport.NameUnknownErrorCode })
}
