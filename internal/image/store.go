package image

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	dirBlobs       = "blobs/sha256"
	dirLayers      = "layers"
	dirRecipes     = "recipes"
	dirIngest      = "ingest"
	fileReferences = "references.json"

	// maxManifest limits manifests and configurations, which are read into memory,
	// in bytes. Registries allow 4 MiB.
	maxManifest = 8 << 20
)

// A Store is a directory with images.
type Store struct {
	dir        string
	unpacked   string // has the layers, their recipes and the cache mounts; dir, except after OpenCache
	registries Registries
	transport  http.RoundTripper
	trusting   systemTransport // made from transport
	shared     *sharing        // nil: no other process uses dir
	lostNames  bool            // the references were damaged when the store was opened

	mu    sync.Mutex
	refs  map[string]target // by complete name
	inUse map[string]*use   // images of containers and running operations, by the manifest's digest

	loading  sync.RWMutex // read-locked while blobs without a reference are added
	sweeping sync.Mutex   // held during a sweep
	sweepDue atomic.Bool  // a sweep waits for the readers of loading
	naming   sync.Mutex   // held while a layer and its recipe get their names

	users Users // nil: containers have one user
	kind  func() (Kind, error)
	early bool // unpack layers as they arrive

	downloads flights  // by digest
	received  sync.Map // the state of each running download, a Progress by v1.Hash
	unpacking flights  // by diff ID
	checking  flights  // by diff ID
	checked   sync.Map // when Check found each layer intact, a time.Time by diff ID

	unreachable hostMemory // registries
}

// A target is the image to which a name refers.
type target struct {
	Manifest string    `json:"manifest"`        // digest for this machine's platform
	Index    string    `json:"index,omitempty"` // digest, if the image is for several platforms
	Since    time.Time `json:"since"`           // when the name was given to this image
}

// Open opens the store in dir and creates it if necessary. It tries
// [Store.RemoveLeftovers], and ignores its error.
func Open(dir string, registries Registries) (*Store, error) {
	return openStore(dir, dir, registries, nil)
}

// CheckOpen returns the error with which [Open] would refuse the names of a store's images. It changes nothing.
func CheckOpen(dir string) error {
	_, err := (&Store{dir: dir}).readReferences()
	if errors.As(err, new(*json.SyntaxError)) { // Open repairs that
		return nil
	}
	return err
}

func openStore(dir, unpacked string, registries Registries, shared *sharing) (_ *Store, err error) {
	s := &Store{
		dir: dir, unpacked: unpacked, registries: registries, transport: registries.Transport,
		shared: shared, inUse: make(map[string]*use),
	}
	for _, d := range []string{dirBlobs, dirLayers, dirIngest, OneUser.recipes(), ManyUsers.recipes(), Copied.recipes()} {
		if err := os.MkdirAll(s.path(d), 0o700); err != nil {
			return nil, fmt.Errorf("make the image store: %w", err)
		}
	}
	s.kind = sync.OnceValues(s.tryKinds)
	if s.transport == nil {
		s.transport = newTransport()
	}
	if s.refs, err = s.readReferences(); errors.As(err, new(*json.SyntaxError)) {
		s.refs, err = s.recoverReferences()
	}
	if err != nil {
		return nil, err
	}
	_ = s.removeTemporary() // files of subordinate IDs need SetUsers first
	reserve.Fill(dir)
	return s, nil
}

func (s *Store) path(elem ...string) string {
	name := filepath.Join(elem...)
	if strings.HasPrefix(name, dirLayers) || strings.HasPrefix(name, dirRecipes) || strings.HasPrefix(name, tryPrefix) {
		return filepath.Join(s.unpacked, name)
	}
	return filepath.Join(s.dir, name)
}

// owns reports whether the store may delete one of its paths.
func (s *Store) owns(path string) bool {
	return statedir.Images.Owns(s.dir, path) || statedir.Images.Owns(s.unpacked, path)
}

func (s *Store) blobPath(d v1.Hash) string { return s.path(dirBlobs, d.Hex) }

// setReference makes name refer to r, and saves the references. An image that loses its
// last name stays in the store without one, as in Docker.
func (s *Store) setReference(name string, r target) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, had := s.refs[name]
	r.Since = time.Now().UTC()
	if had && old.same(r) {
		return nil
	}
	before := maps.Clone(s.refs)
	delete(s.refs, r.unnamed())
	s.refs[name] = r
	if had && !slices.ContainsFunc(slices.Collect(maps.Values(s.refs)), old.same) {
		s.refs[old.unnamed()] = old
	}
	if err := s.saveReferencesLocked(); err != nil {
		s.refs = before
		return err
	}
	return nil
}

func (t target) same(other target) bool {
	return t.Manifest == other.Manifest && t.Index == other.Index
}

// unnamed returns the reference to an image without a name.
func (t target) unnamed() string { return Unnamed + "@" + cmp.Or(t.Index, t.Manifest) }

// saveReferencesLocked writes the file with the references.
func (s *Store) saveReferencesLocked() error {
	if s.shared != nil {
		return s.mergeReferencesLocked()
	}
	return s.writeReferences(s.refs)
}

func (s *Store) writeReferences(refs map[string]target) error {
	b, err := json.MarshalIndent(refs, "", "\t")
	if err != nil {
		return err
	}
	err = atomicfile.Write(s.path(fileReferences), b)
	if atomicfile.IsDiskFull(err) { // else no image could be removed
		reserve.Release(s.dir)
		err = atomicfile.Write(s.path(fileReferences), b)
		reserve.Fill(s.dir)
	}
	if err != nil {
		return fmt.Errorf("store the names of images: %w", err)
	}
	return nil
}

// A use counts the users of an image.
type use struct {
	*Image
	users int
}

// Hold protects an image from being removed until release is called, for example
// while a container uses it. The last release of an image that was removed by force removes its files.
func (s *Store) Hold(img *Image) (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inUse[img.Manifest] == nil {
		s.inUse[img.Manifest] = &use{Image: img}
	}
	s.inUse[img.Manifest].users++
	return sync.OnceFunc(func() {
		if s.dropUser(img) {
			_, _ = s.sweep() // Leftovers counts what stays
		}
	})
}

// dropUser ends one use of an image, and reports whether that was the last use of an image that has been removed.
func (s *Store) dropUser(img *Image) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if u := s.inUse[img.Manifest]; u.users > 1 {
		u.users--
		return false
	}
	delete(s.inUse, img.Manifest)
	return !slices.ContainsFunc(slices.Collect(maps.Values(s.refs)), func(t target) bool { return t.Manifest == img.Manifest })
}

// List returns all images that can be used, the newest first. An image with several names
// occurs once.
func (s *Store) List() ([]*Image, error) { return s.list("") }

// list returns all images that can be used, or the one with a manifest if that is not empty.
func (s *Store) list(manifest string) ([]*Image, error) {
	found := make(map[string]*Image)
	s.mu.Lock()
	refs := maps.Clone(s.refs)
	s.mu.Unlock()
	if manifest != "" {
		maps.DeleteFunc(refs, func(_ string, t target) bool { return t.Manifest != manifest })
	}
	for name, r := range refs {
		img := found[r.Manifest]
		if img == nil {
			var err error
			if img, err = s.byDigest(r.Manifest); errors.Is(err, errBroken) {
				continue
			} else if err != nil {
				return nil, fmt.Errorf("%s: %w", Familiar(name), err)
			}
			found[r.Manifest] = img
		}
		img.Names = append(img.Names, name)
		if r.Index != "" && !slices.Contains(img.Indexes, r.Index) {
			img.Indexes = append(img.Indexes, r.Index)
		}
	}
	images := slices.Collect(maps.Values(found))
	for _, img := range images {
		slices.Sort(img.Names)
		slices.Sort(img.Indexes)
	}
	slices.SortFunc(images, func(a, b *Image) int {
		if c := b.Created().Compare(a.Created()); c != 0 {
			return c
		}
		return cmp.Or(strings.Compare(a.ID, b.ID), strings.Compare(a.Manifest, b.Manifest))
	})
	return images, nil
}

// ErrNotFound is returned if the store does not have the image.
var ErrNotFound = errors.New("No such image") //nolint:staticcheck // Docker's message

// Get returns an image by its name, by NAME@DIGEST, by its ID or by the beginning
// of the ID.
func (s *Store) Get(name string) (*Image, error) {
	manifest := "" // any
	if n, err := ParseName(name); err == nil && n.Digest == "" {
		s.mu.Lock()
		manifest = s.refs[n.String()].Manifest
		s.mu.Unlock()
	}
	images, err := s.list(manifest)
	if err != nil {
		return nil, err
	}
	if img := findByName(images, name); img != nil {
		return img, nil
	}
	img, err := findByID(images, name)
	if errors.Is(err, ErrNotFound) && manifest != "" {
		if _, cause := s.byDigest(manifest); cause != nil {
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	return img, err
}

func findByName(images []*Image, name string) *Image {
	n, err := ParseName(name)
	if err != nil {
		return nil
	}
	for _, img := range images {
		switch {
		case n.Digest != "" && img.hasDigest(n.Digest):
			return img
		case n.Digest == "" && slices.Contains(img.Names, n.String()):
			return img
		}
	}
	return nil
}

// findByID returns the image whose ID begins with id. As in Docker, id can have any
// length.
func findByID(images []*Image, id string) (*Image, error) {
	hex := strings.TrimPrefix(id, "sha256:")
	if hex == "" || strings.Trim(hex, "0123456789abcdef") != "" {
		return nil, fmt.Errorf("%w: %s", ErrNotFound, id)
	}
	var found *Image
	for _, img := range images {
		if !strings.HasPrefix(strings.TrimPrefix(img.ID, "sha256:"), hex) {
			continue
		}
		if found != nil && found.ID == img.ID {
			continue // the same image with another manifest, as after a registry has compressed it again
		}
		if found != nil {
			return nil, fmt.Errorf("%s is a prefix of several image IDs: use more digits", id)
		}
		found = img
	}
	if found == nil {
		return nil, fmt.Errorf("%w: %s", ErrNotFound, id)
	}
	return found, nil
}

// withID returns the image with this ID, nil if there is none.
func (s *Store) withID(id string) (*Image, error) {
	images, err := s.List()
	i := slices.IndexFunc(images, func(img *Image) bool { return img.ID == id })
	if i < 0 {
		return nil, err
	}
	return images[i], nil
}

// Tag gives an image another name. If the name belonged to another image, it now
// refers to this one.
func (s *Store) Tag(image, name string) error {
	img, err := s.Get(image)
	if err != nil {
		return err
	}
	n, err := ParseName(name)
	if err != nil {
		return err
	}
	if n.Digest != "" {
		return fmt.Errorf("%s: a new name cannot contain a digest: leave out the part from @ on", name)
	}
	ref := target{Manifest: img.Manifest}
	if len(img.Indexes) > 0 {
		ref.Index = img.Indexes[0]
	}
	return s.setReference(n.String(), ref)
}
