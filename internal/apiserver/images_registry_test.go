package apiserver

import (
	"archive/tar"
	"bytes"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/internal/image"
)

// privateRegistry serves a registry at a loopback address to the user me with the password
// secret.
func privateRegistry(t *testing.T) (host string) {
	t.Helper()
	inner := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "me" || password != "secret" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		inner.ServeHTTP(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv.Listener.Addr().String()
}

// TestRegistry logs in to a registry, and moves an image there and back, as the docker CLI
// does.
func TestRegistry(t *testing.T) {
	if _, err := exec.LookPath("docker"); err != nil {
		t.Skip("no docker command here; CI installs it")
	}
	store, err := image.Open(t.TempDir(), image.Registries{})
	if err != nil {
		t.Fatal(err)
	}
	f := newFakeNode()
	f.images = imageStore{store}
	s := serve(t, f)
	if _, err := store.Load(t.Context(), strings.NewReader(imageArchive(t, "team/app:1"))); err != nil {
		t.Fatal(err)
	}
	host := privateRegistry(t)
	t.Setenv("HOME", t.TempDir()) // the node would take the credentials of its user
	config := t.TempDir()
	name := host + "/team/app"
	for _, c := range []struct {
		args   string
		code   int
		output string
	}{
		{"tag team/app:1 " + name + ":1", 0, ""},
		{"tag team/app:1 " + name + ":2", 0, ""},
		{"push " + name + ":1", 1, "push access denied"},
		{"login -u me -p wrong " + host, 1, "wrong user name or password"},
		{"login -u me -p secret " + host, 0, "Login Succeeded"},
		{"push " + name + ":3", 1, "does not exist locally"},
		{"push " + name + ":1", 0, "1: digest: sha256:"},
		{"push --all-tags " + name, 0, "2: digest: sha256:"},
		{"save -o " + filepath.Join(config, "saved") + " " + name, 0, ""},
		{"rmi -f " + name + ":1 " + name + ":2 team/app:1", 0, "Deleted: sha256:"},
		{"pull " + name + ":2", 0, "Status: Downloaded newer image for " + name + ":2"},
		{"rmi " + name + ":2", 0, "Deleted: sha256:"},
		{"load -i " + filepath.Join(config, "saved"), 0, "Loaded image: " + name + ":1\nLoaded image: " + name + ":2"},
		{"pull --all-tags " + name, 0, "1: Pulling from team/app"},
		{"pull " + name + ":1", 0, "Status: Image is up to date for " + name + ":1"},
		{"images --format {{.Tag}} " + name, 0, "1\n2"},
		{"logout " + host, 0, ""},
		{"pull " + name + ":1", 1, "repository does not exist or may require 'docker login"},
	} {
		stdout, stderr, code := s.dockerCLI(t, append([]string{"--config", config}, strings.Fields(c.args)...)...)
		if code != c.code || !strings.Contains(stdout+stderr, c.output) {
			t.Errorf("docker %s: exit %d, want %d; want %q in %s%s", c.args, code, c.code, c.output, stdout, stderr)
		}
	}
}

// TestImport makes an image of a tar archive, as `docker import` does.
func TestImport(t *testing.T) {
	store, err := image.Open(t.TempDir(), image.Registries{})
	if err != nil {
		t.Fatal(err)
	}
	f := newFakeNode()
	f.images = imageStore{store}
	c := serve(t, f).httpClient(t)
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	if err := w.WriteHeader(&tar.Header{Name: "greeting", Size: 5, Mode: 0o644}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/files.tar" {
			http.NotFound(w, r)
			return
		}
		_, _ = w.Write(files.Bytes())
	}))
	defer web.Close()
	for _, tc := range []struct {
		query, body string
		status      int
		answer      string
	}{
		{"fromSrc=-&repo=team/base&tag=1&message=first", files.String(), http.StatusOK, `{"status":"sha256:`},
		{"fromSrc=" + url.QueryEscape(web.URL+"/files.tar") + "&repo=team/web", "", http.StatusOK, "Downloading from"},
		{"fromSrc=" + url.QueryEscape(web.URL+"/other.tar"), "", http.StatusBadRequest, "404"},
		{"fromSrc=-", "no archive", http.StatusBadRequest, "not a tar archive"},
		{"fromSrc=-&repo=Upper", files.String(), http.StatusBadRequest, "invalid image name"},
		{"fromSrc=-&platform=windows/amd64", files.String(), http.StatusBadRequest, "only images for linux"},
		{"", "", http.StatusBadRequest, "fromImage or fromSrc"},
	} {
		if status, _, out := request(t, c, "POST", "/images/create?"+tc.query, "application/x-tar", tc.body); status != tc.status || !strings.Contains(out, tc.answer) {
			t.Errorf("%s: %d %s, want %d %s", tc.query, status, out, tc.status, tc.answer)
		}
	}
	if _, _, out := request(t, c, "GET", "/images/team/base:1/json", "", ""); !strings.Contains(out, `"Comment":"first"`) {
		t.Errorf("inspect answers %s", out)
	}
	if status, _, out := request(t, c, "POST", "/images/load", "application/x-tar", "no archive"); status != http.StatusOK || !strings.Contains(out, `"error":"load images`) {
		t.Errorf("load answers %d %s to what is no archive", status, out)
	}
}

// TestTwoManifests pulls an image that the node has loaded before. The registry has the
// same configuration with another manifest.
func TestTwoManifests(t *testing.T) {
	store, err := image.Open(t.TempDir(), image.Registries{})
	if err != nil {
		t.Fatal(err)
	}
	f := newFakeNode()
	f.images = imageStore{store}
	c := serve(t, f).httpClient(t)
	archive := imageArchive(t, "team/app:1")
	if _, err := store.Load(t.Context(), strings.NewReader(archive)); err != nil {
		t.Fatal(err)
	}
	img, err := tarball.Image(func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(archive)), nil }, nil)
	if err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer srv.Close()
	tag, err := name.NewTag(srv.Listener.Addr().String()+"/team/app:2", name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(tag, img); err != nil {
		t.Fatal(err)
	}
	t.Setenv("HOME", t.TempDir())
	if _, _, out := request(t, c, "POST", "/images/create?tag=2&fromImage="+url.QueryEscape(tag.Repository.Name()), "", ""); !strings.Contains(out, "Status:") {
		t.Fatalf("pull answers %s", out)
	}
	id, err := img.ConfigName()
	if err != nil {
		t.Fatal(err)
	}
	if list, err := store.List(); err != nil || len(list) != 2 || list[0].ID != list[1].ID {
		t.Fatalf("the store has %d images, %v; want one ID with two manifests", len(list), err)
	}
	if status, _, out := request(t, c, "GET", "/images/"+id.String()+"/json", "", ""); status != http.StatusOK {
		t.Errorf("inspect by ID: %d %s", status, out)
	}
	if status, _, out := request(t, c, "DELETE", "/images/"+id.String(), "", ""); status != http.StatusConflict {
		t.Errorf("names of two repositories: %d %s", status, out)
	}
	if status, _, out := request(t, c, "DELETE", "/images/"+id.String()+"?force=1", "", ""); status != http.StatusOK || strings.Count(out, "Deleted") != 1 || strings.Count(out, "Untagged") != 2 {
		t.Errorf("forced removal: %d %s", status, out)
	}
}
