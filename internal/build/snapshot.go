package build

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"slices"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/build/worker"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/buildcache"
)

// keyVersion changes when the same inputs come to give another layer.
const keyVersion = 1

// A snapshot is the result of an operation. It is immutable. The zero value is scratch.
type snapshot struct {
	layers []layer // the lowest first
	dir    string  // of a context or a download, which has no layers
	// fingerprint identifies the files of a context; it may be empty. While fetch is set, they are still at the client.
	fingerprint string
	fetch       func() (snapshot, error)
}

// A layer is one of the store.
type layer struct {
	blob    v1.Descriptor
	diff    v1.Hash
	created time.Time // zero for those of a base image
}

// errNeedsFiles makes an operation begin again, after the transfer of its contexts. Their files may have changed since
// their fingerprints were taken, so it has to compute its key again.
var errNeedsFiles = errors.New("the step needs the files of its context")

func (s snapshot) isRemote() bool { return s.fetch != nil }

// local returns the snapshot with its files on this machine.
func (s snapshot) local() (snapshot, error) {
	if s.isRemote() {
		return s.fetch()
	}
	return s, nil
}

func (s snapshot) diffs() []v1.Hash {
	diffs := make([]v1.Hash, len(s.layers))
	for i, l := range s.layers {
		diffs[i] = l.diff
	}
	return diffs
}

// image returns an image that has only the layers.
func (s snapshot) image() *image.Image {
	img := &image.Image{Manifest: "build:" + keyOf(s.diffs()), Config: &v1.ConfigFile{RootFS: v1.RootFS{DiffIDs: s.diffs()}}}
	for _, l := range s.layers {
		img.Layers = append(img.Layers, l.blob)
	}
	return img
}

// treeOf unpacks the layers of a snapshot if that is needed, and returns their directories.
func (j *Job) treeOf(s snapshot) (worker.Tree, error) {
	s, err := s.local()
	if err != nil {
		return worker.Tree{}, err
	}
	store, img := j.builder.cfg.Store, s.image()
	dirs, release, err := store.Unpack(j.ctx, img)
	if err != nil {
		return worker.Tree{}, err
	}
	release() // the store removes nothing during a build
	return worker.Tree{Layers: dirs, Dir: s.dir}, store.Check(j.ctx, img)
}

// keyOf returns a key of the cache.
func keyOf(parts ...any) string {
	h := sha256.New()
	_ = json.NewEncoder(h).Encode(append(parts, keyVersion)) // all parts are plain data
	return hex.EncodeToString(h.Sum(nil))
}

// cached returns base with the layer that the cache has for a key. If it has none, write writes the layer. Builds that
// need the same layer at once write it once.
func (j *Job) cached(o *operation, base snapshot, key string, write func(io.Writer) error) (snapshot, error) {
	release, err := j.builder.turns.take(j.ctx, key)
	if err != nil {
		return snapshot{}, err
	}
	defer release()
	e, found := j.builder.cache.Get(key)
	blob, stored := j.store.Layer(e.Layer, e.Size)
	isFresh := e.Created.After(j.began) && e.Created.Before(time.Now())
	hit := found && stored && (!o.noCache || isFresh)
	if !hit && slices.ContainsFunc(o.inputs, snapshot.isRemote) {
		return snapshot{}, errNeedsFiles
	}
	o.vertex.state.Cached = hit
	if !hit {
		o.vertex.start()
		if blob, err = j.store.AddLayer(write); err != nil {
			return snapshot{}, err
		}
		e = buildcache.Entry{Key: key, Description: o.vertex.state.Name, Created: time.Now().UTC(), Layer: blob.Digest.Hex, Size: blob.Size}
		j.replaced.CompareAndSwap(false, found)
		if err := j.remember(e); err != nil {
			return snapshot{}, err
		}
	}
	return snapshot{layers: append(slices.Clone(base.layers), layer{blob, blob.Digest, e.Created})}, nil
}

func (j *Job) remember(e buildcache.Entry) error {
	j.added.Store(true)
	return j.builder.cache.Put(e)
}

// sum identifies some files of a snapshot. The cache has the sums of layers, which never change, and of contexts by their
// fingerprints.
func (j *Job) sum(s snapshot, files worker.Selector) (worker.Sum, error) {
	if s.dir != "" && s.fingerprint == "" {
		return j.readSum(s, files)
	}
	key := keyOf("sum", s.diffs(), s.fingerprint, files)
	if e, ok := j.builder.cache.Get(key); ok {
		return worker.Sum{Digest: e.Digest, Path: e.Path}, nil
	}
	sum, err := j.readSum(s, files)
	if err != nil {
		return sum, err
	}
	return sum, j.remember(buildcache.Entry{Key: key, Created: time.Now().UTC(), Digest: sum.Digest, Path: sum.Path})
}

func (j *Job) readSum(s snapshot, files worker.Selector) (sum worker.Sum, err error) {
	if s.isRemote() {
		return sum, errNeedsFiles
	}
	if s.dir != "" {
		if sum, err = files.Sum(s.dir, false); !errors.Is(err, fs.ErrPermission) { // an unchanged build needs no worker
			return sum, err
		}
	}
	tree, err := j.treeOf(s)
	if err != nil {
		return sum, err
	}
	var answer bytes.Buffer
	if err := j.work(worker.Request{Digest: &worker.Digest{Tree: tree, Selector: files}}, &answer); err != nil {
		return sum, err
	}
	err = json.Unmarshal(answer.Bytes(), &sum)
	return sum, err
}
