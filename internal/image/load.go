package image

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"

	"github.com/containerd/platforms"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/moby/go-archive/compression"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"
)

const (
	dockerIndex = "manifest.json" // of `docker save`
	ociIndex    = "index.json"    // of an OCI layout
	// maxArchiveFiles limits the number of files in an archive.
	maxArchiveFiles = 10_000
	// parallelCommits limits the files of an archive that wait for the disk.
	parallelCommits = 32
	// copyBuffer is the number of bytes that are read from an archive at once.
	copyBuffer = 256 << 10
)

// savedImage is an entry of manifest.json.
type savedImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// An imageArchive holds the files that Load has read. Each is stored as a blob or
// unpacked, and known by its name in the archive.
type imageArchive struct {
	store *Store
	files map[string]v1.Descriptor
	links map[string]string
	// plain has the tar archives of compressed layers that were unpacked, by the digest of
	// the compressed ones.
	plain map[v1.Hash]v1.Descriptor
	named []*Image // the images that have got their names
	// wanted has the platforms to load, or is empty for all. skipped has the platforms of the images that were left out.
	wanted, skipped []ocispec.Platform
	// commits wait for the disk while the next files are read.
	commits errgroup.Group
}

// Load stores the images of an archive written by `docker save`, `podman save`,
// buildx or skopeo, compressed or not. It returns their names, and the IDs of
// images without a name. With wanted platforms it skips the images that are for none
// of them, and returns an error if no image is left.
func (s *Store) Load(ctx context.Context, r io.Reader, wanted ...ocispec.Platform) (loaded []string, err error) {
	plain, err := decompress(r)
	if err != nil {
		return nil, fmt.Errorf("read the archive: %w", err)
	}
	defer plain.Close() //nolint:errcheck // it was read to the end
	a := &imageArchive{store: s, wanted: wanted, files: make(map[string]v1.Descriptor), links: make(map[string]string), plain: make(map[v1.Hash]v1.Descriptor)}
	a.commits.SetLimit(parallelCommits)
	endAdding := s.beginAdding()
	err = a.read(ctx, tar.NewReader(plain))
	if err = errors.Join(err, a.commits.Wait()); err == nil {
		loaded, err = a.images()
	}
	if err == nil && len(loaded) == 0 && len(wanted) > 0 {
		err = fmt.Errorf("the archive has no image for %s, only for %s", formatPlatforms(wanted), formatPlatforms(a.skipped))
	}
	for i := 0; s.early && err == nil && i < len(a.named); i++ {
		err = s.repairWithoutRecipes(ctx, a.named[i])
	}
	endAdding()
	if err != nil {
		_, serr := s.sweep() // images that are complete have names
		return nil, fmt.Errorf("load images: %w", errors.Join(err, serr))
	}
	if len(a.plain)+len(a.skipped) > 0 {
		_, _ = s.sweep() // layers that no manifest names
	}
	return loaded, nil
}

func (a *imageArchive) read(ctx context.Context, t *tar.Reader) error {
	for {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("this is not an archive of images: %w", err)
		}
		if len(a.files)+len(a.links) >= maxArchiveFiles {
			return fmt.Errorf("the archive has more than %d files", maxArchiveFiles)
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		name := path.Clean(h.Name)
		switch h.Typeflag {
		case tar.TypeReg:
			if err := a.add(name, contextReader{ctx, t}); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		case tar.TypeSymlink: // older engines use links for a layer that several images share
			a.links[name] = path.Join(path.Dir(name), h.Linkname)
		case tar.TypeLink:
			a.links[name] = path.Clean(h.Linkname)
		}
	}
}

// A contextReader fails when its context has ended.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c contextReader) Read(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(b)
}

// add stores a file of the archive.
func (a *imageArchive) add(name string, r io.Reader) error {
	s, file := a.store, bufio.NewReaderSize(r, tarBlock)
	if named, err := v1.NewHash("sha256:" + path.Base(name)); err == nil && s.early {
		if kind, _ := s.Kind(); s.hasIntactFiles(kind, named) {
			return a.skip(name, named, file)
		}
	}
	blob, err := s.newIngest()
	if err != nil {
		return err
	}
	in := newReceiver(blob)
	head, _ := file.Peek(tarBlock) // an error occurs again
	mediaType := layerType(head)
	mayBeLayer := isTar(head) || compression.Detect(head) != compression.None
	if s.early && mayBeLayer {
		in.unpack(!isTar(head), v1.Hash{})
	}
	if err := copyData(in, file); err != nil {
		in.abort()
		return err
	}
	d, err := in.finish()
	if err != nil {
		return err
	}
	a.files[name] = v1.Descriptor{MediaType: mediaType, Digest: d, Size: in.size}
	if l := in.layer; l != nil && !in.only {
		a.plain[d] = v1.Descriptor{MediaType: types.OCIUncompressedLayer, Digest: l.diff(), Size: l.Size}
	}
	a.commits.Go(in.commit)
	return nil
}

// skip checks a layer that the archive names by its digest, and that the store has unpacked.
func (a *imageArchive) skip(name string, want v1.Hash, r io.Reader) error {
	got, size, err := v1.SHA256(r)
	if err == nil && got != want {
		err = wrongDigest(got, want)
	}
	a.files[name] = v1.Descriptor{MediaType: types.OCIUncompressedLayer, Digest: got, Size: size}
	return err
}

// file returns the blob of a file in the archive.
func (a *imageArchive) file(name string) (v1.Descriptor, error) {
	name = path.Clean(name)
	at := name
	for range 3 {
		if d, ok := a.files[at]; ok {
			return d, nil
		}
		at = a.links[at]
	}
	return v1.Descriptor{}, fmt.Errorf("the archive has no file %s: it is not complete", name)
}

func (a *imageArchive) json(name string, v any) error {
	d, err := a.file(name)
	if err != nil {
		return err
	}
	b, err := a.store.readBlob(d.Digest)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// images adds the names of the archive's images to the store.
func (a *imageArchive) images() (loaded []string, err error) {
	var saved []savedImage
	if _, ok := a.files[dockerIndex]; ok {
		if err := a.json(dockerIndex, &saved); err != nil {
			return nil, err
		}
		for _, img := range saved {
			names, err := a.saved(img)
			if err != nil {
				return loaded, err
			}
			loaded = append(loaded, names...)
		}
		return loaded, nil
	}
	if _, ok := a.files[ociIndex]; !ok {
		return nil, fmt.Errorf("the archive has neither %s nor %s: write it with 'docker save', not 'docker export'", dockerIndex, ociIndex)
	}
	var index v1.IndexManifest
	if err := a.json(ociIndex, &index); err != nil {
		return nil, err
	}
	for _, d := range index.Manifests {
		names, err := a.fromLayout(d)
		if err != nil {
			return loaded, err
		}
		loaded = append(loaded, names...)
	}
	return loaded, nil
}

// saved stores an image written by `docker save`. It creates the manifest, which
// such archives lack. That names unpacked layers by their diff IDs, so that they need no blobs.
func (a *imageArchive) saved(img savedImage) ([]string, error) {
	config, err := a.file(img.Config)
	if err != nil {
		return nil, err
	}
	if len(a.wanted) > 0 {
		var c v1.ConfigFile
		if err := a.json(img.Config, &c); err != nil || !a.accept(configPlatform(&c)) {
			return nil, err
		}
	}
	have, err := a.store.withID(config.Digest.String())
	if err != nil {
		return nil, err
	}
	if have != nil && a.hasLayersOf(have) {
		return a.nameExisting(have, img.RepoTags)
	}
	config.MediaType = types.OCIConfigJSON
	m := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config}
	for _, name := range img.Layers {
		l, err := a.file(name)
		if err != nil {
			return nil, err
		}
		if plain, ok := a.plain[l.Digest]; ok {
			l = plain
		}
		m.Layers = append(m.Layers, l)
	}
	b, digest, err := encode(m)
	if err != nil {
		return nil, err
	}
	if err := a.store.writeBlob(b, digest); err != nil {
		return nil, err
	}
	return a.name(digest, img.RepoTags)
}

// hasLayersOf reports whether the store's image is intact after the archive was read. Its
// manifest may name other forms of the layers than the archive has.
func (a *imageArchive) hasLayersOf(img *Image) bool {
	read := make(map[v1.Hash]bool)
	for _, d := range a.files {
		read[d.Digest] = true
	}
	for _, d := range a.plain {
		read[d.Digest] = true
	}
	return !slices.ContainsFunc(img.Layers, func(l v1.Descriptor) bool { return !read[l.Digest] && !a.store.hasIntact(l.Digest) })
}

// nameExisting adds names to an image that the store has.
func (a *imageArchive) nameExisting(img *Image, names []string) ([]string, error) {
	if len(names) == 0 {
		a.named = append(a.named, img)
		return []string{img.ID}, nil
	}
	manifest, err := v1.NewHash(img.Manifest)
	if err != nil {
		return nil, err
	}
	return a.name(manifest, names)
}

// layerType returns the media type of a layer that begins with head.
func layerType(head []byte) types.MediaType {
	switch compression.Detect(head) {
	case compression.Gzip:
		return types.OCILayer
	case compression.Zstd:
		return types.OCILayerZStd
	}
	return types.OCIUncompressedLayer
}

// fromLayout stores an image of an OCI layout, whose manifest is already a blob.
func (a *imageArchive) fromLayout(d v1.Descriptor) ([]string, error) {
	names := []string{d.Annotations["io.containerd.image.name"]}
	if names[0] == "" {
		names[0] = d.Annotations["org.opencontainers.image.ref.name"]
	}
	if _, err := ParseName(names[0]); names[0] == "" || err != nil || isTag(names[0]) {
		names = nil
	}
	if d.MediaType.IsIndex() {
		chosen, err := a.fromIndex(d)
		if err != nil || chosen == nil {
			return nil, err
		}
		d = *chosen
	}
	if len(a.wanted) > 0 {
		img, err := a.store.byDigest(d.Digest.String())
		if err != nil || !a.accept(img.Platform()) {
			return nil, err
		}
	}
	return a.name(d.Digest, names)
}

// accept reports whether an image of a platform is to be loaded, and notes the platform if not.
func (a *imageArchive) accept(p ocispec.Platform) bool {
	if slices.ContainsFunc(a.wanted, func(w ocispec.Platform) bool { return platforms.OnlyStrict(w).Match(p) }) {
		return true
	}
	a.skipped = append(a.skipped, p)
	return false
}

// isTag reports whether a layout's reference consists of a tag only, as skopeo
// writes it.
func isTag(ref string) bool { return !bytes.ContainsAny([]byte(ref), ":/@") }

// fromIndex returns the image of an index that is for a wanted platform, or nil. Without
// wanted platforms it returns the one for this machine.
func (a *imageArchive) fromIndex(d v1.Descriptor) (*v1.Descriptor, error) {
	b, err := a.store.readBlob(d.Digest)
	if err != nil {
		return nil, err
	}
	images, err := newIndexWalk(storedBlobs{a.store}).images(b)
	if err != nil {
		return nil, err
	}
	complete := slices.DeleteFunc(images, func(m v1.Descriptor) bool { return !a.store.hasBlob(m.Digest) })
	if len(a.wanted) == 0 {
		if d, err = (&PullOptions{}).choose(complete); err != nil {
			return nil, fmt.Errorf("the archive: %w", err)
		}
		return &d, nil
	}
	matching := slices.DeleteFunc(complete, func(m v1.Descriptor) bool { return !a.accept(specOf(m.Platform)) })
	switch len(matching) {
	case 0:
		return nil, nil
	case 1:
		return &matching[0], nil
	}
	return nil, fmt.Errorf("a node keeps one platform of an image: choose one of %s", platformNames(matching))
}

// name checks that an image is complete and adds its names. An image without names
// is returned by its ID, and stored by its digest.
func (a *imageArchive) name(manifest v1.Hash, names []string) ([]string, error) {
	img, err := a.store.byDigest(manifest.String())
	if err != nil {
		return nil, err
	}
	for _, l := range img.Layers {
		if !a.store.hasLayer(l.Digest) {
			return nil, fmt.Errorf("the archive lacks layer %s: it is not complete", l.Digest)
		}
		if err := a.store.keepArchive(l.Digest); err != nil {
			return nil, err
		}
	}
	a.named = append(a.named, img)
	if len(names) == 0 {
		return []string{img.ID}, a.store.keep(target{Manifest: manifest.String()})
	}
	loaded := make([]string, 0, len(names))
	for _, s := range names {
		n, err := ParseName(s)
		if err != nil {
			return nil, err
		}
		if err := a.store.setReference(n.String(), target{Manifest: manifest.String()}); err != nil {
			return nil, err
		}
		loaded = append(loaded, Familiar(n.String()))
	}
	return loaded, nil
}

// keep stores an image without a name, unless it has one.
func (s *Store) keep(t target) error {
	s.mu.Lock()
	named := slices.ContainsFunc(slices.Collect(maps.Values(s.refs)), t.same)
	s.mu.Unlock()
	if named {
		return nil
	}
	return s.setReference(t.unnamed(), t)
}

// Unnamed is the repository for images without a name. Users do not see it.
const Unnamed = "localhost/unnamed"
