package image

import (
	"archive/tar"
	"bytes"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// indexOf returns an index whose entries have no platform.
func indexOf(entries ...mutate.Appendable) v1.ImageIndex {
	var index v1.ImageIndex = empty.Index
	for _, e := range entries {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: e})
	}
	return index
}

// TestIndexShapes: a pull, another node and a load find the machine's image in each index that OCI allows.
func TestIndexShapes(t *testing.T) {
	mine, other := build(t, runtime.GOARCH, layer(t, file{name: "a", text: "mine"})), build(t, "s390x", layer(t))
	attestation := must(mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "unknown", Architecture: "unknown"}))
	signature := mutate.ConfigMediaType(build(t, runtime.GOARCH), "application/vnd.example.signature")
	native := &v1.Platform{OS: "linux", Architecture: runtime.GOARCH}
	for shape, index := range map[string]v1.ImageIndex{
		"no platforms":  indexOf(attestation, signature, other, mine),
		"nested":        indexOf(indexOf(other), indexOf(indexOf(mine))),
		"nested native": mutate.AppendManifests(indexOf(other), mutate.IndexAddendum{Add: indexOf(mine), Platform: native}),
		"artifact":      mutate.AppendManifests(indexOf(other), mutate.IndexAddendum{Add: signature, Platform: native}, mutate.IndexAddendum{Add: mine, Platform: native}),
	} {
		t.Run(shape, func(t *testing.T) {
			r, s, want := newRegistry(t), open(t), must(mine.ConfigName()).String()
			ref := must(name.ParseReference(r.host + "/app:1"))
			if err := remote.WriteIndex(ref, index); err != nil {
				t.Fatal(err)
			}
			img := pull(t, s, ref.String())
			if img.ID != want || img.Digest() != must(index.Digest()).String() {
				t.Errorf("pulled %+v, want %s with the index's digest", img, want)
			}
			found, err := s.Resolve(t.Context(), ref.String(), PullOptions{Platforms: true})
			isNative := func(p ocispec.Platform) bool { return p.Architecture == runtime.GOARCH }
			if err != nil || len(found.Platforms) != 2 || !slices.ContainsFunc(found.Platforms, isNative) {
				t.Errorf("platforms %v, %v", found.Platforms, err)
			}
			must(s.sweep())
			if got, err := open(t).PullFromPeers(t.Context(), "app@"+img.Digest(), []Peer{peerOf(t, s)}, PullOptions{}); err != nil || got.ID != want {
				t.Errorf("from another node: %v, %v", got, err)
			}
			if loaded, err := open(t).Load(t.Context(), layoutOf(t, index)); err != nil || !slices.Equal(loaded, []string{want}) {
				t.Errorf("loaded %v, %v", loaded, err)
			}
		})
	}
}

func peerOf(t *testing.T, s *Store) Peer {
	return Peer{Host: "first.node:1", Transport: httptest.NewTestServer(t, s.Handler()).Client().Transport}
}

// layoutOf returns an archive with an OCI layout of one index.
func layoutOf(t *testing.T, index v1.ImageIndex) *bytes.Buffer {
	dir, archive := t.TempDir(), new(bytes.Buffer)
	must(layout.Write(dir, indexOf(index)))
	w := tar.NewWriter(archive)
	if err := errors.Join(w.AddFS(os.DirFS(dir)), w.Close()); err != nil {
		t.Fatal(err)
	}
	return archive
}

// TestContentTypes: a manifest's content tells what it is.
func TestContentTypes(t *testing.T) {
	r, mine := newRegistry(t), build(t, runtime.GOARCH, layer(t))
	ref := must(name.ParseReference(r.host + "/app:1"))
	if err := remote.WriteIndex(ref, indexOf(mine)); err != nil {
		t.Fatal(err)
	}
	for _, contentType := range []string{ocispec.MediaTypeImageIndex + "; charset=utf-8", "application/json", "text/plain", ""} {
		onNetwork(t, contentType, false, func(w http.ResponseWriter, req *http.Request) {
			answer := httptest.NewRecorder()
			r.Config.Handler.ServeHTTP(answer, req)
			w.Header()["Content-Type"] = strings.FieldsFunc(contentType, func(rune) bool { return false }) // none if it is empty
			_, _ = answer.Body.WriteTo(w)
		}, func(t *testing.T, n *testNetwork) {
			if err := n.pull(t.Context(), testRef); err != nil {
				t.Error(err)
			}
			if found, err := n.Resolve(t.Context(), testRef, PullOptions{Platforms: true}); err != nil || len(found.Platforms) != 1 {
				t.Errorf("%+v, %v", found, err)
			}
		})
	}
}
