package image

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	reference "github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"
)

// remains returns the files in a store that belong to no listed image.
func remains(t *testing.T, s *Store) []string {
	t.Helper()
	blobs, layers, err := s.reachable()
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, dir := range []string{dirBlobs, dirLayers, dirIngest, OneUser.recipes()} {
		entries, err := os.ReadDir(s.path(dir))
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if dir == dirBlobs && blobs[e.Name()] || (dir == dirLayers || dir == OneUser.recipes()) && layers[e.Name()] {
				continue
			}
			found = append(found, filepath.Join(dir, e.Name()))
		}
	}
	return found
}

// If a registry fails temporarily while it sends a layer, the pull only takes longer.
func TestLayerErrors(t *testing.T) {
	r, s := newRegistry(t), open(t)
	l := layer(t, file{name: "a", text: "a"})
	ref := r.push(t, "app:1", build(t, PullOptions{}.arch(), l))
	digest, _ := l.Digest()
	var code, times atomic.Int32
	r.answer(func(w http.ResponseWriter, req *http.Request) bool {
		if !strings.HasSuffix(req.URL.Path, digest.String()) || times.Add(-1) < 0 {
			return false
		}
		w.WriteHeader(int(code.Load()))
		return true
	})
	code.Store(http.StatusNotFound)
	times.Store(100)
	if _, err := s.Pull(t.Context(), ref, PullOptions{}); err == nil || !strings.Contains(err.Error(), "404") {
		t.Errorf("a layer that the registry lacks: %v", err)
	}
	if images, err := s.List(); err != nil || len(images) > 0 {
		t.Errorf("the failed pull leaves %v, %v", images, err)
	}
	code.Store(http.StatusInternalServerError)
	times.Store(2)
	pull(t, s, ref)
	if left := remains(t, s); len(left) > 0 {
		t.Errorf("the pulls leave %q", left)
	}
}

// TestLostBlob: an image that lacks a part does not affect the others.
func TestLostBlob(t *testing.T) {
	r, s := newRegistry(t), open(t)
	broken := pull(t, s, r.push(t, "broken:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"}))))
	whole := pull(t, s, r.push(t, "whole:1", build(t, PullOptions{}.arch(), layer(t, file{name: "b", text: "b"}))))
	if err := os.Remove(s.path(dirBlobs, strings.TrimPrefix(broken.ID, "sha256:"))); err != nil {
		t.Fatal(err)
	}
	if images, err := s.List(); err != nil || len(images) != 1 || images[0].ID != whole.ID {
		t.Errorf("images %v, %v; want the other one", images, err)
	}
	if _, _, err := s.Prune(func(*Image) bool { return false }); err != nil {
		t.Error(err)
	}
	if again := pull(t, s, broken.Names[0]); again.ID != broken.ID {
		t.Errorf("pulled %s, want %s", again.ID, broken.ID)
	}
}

// TestGetReadsOneImage: a name leads to its image without a look at the others, of which one
// may be damaged.
func TestGetReadsOneImage(t *testing.T) {
	r, s := newRegistry(t), open(t)
	other := pull(t, s, r.push(t, "other:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"}))))
	img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "b", text: "b"}))))
	if err := os.WriteFile(s.path(dirBlobs, strings.TrimPrefix(other.ID, "sha256:")), []byte("nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Get(img.Names[0]); err != nil || got.ID != img.ID {
		t.Errorf("%v, %v", got, err)
	}
}

// TestLostBlobInUse: Prune keeps the layers of a container whose image lacks a part.
func TestLostBlobInUse(t *testing.T) {
	r, s := newRegistry(t), open(t)
	img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"}))))
	layers, release, err := s.Unpack(t.Context(), img)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	if err := os.Remove(s.path(dirBlobs, strings.TrimPrefix(img.ID, "sha256:"))); err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.Prune(func(*Image) bool { return true }); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(layers[0]); err != nil {
		t.Error(err)
	}
}

// TestPruneDuringUnpack: a layer is removed neither before nor after it is complete.
func TestPruneDuringUnpack(t *testing.T) {
	r, s := newRegistry(t), open(t)
	img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"}))))
	partial := s.path(dirLayers, img.Config.RootFS.DiffIDs[0].Hex+partialSuffix)
	if err := os.Mkdir(partial, 0o755); err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.Prune(func(*Image) bool { return false }); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(partial); err != nil {
		t.Error(err)
	}
}

// TestFullDisk runs in a mount namespace of its own, with the store on a file system of 4 MiB.
func TestFullDisk(t *testing.T) {
	const inside = "OVND_TEST_FULL_DISK"
	if os.Getenv(inside) == "" {
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestFullDisk$", "-test.v")
		cmd.Env = append(os.Environ(), inside+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
			UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	dir := t.TempDir()
	if err := errors.Join(unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""), unix.Mount("tmpfs", dir, "tmpfs", 0, "size=4m")); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()
	s, err := Open(dir, Registries{Transport: thisMachine()})
	if err != nil {
		t.Fatal(err)
	}
	r := newRegistry(t)
	arch := PullOptions{}.arch()
	small := pull(t, s, r.push(t, "small:1", build(t, arch, layer(t, file{name: "a", text: "small"}))))
	noise := make([]byte, 3<<20)
	_, _ = rand.Read(noise) // it never fails
	random := hex.EncodeToString(noise)
	for name, ref := range map[string]string{
		"a large layer": r.push(t, "large:1", build(t, arch, layer(t, file{name: "a", text: random + random}))),
		// Its blob is small.
		"a layer that grows": r.push(t, "grows:1", build(t, arch, layer(t, file{name: "d/", kind: tar.TypeDir, mode: 0o555}, file{name: "d/a", text: strings.Repeat("0", 8<<20)}))),
	} {
		img, err := s.Pull(t.Context(), ref, PullOptions{})
		if err == nil {
			_, _, err = s.Unpack(t.Context(), img)
		}
		if err == nil || !errors.Is(err, unix.ENOSPC) && !strings.Contains(err.Error(), "free disk space") {
			t.Errorf("%s: %v", name, err)
		}
		if left := remains(t, s); len(left) > 0 {
			t.Errorf("%s leaves %q", name, left)
		}
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	if err := w.WriteHeader(&tar.Header{Name: "blob", Size: int64(len(random)), Mode: 0o600}); err != nil {
		t.Fatal(err)
	}
	_, _ = w.Write([]byte(random))
	_ = w.Close() // in memory
	if _, err := s.Load(t.Context(), &archive); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("load: %v", err)
	}
	if left := remains(t, s); len(left) > 0 {
		t.Errorf("load leaves %q", left)
	}
	dirs, release, err := s.Unpack(t.Context(), small)
	if err != nil {
		t.Fatalf("the image that was there before: %v", err)
	}
	defer release()
	if b, err := os.ReadFile(filepath.Join(dirs[0], "a")); err != nil || string(b) != "small" {
		t.Errorf("it has %q, %v", b, err)
	}
}

// A layer may delete a directory of lower layers, and add a file with its name.
func TestDirWhiteout(t *testing.T) {
	r, s := newRegistry(t), open(t)
	img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(),
		layer(t, file{name: "gone/", kind: tar.TypeDir, mode: 0o755}, file{name: "gone/a", text: "a"}, file{name: "file/", kind: tar.TypeDir, mode: 0o755}, file{name: "file/a", text: "a"}),
		layer(t, file{name: ".wh.gone"}, file{name: ".wh.file"}, file{name: "file", text: "now a file"}))))
	dirs, release, err := s.Unpack(t.Context(), img)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	var st unix.Stat_t
	if err := unix.Lstat(filepath.Join(dirs[0], "gone"), &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR || st.Rdev != 0 {
		t.Errorf("a deleted directory is mode %o, device %d, %v: want the overlay's whiteout", st.Mode, st.Rdev, err)
	}
	if b, err := os.ReadFile(filepath.Join(dirs[0], "file")); err != nil || string(b) != "now a file" {
		t.Errorf("a file in place of a directory: %q, %v", b, err)
	}
}

// TestRepeatedLayer: builders write the same empty layer for each step that changes no
// files. An overlay needs each directory once.
func TestRepeatedLayer(t *testing.T) {
	r, s := newRegistry(t), open(t)
	first, second := layer(t, file{name: "a", text: "first"}), layer(t, file{name: "a", text: "second"})
	img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(), first, second, layer(t), first, layer(t))))
	dirs, release, err := s.Unpack(t.Context(), img)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	if len(dirs) != 3 {
		t.Fatalf("3 different layers have the directories %q", dirs)
	}
	if b, err := os.ReadFile(filepath.Join(dirs[1], "a")); err != nil || string(b) != "first" {
		t.Errorf("the upper file is %q, %v", b, err)
	}
}

// A rawManifest is a manifest that the registry library would not write.
type rawManifest []byte

func (m rawManifest) RawManifest() ([]byte, error)        { return m, nil }
func (m rawManifest) MediaType() (types.MediaType, error) { return types.OCIManifestSchema1, nil }

// TestMalformedImages: a pull refuses them, and the store works although an earlier
// version has stored them.
func TestMalformedImages(t *testing.T) {
	r, s := newRegistry(t), open(t)
	good := pull(t, s, r.push(t, "good:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"}))))
	const head = `{"architecture":"amd64","os":"linux","rootfs":{"type":"layers"`
	layers := `"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar+gzip","size":1,"digest":"` + good.Layers[0].Digest.String() + `"}]`
	for name, c := range map[string]struct{ config, layers, want string }{
		"no-diff-ids":   {head + `}}`, layers, "1 layers, but its configuration lists 0"},
		"empty-diff-id": {head + `,"diff_ids":[""]}}`, layers, "sha"},
		"no-digest":     {head + `,"diff_ids":["` + good.Layers[0].Digest.String() + `"]}}`, `"layers":[{}]`, "digest"},
		"text":          {"text", layers, "configuration"},
		"large":         {head + `},"x":"` + strings.Repeat("x", maxManifest) + `"}`, `"layers":[]`, "8 MiB"},
	} {
		ref, err := reference.ParseReference(r.host + "/" + name + ":1")
		if err != nil {
			t.Fatal(err)
		}
		config := static.NewLayer([]byte(c.config), types.OCIConfigJSON)
		digest, _ := config.Digest()
		manifest := fmt.Appendf(nil, `{"schemaVersion":2,"config":{"size":%d,"digest":"%s"},%s}`, len(c.config), digest, c.layers)
		if err := errors.Join(remote.WriteLayer(ref.Context(), config), remote.Put(ref, rawManifest(manifest))); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Pull(t.Context(), ref.String(), PullOptions{}); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
		if len(s.refs) != 1 {
			t.Fatalf("%s has a name in the store", name)
		}
		stored, _, _ := v1.SHA256(bytes.NewReader(manifest))
		if err := errors.Join(s.writeBlob([]byte(c.config), digest), s.writeBlob(manifest, stored), s.setReference(ref.String(), target{Manifest: stored.String()})); err != nil {
			t.Fatal(err)
		}
		if images, err := s.List(); err != nil || len(images) != 1 {
			t.Errorf("with %s in the store it has %d images, %v", name, len(images), err)
		}
		if _, _, err := s.Prune(func(*Image) bool { return false }); err != nil {
			t.Errorf("with %s in the store: %v", name, err)
		}
		delete(s.refs, ref.String())
	}
	if _, err := s.Remove(good.ID, true); err != nil {
		t.Error(err)
	}
}

// FuzzLoad: an invalid archive causes an error and leaves no files.
func FuzzLoad(f *testing.F) {
	archive := func(files ...string) []byte {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for i := 0; i+1 < len(files); i += 2 {
			_ = w.WriteHeader(&tar.Header{Name: files[i], Size: int64(len(files[i+1])), Mode: 0o600})
			_, _ = w.Write([]byte(files[i+1]))
		}
		_ = w.Close()
		return b.Bytes()
	}
	const config = `{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":[]}}`
	f.Add(archive("c.json", config, "manifest.json", `[{"Config":"c.json","RepoTags":["a:1"],"Layers":null}]`))
	f.Add(archive("c.json", config, "manifest.json", `[{"Config":"c.json","RepoTags":["a:1"],"Layers":["c.json"]}]`))
	f.Add(archive("index.json", `{"manifests":[{"mediaType":"application/vnd.oci.image.index.v1+json","digest":"sha256:00"}]}`))
	f.Add(archive("manifest.json", `[{"Config":"../../etc/passwd"}]`))
	f.Add([]byte("\x1f\x8b"))
	dir := f.TempDir()
	s, err := Open(dir, Registries{Transport: thisMachine()})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		loaded, err := s.Load(t.Context(), bytes.NewReader(b))
		if err == nil {
			for _, name := range loaded {
				if _, err := s.Remove(name, true); err != nil && !errors.Is(err, ErrNotFound) {
					t.Errorf("%q was loaded, and: %v", name, err)
				}
			}
			return
		}
		if left, _ := filepath.Glob(s.path(dirIngest, "*")); len(left) > 0 {
			t.Errorf("%v leaves %q", err, left)
		}
	})
}

// FuzzParseName: a name and its complete form have the same meaning.
func FuzzParseName(f *testing.F) {
	for _, s := range []string{"redis", "redis:7", "a/b:c@sha256:" + strings.Repeat("0", 64), "localhost:5000/a", "[::1]:5000/a", "Upper", ""} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		n, err := ParseName(s)
		if err != nil {
			return
		}
		if again, err := ParseName(n.String()); err != nil || again.String() != n.String() || again.Repository != n.Repository {
			t.Errorf("%q is %q, and that is %q, %v", s, n, again, err)
		}
		if again, err := ParseName(Familiar(n.String())); err != nil || again.String() != n.String() {
			t.Errorf("%q is shown as %q, which is %q, %v", s, Familiar(n.String()), again, err)
		}
	})
}

// TestLeftovers: Open removes the temporary files of a killed process, and keeps a download.
func TestLeftovers(t *testing.T) {
	s := open(t)
	download := filepath.Join(dirIngest, strings.Repeat("0", 64))
	leftovers := []string{
		"ingest/new.942148656", "references.json.942148656", "references.json.tmp", "try942148656/lower/a",
		"layers/.942148656.partial/files/a", "layers-users/.942148656.partial/files/a",
	}
	for _, name := range append(leftovers, download) {
		if err := errors.Join(os.MkdirAll(filepath.Dir(s.path(name)), 0o700), os.WriteFile(s.path(name), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	must(Open(s.dir, s.registries))
	for _, name := range leftovers {
		if exists(s.path(name)) {
			t.Errorf("%s is still there", name)
		}
	}
	if !exists(s.path(download)) {
		t.Error("the incomplete download is gone")
	}
}
