package image

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// A repository is a source that one operation has logged in to.
type repository struct {
	source
	client  http.RoundTripper
	retries retryLimit          // for all steps but the download of a layer
	report  func(status string) // of these retries
}

// errCredentials means that the user's credential helper has failed, so the registry was not asked.
var errCredentials = errors.New("cannot read the credentials")

// openRepository logs in to a source, to read the image n.
func (s *Store) openRepository(ctx context.Context, from source, n Name, o *PullOptions) (*repository, error) {
	login, err := o.authenticator(ctx, from)
	if err != nil {
		return nil, fmt.Errorf(`%w for %s: %w: repair "credsStore" or "credHelpers" in Docker's config.json, or remove them`, errCredentials, from.repo.RegistryStr(), err)
	}
	r := &repository{source: from, retries: longRetries, report: func(status string) { o.reportRetry(n, status) }}
	switch {
	case o.once:
		r.retries = noRetries
	case from.mirror, from.peer != nil:
		r.retries = shortRetries
	}
	return r, s.connect(ctx, r, login, from.repo.Scope(transport.PullScope))
}

// connect logs in to r's registry. Without scopes it only checks the login.
func (s *Store) connect(ctx context.Context, r *repository, login authn.Authenticator, scopes ...string) (err error) {
	registry := r.repo.Registry
	base := &registryTransport{next: r.peer, host: registry.RegistryStr(), registries: &s.registries}
	if s.registries.allowsClear(base.host) {
		if registry, err = name.NewRegistry(base.host, name.Insecure); err != nil {
			return err
		}
	}
	if base.next == nil {
		if base.next, err = s.transportTo(base.host); err != nil {
			return err
		}
	}
	return r.retry(ctx, func() error {
		auth, err := authenticate(ctx, base, registry, login, scopes)
		if err == nil {
			r.client, err = withBasicAuth(redirectTransport{auth}, registry, authn.Anonymous) // only for its type
		}
		return err
	})
}

// retry runs a step within the repository's limit for retries.
func (r *repository) retry(ctx context.Context, step func() error) error {
	return (&retrier{limit: r.retries, report: r.report}).do(ctx, step)
}

// options returns the options for a call of the registry library.
func (r *repository) options(ctx context.Context) []remote.Option {
	return []remote.Option{remote.WithContext(ctx), remote.WithTransport(r.client), remote.WithRetryPredicate(func(error) bool { return false })}
}

func (r *repository) reference(n Name) name.Reference {
	if n.Digest != "" {
		return r.repo.Digest(n.Digest)
	}
	return r.repo.Tag(n.Tag)
}

// get sends a GET request for a path below /v2/.
func (r *repository) get(ctx context.Context, path string, header http.Header) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+r.repo.RegistryStr()+"/v2/"+path, nil) // see schemeTransport
	if err != nil {
		return nil, err
	}
	req.Header = header
	return (&http.Client{Transport: r.client}).Do(req)
}

// fetchManifest returns a manifest or an index. Its MediaType is of no use: servers add parameters, or send a generic
// one. [manifestType] has the real one.
func (r *repository) fetchManifest(ctx context.Context, ref name.Reference) (desc *remote.Descriptor, err error) {
	err = r.retry(ctx, func() (err error) {
		desc, err = remote.Get(ref, r.options(ctx)...)
		return err
	})
	switch {
	case err != nil:
		return nil, err
	case len(desc.Manifest) > maxManifest:
		return nil, errTooLarge
	case manifestType(desc.Manifest).IsSchema1():
		return nil, errors.New("the image has Docker's manifest schema 1, which engines no longer support: build and push it again")
	}
	return desc, nil
}

// remoteBlobs is the blobReader of a repository, for one operation.
type remoteBlobs struct {
	ctx  context.Context
	from *repository
}

func (b remoteBlobs) readManifest(d v1.Descriptor) ([]byte, error) {
	desc, err := b.from.fetchManifest(b.ctx, b.from.repo.Digest(d.Digest.String()))
	if err != nil {
		return nil, err
	}
	return desc.Manifest, nil
}

func (b remoteBlobs) readConfig(d v1.Descriptor) (config []byte, err error) {
	if inline, _, _ := v1.SHA256(bytes.NewReader(d.Data)); inline == d.Digest { // it is in memory
		return d.Data, nil
	}
	blob, err := remote.Layer(b.from.repo.Digest(d.Digest.String()), b.from.options(b.ctx)...)
	if err != nil {
		return nil, err
	}
	err = b.from.retry(b.ctx, func() error {
		body, err := blob.Compressed() // checks the digest at its end
		if err != nil {
			return err
		}
		defer body.Close() //nolint:errcheck // it was only read
		config, err = io.ReadAll(io.LimitReader(body, maxManifest+1))
		return err
	})
	if len(config) > maxManifest {
		return nil, errTooLarge
	}
	return config, err
}
