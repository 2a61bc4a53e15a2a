package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func digestOf(b []byte) v1.Hash {
	h, _, _ := v1.SHA256(bytes.NewReader(b)) // it is in memory
	return h
}

func noise(size int) string {
	b := make([]byte, size)
	_, _ = rand.Read(b) // it never fails
	return string(b)
}

func gzipped(b []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = w.Write(b)
	_ = w.Close() // in memory
	return out.Bytes()
}

// sampleLayer has files that only root of a user namespace may read, unless root runs the test.
func sampleLayer(t *testing.T) []byte {
	return tarOf(t,
		file{name: "bin/", kind: tar.TypeDir, mode: 0o555},
		file{name: "bin/app", text: noise(3<<20 + 1), mode: 0o755},
		file{name: "bin/same", kind: tar.TypeLink, link: "bin/app", mode: 0o755},
		file{name: "etc/.wh.old"},
		file{name: "etc/shadow", text: "secret", mode: 0o200, uid: 7},
		file{name: "closed/", kind: tar.TypeDir, mode: 0o200},
		file{name: "closed/inside", text: noise(300 << 10)},
	)
}

// savedArchive returns what `docker save` writes for app:1 with one layer, which it has as stored.
func savedArchive(t *testing.T, layer, stored []byte) io.Reader {
	config := must(json.Marshal(v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers", DiffIDs: []v1.Hash{digestOf(layer)}}}))
	return bytes.NewReader(tarOf(t, file{name: "1/layer.tar", text: string(stored)}, file{name: "c.json", text: string(config)},
		file{name: dockerIndex, text: `[{"Config":"c.json","RepoTags":["app:1"],"Layers":["1/layer.tar"]}]`}))
}

func openEarly(t *testing.T) *Store {
	s := open(t)
	s.UnpackEarly()
	return s
}

func load(t *testing.T, s *Store, archive io.Reader) *Image {
	t.Helper()
	if _, err := s.Load(t.Context(), archive); err != nil {
		t.Fatal(err)
	}
	return must(s.Get("app:1"))
}

func unpack(t *testing.T, s *Store, img *Image) string {
	t.Helper()
	dirs, release, err := s.Unpack(t.Context(), img)
	if err != nil {
		t.Fatal(err)
	}
	release()
	return dirs[0]
}

// wantOnce checks that a store has no blob as large as a sample layer, and that Save writes
// the layer.
func wantOnce(t *testing.T, s *Store, name string, layer []byte) {
	t.Helper()
	for _, dir := range []string{dirBlobs, dirIngest, "recipes/*"} {
		for _, path := range must(filepath.Glob(s.path(dir, "*"))) {
			if size := must(os.Stat(path)).Size(); size > 4<<10 {
				t.Errorf("%s has %d bytes", path, size)
			}
		}
	}
	wantSaved(t, s, name, layer)
}

func wantSaved(t *testing.T, s *Store, name string, layer []byte) {
	t.Helper()
	var saved bytes.Buffer
	if err := s.Save(t.Context(), &saved, []string{name}); err != nil || !bytes.Contains(saved.Bytes(), layer) {
		t.Errorf("Save does not write the layer as it was: error %v", err)
	}
}

// ownUsers gives namespaces many IDs, which root can do without a helper.
type ownUsers struct{}

func (ownUsers) Start(cmd *exec.Cmd) error {
	ids := []syscall.SysProcIDMap{{Size: 1}, {ContainerID: 1, HostID: 1000, Size: 1000}}
	cmd.SysProcAttr.UidMappings, cmd.SysProcAttr.GidMappings = ids, ids
	return cmd.Start()
}

// testKinds returns the kinds that this user can have.
func testKinds() []Kind {
	if err := (child{users: ownUsers{}, kind: ManyUsers}).run(context.Background(), taskRemove, ""); err != nil {
		return []Kind{OneUser, Copied}
	}
	return kinds
}

func setKind(s *Store, k Kind) {
	s.SetKind(k)
	if k == ManyUsers {
		s.SetUsers(ownUsers{})
	}
}

// TestLayerIsStoredOnce: a layer goes from an archive to another node, a registry and a third
// store, and none of the stores has it as a blob.
func TestLayerIsStoredOnce(t *testing.T) {
	tier.CI(t)
	layer := sampleLayer(t)
	for _, kind := range testKinds() {
		for form, stored := range map[string][]byte{"plain": layer, "gzip": gzipped(layer)} {
			t.Run(kind.String()+"/"+form, func(t *testing.T) {
				s, other, third := openEarly(t), openEarly(t), openEarly(t)
				setKind(s, kind)
				img := load(t, s, savedArchive(t, layer, stored))
				wantOnce(t, s, "app:1", layer)

				node := httptest.NewServer(s.Handler())
				defer node.Close()
				pinned := "app@" + img.Digest()
				must(other.PullFromPeers(t.Context(), pinned, []Peer{{Host: node.Listener.Addr().String(), Transport: thisMachine()}}, PullOptions{}))
				wantOnce(t, other, pinned, layer)

				ref := newRegistry(t).host + "/app:1"
				if err := s.Tag("app:1", ref); err != nil {
					t.Fatal(err)
				}
				if pushed, err := s.Push(t.Context(), ref, PushOptions{}); err != nil || pushed.Digest != img.Digest() {
					t.Fatalf("pushed %+v, %v", pushed, err)
				}
				pull(t, third, ref)
				wantOnce(t, third, ref, layer)
				if _, freed, err := third.Prune(func(*Image) bool { return true }); err != nil || freed < int64(len(layer)) || len(remains(t, third)) > 0 {
					t.Errorf("Prune frees %d bytes and leaves %q, error %v", freed, remains(t, third), err)
				}
			})
		}
	}
}

// TestLoadAgain: a layer that the store has is checked, and not unpacked again.
func TestLoadAgain(t *testing.T) {
	s, layer := openEarly(t), sampleLayer(t)
	load(t, s, savedArchive(t, layer, layer))
	var saved bytes.Buffer
	if err := s.Save(t.Context(), &saved, []string{"app:1"}); err != nil {
		t.Fatal(err)
	}
	load(t, s, bytes.NewReader(saved.Bytes()))
	wantOnce(t, s, "app:1", layer)
	damaged := bytes.Replace(saved.Bytes(), []byte("secret"), []byte("public"), 1)
	if _, err := s.Load(t.Context(), bytes.NewReader(damaged)); err == nil || !strings.Contains(err.Error(), "digest") {
		t.Errorf("a damaged archive: %v", err)
	}
}

// TestServeRanges: a node that continues a download gets the right part.
func TestServeRanges(t *testing.T) {
	s, layer := openEarly(t), sampleLayer(t)
	load(t, s, savedArchive(t, layer, layer))
	for _, from := range []int{0, 1, 1024, 1 << 20, len(layer) - 200<<10, len(layer) - 1} {
		req, got := httptest.NewRequest(http.MethodGet, "/v2/shared/blobs/"+digestOf(layer).String(), nil), httptest.NewRecorder()
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
		s.Handler().ServeHTTP(got, req)
		if got.Code != http.StatusPartialContent || !bytes.Equal(got.Body.Bytes(), layer[from:]) {
			t.Errorf("from byte %d: status %d, %d bytes that are not the layer's", from, got.Code, got.Body.Len())
		}
	}
}

// TestCompressedLayerStays: nodes ask for a registry's layer by the digest of its compressed form.
func TestCompressedLayerStays(t *testing.T) {
	r, s := newRegistry(t), openEarly(t)
	img := pull(t, s, r.push(t, "app:1", build(t, runtime.GOARCH, layer(t, file{name: "a", text: "a"}))))
	r.Close()
	must(s.sweep())
	node := httptest.NewServer(s.Handler())
	defer node.Close()
	if _, err := open(t).PullFromPeers(t.Context(), "app@"+img.Digest(), []Peer{{Host: node.Listener.Addr().String(), Transport: thisMachine()}}, PullOptions{}); err != nil {
		t.Error(err)
	}
}

// TestChangeOfKind: a layer is unpacked in another way from the files that the store has.
func TestChangeOfKind(t *testing.T) {
	layer := sampleLayer(t)
	for _, from := range testKinds() {
		s := openEarly(t)
		setKind(s, from)
		img := load(t, s, savedArchive(t, layer, layer))
		for _, to := range testKinds() {
			setKind(s, to)
			st, err := os.Stat(filepath.Join(unpack(t, s, img), "etc/shadow"))
			if err != nil || st.Size() != 6 || to == ManyUsers && st.Sys().(*syscall.Stat_t).Uid != 1006 {
				t.Errorf("%s from %s: %+v, %v", to, from, st, err)
			}
		}
		wantOnce(t, s, "app:1", layer)
	}
}

// TestIrregularLayer: a layer that replaces one of its files keeps its blob.
func TestIrregularLayer(t *testing.T) {
	layer := tarOf(t, file{name: "a", text: noise(1 << 20)}, file{name: "a", text: "second"}, file{name: "b", text: noise(8 << 20)})
	for _, stored := range [][]byte{layer, gzipped(layer)} {
		s := openEarly(t)
		dir := unpack(t, s, load(t, s, savedArchive(t, layer, stored)))
		if b, err := os.ReadFile(filepath.Join(dir, "a")); err != nil || string(b) != "second" {
			t.Errorf("the file has %d bytes, error %v", len(b), err)
		}
		wantSaved(t, s, "app:1", stored)
	}
}

// earlierStore returns a store as versions without recipes have left it, and its layer's directory.
func earlierStore(t *testing.T, layer []byte) (*Store, string) {
	s := open(t)
	img := load(t, s, savedArchive(t, layer, layer))
	if err := errors.Join(s.unpackBlob(t.Context(), taskUnpackAny, digestOf(layer), digestOf(layer)), os.RemoveAll(s.path("recipes"))); err != nil {
		t.Fatal(err)
	}
	s = must(Open(s.dir, s.registries))
	s.UnpackEarly()
	must(s.sweep())
	return s, unpack(t, s, img)
}

// TestEarlierStore: it works as it is, and Prune removes its blobs without replacing the files,
// which containers may use.
func TestEarlierStore(t *testing.T) {
	layer := sampleLayer(t)
	s, dir := earlierStore(t, layer)
	before := must(os.Stat(dir))
	wantSaved(t, s, "app:1", layer)
	if _, freed, err := s.Prune(func(*Image) bool { return false }); err != nil || freed != int64(len(layer)) {
		t.Errorf("Prune frees %d bytes, error %v; want %d", freed, err, len(layer))
	}
	wantOnce(t, s, "app:1", layer)
	if !os.SameFile(before, must(os.Stat(dir))) {
		t.Error("the layer's directory was replaced")
	}
}

// TestEarlierStoreWithCutFile: earlier versions did not wait for the disk, so the blob may be
// the only complete copy. Prune repairs the files before it removes the blob.
func TestEarlierStoreWithCutFile(t *testing.T) {
	layer := sampleLayer(t)
	s, dir := earlierStore(t, layer)
	if err := os.Truncate(filepath.Join(dir, "bin/app"), 0); err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.Prune(func(*Image) bool { return false }); err != nil {
		t.Error(err)
	}
	wantOnce(t, s, "app:1", layer)
}

// TestInterruptedPlainLayer: the next pull continues a download that was only being unpacked.
func TestInterruptedPlainLayer(t *testing.T) {
	layer := sampleLayer(t)
	for _, cut := range []int{512, 700, 1 << 20} { // between two entries, in a header, in a file
		r, s := newRegistry(t), openEarly(t)
		ref := r.push(t, "app:1", build(t, runtime.GOARCH, static.NewLayer(layer, types.OCIUncompressedLayer)))
		var requests atomic.Int32
		r.answer(func(w http.ResponseWriter, req *http.Request) bool {
			if !strings.HasSuffix(req.URL.Path, digestOf(layer).Hex) {
				return false
			}
			switch requests.Add(1) {
			case 1:
				_, _ = w.Write(layer[:cut])
			case 2:
				w.WriteHeader(http.StatusNotFound)
			default:
				if got, want := req.Header.Get("Range"), fmt.Sprintf("bytes=%d-", cut); got != want {
					t.Errorf("the next pull asks for %q, want %q", got, want)
				}
				http.ServeContent(w, req, "", time.Time{}, bytes.NewReader(layer))
			}
			return true
		})
		if _, err := s.Pull(t.Context(), ref, PullOptions{}); err == nil {
			t.Fatal("a part of a layer was accepted")
		}
		pull(t, s, ref)
		wantOnce(t, s, ref, layer)
	}
}

// TestWrongPlainLayer: files that were unpacked as they arrived go if the digest is wrong.
func TestWrongPlainLayer(t *testing.T) {
	r, s := newRegistry(t), openEarly(t)
	layer := tarOf(t, file{name: "a", text: "right"})
	ref := r.push(t, "app:1", build(t, runtime.GOARCH, static.NewLayer(layer, types.OCIUncompressedLayer)))
	r.answer(func(w http.ResponseWriter, req *http.Request) bool {
		wanted := strings.HasSuffix(req.URL.Path, digestOf(layer).Hex)
		if wanted {
			_, _ = w.Write(tarOf(t, file{name: "a", text: "wrong"}))
		}
		return wanted
	})
	if _, err := s.Pull(t.Context(), ref, PullOptions{}); err == nil || !strings.Contains(err.Error(), "digest") || len(remains(t, s)) > 0 {
		t.Errorf("error %v, and the pull leaves %q", err, remains(t, s))
	}
}

// TestPowerFailure loads an image to a file system in a file. A copy of that file has what a
// disk would have after a power failure.
func TestPowerFailure(t *testing.T) {
	const inside = "OVND_TEST_POWER_FAILURE"
	if _, err := exec.LookPath("mkfs.ext4"); err != nil || os.Geteuid() != 0 {
		t.Skip("it needs root and mkfs.ext4")
	}
	if os.Getenv(inside) == "" { // the mounts end with this process
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestPowerFailure$", "-test.v")
		cmd.Env, cmd.SysProcAttr = append(os.Environ(), inside+"=1"), &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		switch out, err := cmd.CombinedOutput(); {
		case errors.Is(err, fs.ErrPermission) || bytes.Contains(out, []byte("--- SKIP")):
			t.Skipf("%v\n%s", err, out)
		case err != nil:
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	t.Chdir(t.TempDir())
	mount := func(script, dir string) *Store {
		if out, err := exec.Command("sh", "-ec", script+"; mkdir $0; mount -o loop $0.img $0", dir).CombinedOutput(); err != nil {
			t.Skipf("no file can be mounted here: %v: %s", err, out)
		}
		t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
		s := must(Open(must(filepath.Abs(dir+"/images")), Registries{Transport: thisMachine()}))
		s.UnpackEarly()
		return s
	}
	layer := sampleLayer(t)
	load(t, mount("mkfs.ext4 -q before.img 32M", "before"), savedArchive(t, layer, layer))
	wantOnce(t, mount("cp before.img after.img", "after"), "app:1", layer)
}
