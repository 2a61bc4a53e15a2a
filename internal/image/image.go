package image

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// An Image is an image of a store. Later changes of the store do not affect it.
type Image struct {
	ID       string   // digest of the configuration, Docker's image ID
	Manifest string   // digest of the manifest for this machine's platform
	Indexes  []string // digests of the indexes through which it was found, if it is for several platforms
	Names    []string // in full, sorted
	Config   *v1.ConfigFile
	// StartInterval is that of the health check, which Config lacks; 0: the default.
	StartInterval time.Duration
	Layers        []v1.Descriptor // as downloaded, the lowest first
	// Base is the digest of the manifest of the image to which [Store.AddLayer] has added a
	// layer; empty if that is unknown.
	Base string
}

// Created returns the time when the image was built, zero if it is unknown.
func (i *Image) Created() time.Time { return i.Config.Created.Time }

// Digest returns the digest by which the image is pinned. That is the digest of the registry's index, which covers all
// platforms.
func (i *Image) Digest() string {
	if len(i.Indexes) > 0 {
		return i.Indexes[0]
	}
	return i.Manifest
}

func (i *Image) hasDigest(d string) bool { return i.Manifest == d || slices.Contains(i.Indexes, d) }

// Size returns the total size of its layers in bytes, as downloaded.
func (i *Image) Size() (n int64) {
	for _, l := range i.Layers {
		n += l.Size
	}
	return n
}

// ByManifest returns an image by the digest of its manifest, even if no name refers to
// it any more. The caller must make sure that it is in use, for example by a container.
func (s *Store) ByManifest(digest string) (*Image, error) { return s.byDigest(digest) }

// byDigest returns the image with this manifest. The error is errBroken if the store has
// it, but it cannot be used.
func (s *Store) byDigest(digest string) (*Image, error) {
	h, err := v1.NewHash(digest)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBroken, err)
	}
	raw, err := s.readBlob(h)
	if err != nil {
		return nil, err
	}
	m, err := parseManifest(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: manifest %s: %w", errBroken, digest, err)
	}
	config, err := s.readBlob(m.Config.Digest)
	if err != nil {
		return nil, err
	}
	img, err := newImage(h, m, config)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBroken, err)
	}
	return img, nil
}

// newImage returns the image with a manifest and a configuration, if they fit together.
func newImage(digest v1.Hash, m *v1.Manifest, config []byte) (*Image, error) {
	img := &Image{ID: m.Config.Digest.String(), Manifest: digest.String(), Layers: m.Layers, StartInterval: startInterval(config), Base: m.Annotations[baseAnnotation]}
	var err error
	if img.Config, err = parseConfig(config); err != nil {
		return nil, fmt.Errorf("configuration %s: %w", img.ID, err)
	}
	diffs := img.Config.RootFS.DiffIDs
	if len(diffs) != len(m.Layers) {
		return nil, fmt.Errorf("image %s has %d layers, but its configuration lists %d", img.ID, len(m.Layers), len(diffs))
	}
	if slices.Contains(diffs, v1.Hash{}) {
		return nil, fmt.Errorf("configuration %s has an empty diff ID", img.ID)
	}
	return img, nil
}

// baseAnnotation is OCI's annotation for the digest of an image's base.
const baseAnnotation = "org.opencontainers.image.base.digest"

// parseManifest parses and checks the manifest of an image.
func parseManifest(raw []byte) (*v1.Manifest, error) {
	if len(raw) > maxManifest {
		return nil, errTooLarge
	}
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, err
	}
	if m.Config.Digest == (v1.Hash{}) || slices.ContainsFunc(m.Layers, func(l v1.Descriptor) bool { return l.Digest == (v1.Hash{}) }) {
		return nil, errors.New("not an image manifest: the digest of the configuration or of a layer is missing")
	}
	if m.Config.Size < 0 || m.Config.Size > maxManifest {
		return nil, errTooLarge
	}
	return m, nil
}

func startInterval(config []byte) time.Duration {
	var c struct {
		Config struct {
			Healthcheck struct{ StartInterval time.Duration }
		}
	}
	_ = json.Unmarshal(config, &c) // parseConfig has reported errors
	return c.Config.Healthcheck.StartInterval
}

func parseConfig(b []byte) (*v1.ConfigFile, error) {
	c, err := v1.ParseConfigFile(bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	if c.RootFS.Type != "" && c.RootFS.Type != "layers" {
		return nil, fmt.Errorf("unknown kind of root file system %q", c.RootFS.Type)
	}
	return c, nil
}

var (
	// errBroken means that the store has lost a part of an image, or that an earlier
	// version has stored one that cannot be used.
	errBroken = errors.New("the stored image is damaged, pull or load it again")
	// errTooLarge is returned before more than the limit is in memory.
	errTooLarge = fmt.Errorf("a manifest or configuration has more than %d MiB", maxManifest>>20)
)

// readBlob returns the contents of a small blob.
func (s *Store) readBlob(d v1.Hash) ([]byte, error) {
	f, err := os.Open(s.blobPath(d))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: blob %s is missing", errBroken, d)
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxManifest+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxManifest {
		return nil, fmt.Errorf("%w: blob %s: %w", errBroken, d, errTooLarge)
	}
	if got, _, _ := v1.SHA256(bytes.NewReader(b)); got != d { // it is in memory
		return nil, fmt.Errorf("%w: blob %s: %w", errBroken, d, errChanged)
	}
	return b, nil
}

// Runnable returns an error if this machine cannot execute the image's programs.
func (i *Image) Runnable() error {
	c := i.Config
	otherOS := c.OS != "" && c.OS != "linux"
	otherCPU := c.Architecture != "" && c.Architecture != runtime.GOARCH
	if otherOS || otherCPU {
		return fmt.Errorf("image is for %s/%s, and this machine is linux/%s: pull the image for that platform", c.OS, c.Architecture, runtime.GOARCH)
	}
	return nil
}

// encode returns v as canonical JSON, so that equal contents have equal digests.
func encode(v any) ([]byte, v1.Hash, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, v1.Hash{}, err
	}
	h, _, err := v1.SHA256(bytes.NewReader(b))
	return b, h, err
}
