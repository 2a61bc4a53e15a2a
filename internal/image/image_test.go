package image

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) {
	MaybeUnpack()
	os.Exit(m.Run())
}

// A file is an entry of a layer.
type file struct {
	name, text string
	mode       int64
	kind       byte
	link       string
	uid        int
	time       time.Time
	pax        map[string]string
}

// tarOf returns a tar archive.
func tarOf(t testing.TB, files ...file) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range files {
		h := &tar.Header{Name: f.name, Mode: f.mode, Size: int64(len(f.text)), Typeflag: f.kind, Linkname: f.link, Uid: f.uid, Gid: f.uid, ModTime: f.time, PAXRecords: f.pax}
		if !f.time.IsZero() {
			h.Format = tar.FormatPAX
		}
		if h.Mode == 0 {
			h.Mode = 0o644
		}
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, f.text); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// layer returns a compressed layer.
func layer(t *testing.T, files ...file) v1.Layer {
	t.Helper()
	return compressedLayer(t, tarOf(t, files...))
}

func compressedLayer(t *testing.T, b []byte) v1.Layer {
	t.Helper()
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(b)), nil })
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func build(t *testing.T, arch string, layers ...v1.Layer) v1.Image {
	t.Helper()
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: arch, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{"/bin/app"}, Env: []string{"A=b"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if img, err = mutate.AppendLayers(img, layers...); err != nil {
		t.Fatal(err)
	}
	return img
}

// A testRegistry is an in-process registry. Tests can change its answers.
type testRegistry struct {
	*httptest.Server
	host string
	hook atomic.Pointer[func(http.ResponseWriter, *http.Request) bool] // returns true if it has answered the request
	gets atomic.Int32                                                  // requests for blobs
}

func newRegistry(t *testing.T) *testRegistry {
	t.Helper()
	r := &testRegistry{}
	inner := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if h := r.hook.Load(); h != nil && (*h)(w, req) {
			return
		}
		if req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/blobs/") {
			r.gets.Add(1)
		}
		inner.ServeHTTP(w, req)
	}))
	t.Cleanup(r.Close)
	r.host = strings.TrimPrefix(r.URL, "http://")
	return r
}

func (r *testRegistry) answer(f func(http.ResponseWriter, *http.Request) bool) { r.hook.Store(&f) }

func (r *testRegistry) push(t *testing.T, repo string, img v1.Image) string {
	t.Helper()
	ref, err := name.ParseReference(r.host + "/" + repo)
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(ref, img); err != nil {
		t.Fatal(err)
	}
	return ref.String()
}

// thisMachine is a network with nothing but this machine's loopback addresses.
func thisMachine() *http.Transport {
	return &http.Transport{DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if to, err := netip.ParseAddrPort(addr); err != nil || !to.Addr().IsLoopback() {
			return nil, fmt.Errorf("%s is out of reach", addr)
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}}
}

func open(t *testing.T) *Store {
	t.Helper()
	dir := t.TempDir()
	t.Cleanup(func() { _ = RemoveTree(dir) })
	s, err := Open(dir, Registries{Transport: thisMachine()})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func pull(t *testing.T, s *Store, ref string) *Image {
	t.Helper()
	img, err := s.Pull(t.Context(), ref, PullOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return img
}

func TestPullAndUnpack(t *testing.T) {
	r, s := newRegistry(t), open(t)
	s.UnpackEarly()
	base := layer(t,
		file{name: "etc/", kind: tar.TypeDir, mode: 0o755},
		file{name: "etc/old", text: "old"},
		file{name: "locked/", kind: tar.TypeDir, mode: 0o555},
		file{name: "locked/inside", text: "in", mode: 0o400, uid: 33},
		file{name: "null", kind: tar.TypeChar, mode: 0o666},
		file{name: "hard", kind: tar.TypeLink, link: "etc/old"},
		file{name: "away", kind: tar.TypeSymlink, link: "/etc/old"},
		file{name: "module.py", time: time.Unix(1700000000, 700_000_000)},
	)
	top := layer(t, file{name: "etc/.wh.old", uid: 1000}, file{name: "locked/.wh..wh..opq"}, file{name: "etc/new", text: "new", mode: 0o4755})
	ref := r.push(t, "team/app:1", build(t, PullOptions{}.arch(), base, top))
	img := pull(t, s, ref)
	for _, diff := range img.Config.RootFS.DiffIDs {
		if _, err := os.Stat(s.path(dirLayers, diff.Hex)); err != nil {
			t.Errorf("the pull has not unpacked a layer: %v", err)
		}
	}
	if got := img.Config.Config.Entrypoint; !slices.Equal(got, []string{"/bin/app"}) {
		t.Errorf("entrypoint %q, want /bin/app", got)
	}
	dirs, release, err := s.Unpack(t.Context(), img)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	if len(dirs) != 2 {
		t.Fatalf("unpacked 2 layers into %d directories", len(dirs))
	}
	if b, err := os.ReadFile(filepath.Join(dirs[1], "locked/inside")); err != nil || string(b) != "in" {
		t.Errorf("file in a read-only directory: %q, error %v", b, err)
	}
	var st unix.Stat_t
	if err := unix.Lstat(filepath.Join(dirs[0], "etc/old"), &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR || st.Rdev != 0 {
		t.Errorf("deleted file has mode %o, device %d, error %v, want the overlay's whiteout", st.Mode, st.Rdev, err)
	}
	opaque := make([]byte, 8)
	if n, err := unix.Getxattr(filepath.Join(dirs[0], "locked"), "user.overlay.opaque", opaque); err != nil || string(opaque[:n]) != "y" {
		t.Errorf("replaced directory has the attribute %q, error %v, want \"y\"", opaque[:max(n, 0)], err)
	}
	if st, err := os.Stat(filepath.Join(dirs[0], "etc/new")); err != nil || st.Mode()&os.ModeSetuid == 0 {
		t.Errorf("setuid file has mode %v, error %v", st.Mode(), err)
	}
	if st, err := os.Stat(filepath.Join(dirs[1], "module.py")); err != nil || st.ModTime().UnixMilli() != 1700000000_700 {
		t.Errorf("the time of a file is %v, %v", st.ModTime(), err)
	}
	if link, _ := os.Readlink(filepath.Join(dirs[1], "away")); link != "/etc/old" {
		t.Errorf("symbolic link refers to %q", link)
	}
}

func (o PullOptions) arch() string { return o.platform().Architecture }

// TestKinds unpacks deleted files and owners for each kind of container.
func TestKinds(t *testing.T) {
	r := newRegistry(t)
	low := layer(t, file{name: "dir/", kind: tar.TypeDir, mode: 0o555}, file{name: "dir/a", text: "a", uid: 5}, file{name: "dir/b", text: "b"})
	high := layer(t, file{name: "dir/.wh.a"})
	ref := r.push(t, "kinds:1", build(t, runtime.GOARCH, low, high))
	for kind, want := range map[Kind]string{OneUser: "a", Copied: ".wh.a"} {
		s := open(t)
		s.SetKind(kind)
		dirs, release, err := s.Unpack(t.Context(), pull(t, s, ref))
		if err != nil {
			t.Fatal(err)
		}
		release()
		entries, err := os.ReadDir(filepath.Join(dirs[0], "dir"))
		if err != nil || len(entries) != 1 || entries[0].Name() != want {
			t.Errorf("%s: %v, %v", kind, entries, err)
		}
		if again, err := ParseKind(kind.String()); err != nil || again != kind {
			t.Errorf("%s is %s, %v", kind, again, err)
		}
	}
	if got, err := open(t).Kind(); got != OneUser || err != nil {
		t.Errorf("this machine gets %s: %v", got, err)
	}
	if _, err := ParseKind("fast"); err == nil {
		t.Error("there is a kind fast")
	}
}

func TestNames(t *testing.T) {
	r, s := newRegistry(t), open(t)
	ref := r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"})))
	img := pull(t, s, ref)
	if err := s.Tag(ref, "redis"); err != nil {
		t.Fatal(err)
	}
	hex := strings.TrimPrefix(img.ID, "sha256:")
	for _, n := range []string{ref, "redis", "redis:latest", "docker.io/library/redis", "redis@" + img.Manifest, img.ID, hex, hex[:12], hex[:4]} {
		if got, err := s.Get(n); err != nil || got.ID != img.ID {
			t.Errorf("Get(%s): %v", n, err)
		}
	}
	for _, n := range []string{"redis:7", "nothing", "Redis", "", "zz", "redis@sha256:" + strings.Repeat("0", 64)} {
		if _, err := s.Get(n); err == nil {
			t.Errorf("Get(%q) found an image", n)
		}
	}
	again, err := Open(s.dir, Registries{})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := again.Get("redis"); err != nil || len(got.Names) != 2 {
		t.Errorf("store after reopening: image %+v, error %v", got, err)
	}
}

func TestIndexOfPlatforms(t *testing.T) {
	r, s := newRegistry(t), open(t)
	mine := build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "mine"}))
	other := build(t, "s390x", layer(t, file{name: "a", text: "other"}))
	add := func(img v1.Image, arch string) mutate.IndexAddendum {
		return mutate.IndexAddendum{Add: img, Platform: &v1.Platform{OS: "linux", Architecture: arch}}
	}
	index := mutate.AppendManifests(empty.Index, add(other, "s390x"), add(mine, PullOptions{}.arch()))
	ref, err := name.ParseReference(r.host + "/multi:1")
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.WriteIndex(ref, index); err != nil {
		t.Fatal(err)
	}
	digest, err := index.Digest()
	if err != nil {
		t.Fatal(err)
	}
	img := pull(t, s, ref.String())
	if img.Digest() != digest.String() {
		t.Errorf("pinned by %s, want the registry's digest for all platforms, %s", img.Digest(), digest)
	}
	if got := img.Config.Architecture; got != (PullOptions{}).arch() {
		t.Errorf("pulled the image for architecture %s", got)
	}
	if _, err := s.Get(r.host + "/multi@" + digest.String()); err != nil {
		t.Errorf("Get by the index's digest: %v", err)
	}
	if _, err := s.Pull(t.Context(), ref.String(), PullOptions{Architecture: "riscv64"}); err == nil || !strings.Contains(err.Error(), "linux/riscv64") {
		t.Errorf("image without the platform: %v, want an error with its name", err)
	}
	onlyOther, err := s.Pull(t.Context(), r.push(t, "other:1", other), PullOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if err := onlyOther.Runnable(); err == nil || !strings.Contains(err.Error(), "s390x") {
		t.Errorf("Runnable for another architecture: %v, want an error with its name", err)
	}
}

// TestPlatformVariants: an image that needs a newer CPU is taken only if there is no
// other, and if this CPU can run it.
func TestPlatformVariants(t *testing.T) {
	index := func(variants ...string) (list []v1.Descriptor) {
		for _, variant := range variants {
			list = append(list, v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: "amd64", Variant: variant}})
		}
		return append(list, v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: "386"}})
	}
	for _, tt := range []struct {
		wanted string
		index  []v1.Descriptor
		want   string
	}{{"", index("v3", ""), ""}, {"", index("v3", "v1"), "v1"}, {"v3", index("", "v2", "v4"), "v2"}, {"", index("v9"), "none"}, {"", index(), "none"}} {
		o := PullOptions{Architecture: "amd64", Variant: tt.wanted}
		d, err := o.choose(tt.index)
		if (err != nil) != (tt.want == "none") || err == nil && d.Platform.Variant != tt.want {
			t.Errorf("amd64/%s of %s: %+v, %v; want %q", tt.wanted, platformNames(tt.index), d.Platform, err, tt.want)
		}
	}
}

// An interrupted download continues where it stopped. Concurrent pulls of the same
// layer download it once.
func TestBrokenDownload(t *testing.T) {
	r, s := newRegistry(t), open(t)
	text := strings.Repeat("0123456789abcdef", 1<<16)
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		_ = w.WriteHeader(&tar.Header{Name: "f", Size: int64(len(text)), Mode: 0o644})
		_, _ = io.WriteString(w, text)
		_ = w.Close()
		return io.NopCloser(&b), nil
	}, tarball.WithCompressionLevel(0))
	if err != nil {
		t.Fatal(err)
	}
	ref := r.push(t, "big:1", build(t, PullOptions{}.arch(), l))
	digest, _ := l.Digest()
	var sent atomic.Int64
	var ranges sync.Map
	body, _ := l.Compressed()
	raw, _ := io.ReadAll(body)
	r.answer(func(w http.ResponseWriter, req *http.Request) bool {
		if !strings.HasSuffix(req.URL.Path, digest.String()) {
			return false
		}
		from := 0
		if h := req.Header.Get("Range"); h != "" {
			_, _ = fmt.Sscanf(h, "bytes=%d-", &from)
			ranges.Store(from, true)
			w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", from, len(raw)-1, len(raw)))
		}
		w.Header().Set("Content-Length", fmt.Sprint(len(raw)-from))
		if from > 0 {
			w.WriteHeader(http.StatusPartialContent)
		}
		piece := raw[from:min(len(raw), from+len(raw)/3+1)] // then the connection is closed
		sent.Add(int64(len(piece)))
		_, _ = w.Write(piece)
		return true
	})
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			if _, err := s.Pull(t.Context(), ref, PullOptions{}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if got := sent.Load(); got != int64(len(raw)) {
		t.Errorf("four concurrent pulls downloaded %d bytes of a layer with %d", got, len(raw))
	}
}

func TestWrongDigest(t *testing.T) {
	r, s := newRegistry(t), open(t)
	l := layer(t, file{name: "a", text: "a"})
	ref := r.push(t, "app:1", build(t, PullOptions{}.arch(), l))
	digest, _ := l.Digest()
	size, _ := l.Size()
	r.answer(func(w http.ResponseWriter, req *http.Request) bool {
		if !strings.HasSuffix(req.URL.Path, digest.String()) {
			return false
		}
		_, _ = w.Write(make([]byte, size))
		return true
	})
	if _, err := s.Pull(t.Context(), ref, PullOptions{}); err == nil || !strings.Contains(err.Error(), "digest") {
		t.Errorf("layer with wrong contents: %v, want an error about its digest", err)
	}
	r.answer(func(http.ResponseWriter, *http.Request) bool { return false })
	pull(t, s, ref) // does not continue with the wrong data
}

func TestUnpackRefuses(t *testing.T) {
	for name, l := range map[string]v1.Layer{
		"a name that leads out":        layer(t, file{name: "../../out", text: "x"}),
		"a hard link that leads out":   layer(t, file{name: "h", kind: tar.TypeLink, link: "../../../etc/passwd"}),
		"a way out by a symbolic link": layer(t, file{name: "d", kind: tar.TypeSymlink, link: "/tmp"}, file{name: "d/../../../x", text: "x"}),
	} {
		r, s := newRegistry(t), open(t)
		img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(), l)))
		if _, _, err := s.Unpack(t.Context(), img); err == nil {
			t.Errorf("%s was unpacked", name)
		}
		if left, _ := filepath.Glob(s.path(dirLayers, "*")); len(left) > 0 {
			t.Errorf("%s left %v", name, left)
		}
	}
}

func TestSaveAndLoad(t *testing.T) {
	r, s, other := newRegistry(t), open(t), open(t)
	other.UnpackEarly()
	shared := layer(t, file{name: "a", text: "a"})
	one := r.push(t, "one:1", build(t, PullOptions{}.arch(), shared))
	two := r.push(t, "two:1", build(t, PullOptions{}.arch(), shared, layer(t, file{name: "b", text: "b"})))
	pull(t, s, one)
	want := pull(t, s, two)
	var b bytes.Buffer
	if err := s.Save(t.Context(), &b, []string{one, two}); err != nil {
		t.Fatal(err)
	}
	loaded, err := other.Load(t.Context(), bytes.NewReader(b.Bytes()))
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(loaded, []string{one, two}) {
		t.Errorf("loaded %q, want both images", loaded)
	}
	if got, err := other.Get(two); err != nil || got.ID != want.ID {
		t.Errorf("image after loading: %v, error %v, want %s", got, err, want.ID)
	}
	for _, diff := range want.Config.RootFS.DiffIDs {
		if _, err := os.Stat(other.path(dirLayers, diff.Hex)); err != nil {
			t.Errorf("loading has not unpacked a layer: %v", err)
		}
	}
	cut := open(t)
	cut.UnpackEarly()
	if _, err := cut.Load(t.Context(), bytes.NewReader(b.Bytes()[:b.Len()/2])); err == nil {
		t.Error("truncated archive was accepted")
	}
	if left := remains(t, cut); len(left) > 0 {
		t.Errorf("truncated archive left %v", left)
	}
	if _, err := cut.Load(t.Context(), strings.NewReader("no archive")); err == nil {
		t.Error("text was accepted as an archive")
	}
}

// Nodes can pull an image from another node that has it, without the registry.
func TestPullFromPeer(t *testing.T) {
	r, first := newRegistry(t), open(t)
	mine := build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "mine"}))
	index := mutate.AppendManifests(empty.Index, mutate.IndexAddendum{
		Add: mine, Platform: &v1.Platform{OS: "linux", Architecture: PullOptions{}.arch()},
	})
	ref, err := name.ParseReference(r.host + "/multi:1")
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.WriteIndex(ref, index); err != nil {
		t.Fatal(err)
	}
	img := pull(t, first, ref.String())
	pinned := ref.String() + "@" + img.Digest()
	r.Close()

	node := httptest.NewTLSServer(first.Handler())
	defer node.Close()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}).DialContext(ctx, "tcp", node.Listener.Addr().String()) //nolint:gosec // the test's own server
	}
	peer := Peer{Host: "first.node:1", Transport: &http.Transport{DialTLSContext: dial}}
	silent := Peer{Host: "gone.node:1", Transport: &http.Transport{DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("gone")
	}}}
	second := open(t)
	got, err := second.PullPinned(t.Context(), pinned, []Peer{silent, peer}, PullOptions{})
	if err != nil || got.ID != img.ID || got.Digest() != img.Digest() {
		t.Fatalf("%+v, %v", got, err)
	}
	if _, err := second.Get(pinned); err != nil {
		t.Error(err)
	}
	if _, err := open(t).PullPinned(t.Context(), pinned, []Peer{silent}, PullOptions{}); err == nil || !strings.Contains(err.Error(), "no other node") {
		t.Errorf("image that no node has: %v, want \"no other node\"", err)
	}
}

func TestRemove(t *testing.T) {
	r, s := newRegistry(t), open(t)
	shared := layer(t, file{name: "locked/", kind: tar.TypeDir, mode: 0o555}, file{name: "locked/a", text: "a"})
	one := r.push(t, "one:1", build(t, PullOptions{}.arch(), shared))
	two := r.push(t, "two:1", build(t, PullOptions{}.arch(), shared, layer(t, file{name: "b", text: "b"})))
	pull(t, s, one)
	img := pull(t, s, two)
	_, release, err := s.Unpack(t.Context(), img)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Remove(two, false); !errors.Is(err, ErrInUse) {
		t.Errorf("Remove of an image in use: %v, want ErrInUse", err)
	}
	release()
	if removed, err := s.Remove(two, false); err != nil || len(removed) != 2 || removed[1].Deleted != img.ID {
		t.Errorf("removed %v, %v", removed, err)
	}
	left, err := s.Get(one)
	if err != nil {
		t.Fatal(err)
	}
	dirs, release, err := s.Unpack(t.Context(), left)
	if err != nil || len(dirs) != 1 {
		t.Fatalf("other image has directories %v, error %v", dirs, err)
	}
	release()
	if _, freed, err := s.Prune(func(*Image) bool { return true }); err != nil || freed == 0 {
		t.Errorf("Prune freed %d bytes, error %v", freed, err)
	}
	for _, dir := range []string{dirBlobs, dirLayers, dirIngest, OneUser.recipes()} {
		if e, err := os.ReadDir(s.path(dir)); err != nil || len(e) > 0 {
			t.Errorf("%s still has %d entries, error %v", dir, len(e), err)
		}
	}
}

// TestMovedName: an image whose name moves to another one stays in the store.
func TestMovedName(t *testing.T) {
	r, s := newRegistry(t), open(t)
	ref := r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "old"})))
	old := pull(t, s, ref)
	r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "new"})))
	pull(t, s, ref)
	if got, err := s.Get(old.ID); err != nil || len(got.visibleNames()) > 0 {
		t.Fatalf("the old image is %v, %v", got, err)
	}
	if err := s.Tag(old.ID, "app:rollback"); err != nil {
		t.Fatal(err)
	}
	if removed, err := s.Remove("app:rollback", false); err != nil || len(removed) != 2 || removed[1].Deleted != old.ID {
		t.Errorf("removed %v, %v; want the name and the image", removed, err)
	}
	if images, err := s.List(); err != nil || len(images) != 1 {
		t.Errorf("%d images, %v", len(images), err)
	}
}

// TestRemoveByDigest: a digest stands for the names in its repository, not for others.
func TestRemoveByDigest(t *testing.T) {
	r, s := newRegistry(t), open(t)
	img := pull(t, s, r.push(t, "app:1", build(t, PullOptions{}.arch(), layer(t, file{name: "a", text: "a"}))))
	if err := errors.Join(s.Tag(img.ID, "one:1"), s.Tag(img.ID, "one:2"), s.Tag(img.ID, "two:1")); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string][]Removed{"one@" + img.Digest(): {{Untagged: "one:1"}, {Untagged: "one:2"}}, "two:1": {{Untagged: "two:1"}}} {
		if removed, err := s.Remove(name, false); err != nil || !slices.Equal(removed, want) {
			t.Errorf("%s: removed %v, %v; want %v", name, removed, err, want)
		}
	}
	if _, err := s.Remove("three@"+img.Digest(), false); !errors.Is(err, ErrNotFound) {
		t.Errorf("a repository without the image: %v", err)
	}
}

func TestStartInterval(t *testing.T) {
	if got := startInterval([]byte(`{"config": {"Healthcheck": {"Test": ["CMD", "x"], "StartInterval": 2000000000}}}`)); got != 2*time.Second {
		t.Errorf("start interval %v", got)
	}
	if got := startInterval([]byte(`{"config": {}}`)); got != 0 {
		t.Errorf("start interval %v without a health check", got)
	}
}

func TestFlightsOutliveOneCaller(t *testing.T) {
	var f flights
	started, finish := make(chan struct{}), make(chan struct{})
	work := func(ctx context.Context) error {
		close(started)
		select {
		case <-finish:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	first, cancel := context.WithCancel(t.Context())
	left := make(chan error, 1)
	go func() { left <- f.do(first, "k", work) }()
	<-started
	second := make(chan error, 1)
	go func() { second <- f.do(t.Context(), "k", work) }()
	for { // until the second caller waits, too
		f.mu.Lock()
		n := f.m["k"].waiting
		f.mu.Unlock()
		if n == 2 {
			break
		}
	}
	cancel()
	if err := <-left; !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled caller: %v, want context.Canceled", err)
	}
	close(finish)
	if err := <-second; err != nil {
		t.Errorf("remaining caller: %v", err)
	}
}

func basicAuth(user, password string) *authn.AuthConfig {
	return &authn.AuthConfig{Username: user, Password: password}
}
