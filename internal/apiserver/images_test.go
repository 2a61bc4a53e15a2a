package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	imagetypes "github.com/moby/moby/api/types/image"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/image"
)

// imageArchive returns an archive in the format of `docker save`.
func imageArchive(t *testing.T, ref string) string {
	t.Helper()
	img, err := random.Image(5<<20, 2) // more than the limit for other requests
	if err == nil {
		img, err = mutate.Config(img, v1.Config{Labels: map[string]string{"team": "a"}, Cmd: []string{"run"}})
	}
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := tarball.Write(name.MustParseReference("team/app:1"), img, &b); err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(b.String(), "team/app:1", ref)
}

// An imageStore is a node's store without a registry.
type imageStore struct{ *image.Store }

func (s imageStore) Digest(_ context.Context, name, _ string) (string, []ocispec.Platform, error) {
	img, err := s.Get(name)
	if err != nil {
		return "", nil, err
	}
	return img.Digest(), s.Platforms(img), nil
}

func (s imageStore) Import(ctx context.Context, files io.Reader, req ImportImage) (*image.Image, error) {
	return s.AddLayer(ctx, nil, &v1.ConfigFile{OS: "linux", Architecture: "amd64", History: []v1.History{{Comment: req.Comment}}}, files, req.Name)
}

func TestImages(t *testing.T) {
	store, err := image.Open(t.TempDir(), image.Registries{})
	if err != nil {
		t.Fatal(err)
	}
	f := newFakeNode()
	f.images = imageStore{store}
	s := serve(t, f)
	c := s.httpClient(t)
	ask := func(method, path, body string, status int) string {
		t.Helper()
		code, _, out := request(t, c, method, path, "", body)
		if code != status {
			t.Errorf("%s %s: %d %s, want %d", method, path, code, out, status)
		}
		return out
	}
	if out := ask("GET", "/images/json", "", http.StatusOK); strings.TrimSpace(out) != "[]" {
		t.Errorf("without images the list is %s", out)
	}
	if out := ask("POST", "/images/load", imageArchive(t, "team/app:1"), http.StatusOK); !strings.Contains(out, "Loaded image: team/app:1") {
		t.Errorf("load answers %s", out)
	}
	var list []imagetypes.Summary
	for filter, want := range map[string]int{
		``: 1, `{"reference":["team/*"]}`: 1, `{"reference":["team/app:2"]}`: 0, `{"label":["team=a"]}`: 1,
		`{"label":["team=b"]}`: 0, `{"dangling":["true"]}`: 0, `{"dangling":["false"]}`: 1,
	} {
		if err := json.Unmarshal([]byte(ask("GET", "/images/json?filters="+filter, "", http.StatusOK)), &list); err != nil || len(list) != want {
			t.Errorf("filter %s selects %d images, %v", filter, len(list), err)
		}
	}
	ask("GET", `/images/json?filters={"dangling":["maybe"]}`, "", http.StatusBadRequest)
	ask("POST", "/images/team/app:1/tag?repo=other&tag=2", "", http.StatusCreated)
	ask("POST", "/images/team/app:1/tag?repo=Upper", "", http.StatusBadRequest)
	ask("POST", "/images/team/app:1/tag?repo=sha256&tag=1", "", http.StatusBadRequest)
	ask("GET", "/images/nothing/json", "", http.StatusNotFound)
	if out := ask("GET", "/images/other:2/json", "", http.StatusOK); !strings.Contains(out, `"RepoTags":["other:2","team/app:1"]`) {
		t.Errorf("inspect answers %s", out)
	}
	if out := ask("GET", "/distribution/other:2/json", "", http.StatusOK); !strings.Contains(out, "sha256:") {
		t.Errorf("the image is pinned by %s", out)
	}
	ask("DELETE", "/images/other:2", "", http.StatusOK)
	if out := ask("POST", `/images/prune?filters={"dangling":["false"]}`, "", http.StatusOK); !strings.Contains(out, "Deleted") {
		t.Errorf("prune answers %s", out)
	}
	if _, err := exec.LookPath("docker"); err == nil {
		if stdout, stderr, code := s.dockerCLI(t, "image", "ls", "--quiet"); code != 0 || stdout != "" {
			t.Errorf("docker image ls: exit %d, %q, %q", code, stdout, stderr)
		}
	}
}

// A brokenStore fails in the middle of an archive.
type brokenStore struct{ imageStore }

func (brokenStore) Save(_ context.Context, w io.Writer, _ []string) error {
	_, err := io.WriteString(w, "the beginning")
	return errors.Join(err, errors.New("the disk is broken"))
}

// TestIncompleteArchive: the client notices that an archive is not complete.
func TestIncompleteArchive(t *testing.T) {
	_, images := serveTwoImages(t)
	f := newFakeNode()
	f.images = brokenStore{images.(imageStore)}
	resp, err := serve(t, f).httpClient(t).Get("http://ovnd/images/team/app:1/get")
	if err != nil {
		return
	}
	defer resp.Body.Close()
	if out, err := io.ReadAll(resp.Body); err == nil {
		t.Errorf("status %d, and without an error %q", resp.StatusCode, out)
	}
}
