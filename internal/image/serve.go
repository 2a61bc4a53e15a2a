package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// sharedRepository is the name of the only repository that a store serves. Requests
// contain a digest, so the repository's name does not matter.
const sharedRepository = "shared"

// namesPath is the path at which a store returns the digest for a name.
const namesPath = "/names"

// Handler serves the store's images to other nodes with the protocol of registries,
// read-only and by digest, and the digests for names. The caller must check who may access it.
func (s *Store) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v2/{$}", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	mux.HandleFunc("GET /v2/"+sharedRepository+"/manifests/{digest}", s.serveManifest)
	mux.HandleFunc("GET /v2/"+sharedRepository+"/blobs/{digest}", s.serveBlob)
	mux.HandleFunc("GET "+namesPath, s.serveName)
	return mux
}

func (s *Store) serveManifest(w http.ResponseWriter, r *http.Request) {
	d, err := v1.NewHash(r.PathValue("digest"))
	if err != nil || !s.hasBlob(d) {
		http.Error(w, "no such manifest", http.StatusNotFound)
		return
	}
	b, err := s.readBlob(d)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", string(manifestType(b)))
	w.Header().Set("Docker-Content-Digest", d.String())
	_, _ = w.Write(b)
}

// manifestType distinguishes manifests from indexes. In OCI's format the media type
// is optional.
func manifestType(b []byte) types.MediaType {
	var m struct {
		SchemaVersion int               `json:"schemaVersion"`
		MediaType     types.MediaType   `json:"mediaType"`
		Manifests     []json.RawMessage `json:"manifests"`
	}
	_ = json.Unmarshal(b, &m) // the receiver will refuse invalid JSON
	switch {
	case m.SchemaVersion == 1:
		return types.DockerManifestSchema1
	case m.MediaType != "":
		return m.MediaType
	case m.Manifests != nil:
		return types.OCIImageIndex
	}
	return types.OCIManifestSchema1
}

func (s *Store) serveBlob(w http.ResponseWriter, r *http.Request) {
	d, err := v1.NewHash(r.PathValue("digest"))
	if err != nil || !s.hasLayer(d) {
		http.Error(w, "no such blob", http.StatusNotFound)
		return
	}
	f, _, err := s.openBlob(d)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer f.Close() //nolint:errcheck // it was only read
	w.Header().Set("Content-Type", "application/octet-stream")
	http.ServeContent(w, r, "", time.Time{}, f) // supports ranges
}

// A Peer is another node that may have an image. Its transport must authenticate
// the node. Host is only used in names and messages.
type Peer struct {
	Host      string // a name with a dot, and a port
	Transport http.RoundTripper
}

// ErrNoPeer means that no other node has an image.
var ErrNoPeer = errors.New("no other node of the swarm has the image")

// PullPinned pulls an image by its digest, from the first peer that has it, or else
// from its registry. Peers need not be trusted, because all data is checked against
// the digest.
func (s *Store) PullPinned(ctx context.Context, image string, peers []Peer, o PullOptions) (*Image, error) {
	img, err := s.PullFromPeers(ctx, image, peers, o)
	if !errors.Is(err, ErrNoPeer) {
		return img, err
	}
	img, err = s.Pull(ctx, image, o)
	if err != nil && len(peers) > 0 {
		return nil, fmt.Errorf("%w; %w", ErrNoPeer, err)
	}
	return img, err
}

// PullFromPeers is like PullPinned, without the registry.
func (s *Store) PullFromPeers(ctx context.Context, image string, peers []Peer, o PullOptions) (*Image, error) {
	n, err := ParseName(image)
	if err != nil {
		return nil, err
	}
	if n.Digest == "" {
		return nil, fmt.Errorf("%s is not pinned by a digest", image)
	}
	o.Auth = &authn.AuthConfig{}
	for _, p := range peers {
		repo, err := name.NewRepository(p.Host + "/" + sharedRepository)
		if err != nil {
			return nil, fmt.Errorf("node %s: %w", p.Host, err)
		}
		if img, err := s.pullFrom(ctx, source{repo: repo, peer: p.Transport}, n, &o); err == nil {
			return img, nil
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return nil, ErrNoPeer
}
