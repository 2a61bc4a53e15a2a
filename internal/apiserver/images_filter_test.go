package apiserver

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	imagetypes "github.com/moby/moby/api/types/image"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// serveTwoImages starts a server whose node has the image team/base:1 of January, and
// team/app:1 of February, which is built on it.
func serveTwoImages(t *testing.T) (s *testServer, images ImageBackend) {
	t.Helper()
	store, err := image.Open(t.TempDir(), image.Registries{})
	if err != nil {
		t.Fatal(err)
	}
	var base *image.Image
	for i, name := range []string{"base", "app"} {
		var files bytes.Buffer
		w := tar.NewWriter(&files)
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o644}); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		config := &v1.ConfigFile{
			OS: "linux", Architecture: "amd64", Created: v1.Time{Time: time.Date(2026, time.Month(i+1), 1, 0, 0, 0, 0, time.UTC)},
			Config: v1.Config{Labels: map[string]string{"kind": name}},
		}
		if base, err = store.AddLayer(t.Context(), base, config, &files, "docker.io/team/"+name+":1"); err != nil {
			t.Fatal(err)
		}
	}
	f := newFakeNode()
	f.images = imageStore{store}
	return serve(t, f), f.images
}

func listImages(t *testing.T, s *testServer, query string) (list []imagetypes.Summary, tags string) {
	t.Helper()
	status, _, out := request(t, s.httpClient(t), "GET", "/images/json?"+query, "", "")
	if err := json.Unmarshal([]byte(out), &list); err != nil || status != http.StatusOK {
		t.Fatalf("%s: %d %s", query, status, out)
	}
	var all []string
	for _, img := range list {
		all = append(all, img.RepoTags...)
	}
	slices.Sort(all)
	return list, strings.Join(all, " ")
}

func TestImageFilters(t *testing.T) {
	s, images := serveTwoImages(t)
	if err := images.Tag("team/base:1", "other:1"); err != nil {
		t.Fatal(err)
	}
	for filter, want := range map[string]string{
		`{"before":["team/app:1"]}`:                     "other:1 team/base:1",
		`{"since":["team/base:1"]}`:                     "team/app:1",
		`{"until":["2026-01-15"]}`:                      "other:1 team/base:1",
		`{"until":["2026-03-01","2026-01-15"]}`:         "other:1 team/base:1",
		`{"label!":["kind=app"]}`:                       "other:1 team/base:1",
		`{"reference":["other"]}`:                       "other:1", // and not the image's other name
		`{"reference":["docker.io/team/*"]}`:            "team/app:1 team/base:1",
		`{"reference":["team/app:1"],"label":["kind"]}`: "team/app:1",
	} {
		if _, got := listImages(t, s, "filters="+filter); got != want {
			t.Errorf("filter %s selects %s, want %s", filter, got, want)
		}
	}
	if status, _, out := request(t, s.httpClient(t), "GET", `/images/json?filters={"before":["nothing"]}`, "", ""); status != http.StatusNotFound {
		t.Errorf("before a missing image: %d %s", status, out)
	}
	list, _ := listImages(t, s, "shared-size=1&manifests=1")
	for _, img := range list {
		if img.SharedSize <= 0 || img.SharedSize > img.Size {
			t.Errorf("%s shares %d of %d bytes, want the size of its first layer", img.RepoTags, img.SharedSize, img.Size)
		}
		if img.Containers != 0 || len(img.Manifests) != 1 || img.Manifests[0].Size.Content != img.Size {
			t.Errorf("%s has %d containers, and manifests %+v", img.RepoTags, img.Containers, img.Manifests)
		}
		if len(img.RepoDigests) != len(img.RepoTags) {
			t.Errorf("digests %s of %s", img.RepoDigests, img.RepoTags)
		}
	}
}

// TestReferenceOfDigest: an image that was pulled by its digest has no tag.
func TestReferenceOfDigest(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	img := &image.Image{Names: []string{"docker.io/team/app@" + digest}, Manifest: digest, Config: new(v1.ConfigFile)}
	for pattern, want := range map[string]bool{"team/app": true, "team/*": true, "other": false} {
		if got := (imageFilter{filters: filters{"reference": {pattern}}}).match(img); got != want {
			t.Errorf("reference=%s: %v, want %v", pattern, got, want)
		}
	}
}

// TestImagePrune: filters protect images from a prune.
func TestImagePrune(t *testing.T) {
	s, _ := serveTwoImages(t)
	for _, step := range []struct{ filters, left string }{
		{`{}`, "team/app:1 team/base:1"},
		{`{"dangling":["false"],"label":["kind=other"]}`, "team/app:1 team/base:1"},
		{`{"dangling":["false"],"label!":["kind"]}`, "team/app:1 team/base:1"},
		{`{"dangling":["0"],"until":["2026-01-15"]}`, "team/app:1"},
		{`{"dangling":["false"]}`, ""},
	} {
		status, _, out := request(t, s.httpClient(t), "POST", "/images/prune?filters="+step.filters, "", "")
		if _, left := listImages(t, s, ""); status != http.StatusOK || left != step.left {
			t.Errorf("prune %s answers %d %s and leaves %q, want %q", step.filters, status, out, left, step.left)
		}
	}
}

// TestImageEvents: changes of images are published with the names and IDs that Docker uses.
func TestImageEvents(t *testing.T) {
	s, images := serveTwoImages(t)
	img, err := images.Get("team/app:1")
	if err != nil {
		t.Fatal(err)
	}
	c := s.httpClient(t)
	request(t, c, "POST", "/images/team/app:1/tag?repo=copy", "", "")
	request(t, c, "GET", "/images/copy/get", "", "")
	request(t, c, "DELETE", "/images/copy", "", "")
	request(t, c, "DELETE", "/images/team/app:1", "", "")
	request(t, c, "POST", "/images/prune", "", "")
	past, _, cancel, err := model.Subscribe(s.events)
	if err != nil {
		t.Fatal(err)
	}
	defer cancel()
	var got []string
	for _, m := range past {
		if m.Type == "image" {
			got = append(got, strings.TrimSpace(string(m.Action)+" "+m.Actor.ID+" "+m.Actor.Attributes["name"]))
		}
	}
	twice := img.ID + " " + img.ID
	if want := []string{"tag " + img.ID + " copy:latest", "save " + twice, "untag " + twice, "untag " + twice, "delete " + twice, "prune"}; !slices.Equal(got, want) {
		t.Errorf("events\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestAncestor: the filter ancestor of `docker ps` finds containers by the ID and by each
// name of their image, and those of images that are built on it.
func TestAncestor(t *testing.T) {
	_, images := serveTwoImages(t)
	base, baseErr := images.Get("team/base:1")
	app, appErr := images.Get("team/app:1")
	if baseErr != nil || appErr != nil {
		t.Fatal(baseErr, appErr)
	}
	list := []model.Container{{ID: "1", Image: "team/base:1", ImageID: base.ID}, {ID: "2", Image: "renamed", ImageID: app.ID}, {ID: "3", Image: "host/sh"}}
	for term, want := range map[string]string{
		base.ID: "12", strings.TrimPrefix(app.ID, "sha256:")[:12]: "2", "team/app:1": "2", "team/base": "", "renamed": "", "host/sh": "3",
	} {
		q := listQuery{all: true, filters: filters{"ancestor": {term}}}
		var err error
		if q.images, err = derivedImages(images, q.filters["ancestor"]); err != nil {
			t.Fatal(err)
		}
		found, err := q.choose(list)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, c := range found {
			got += c.ID
		}
		if got != want {
			t.Errorf("ancestor=%s finds %q, want %q", term, got, want)
		}
	}
}

// TestParent: two images can have the same layers, and only one is the parent.
func TestParent(t *testing.T) {
	store, err := image.Open(t.TempDir(), image.Registries{})
	if err != nil {
		t.Fatal(err)
	}
	f := newFakeNode()
	f.images = imageStore{store}
	c := serve(t, f).httpClient(t)
	add := func(base *image.Image, author string) *image.Image {
		var files bytes.Buffer
		_ = tar.NewWriter(&files).Close() // in memory
		img, err := store.AddLayer(t.Context(), base, &v1.ConfigFile{OS: "linux", Author: author}, &files, "team/"+author)
		if err != nil {
			t.Fatal(err)
		}
		return img
	}
	for _, base := range []*image.Image{add(nil, "one"), add(nil, "two")} {
		add(base, "made")
		if _, _, out := request(t, c, "GET", "/images/team/made/json", "", ""); !strings.Contains(out, `"Parent":"`+base.ID) {
			t.Errorf("want the parent %s: %s", base.ID, out)
		}
	}
}

// TestLegacyImage: docker-compose asks in the newest version, but reads fields that Docker
// no longer sends.
func TestLegacyImage(t *testing.T) {
	s, _ := serveTwoImages(t)
	_, _, out := request(t, s.httpClient(t), "GET", "/images/team/app:1/json", "", "")
	var got struct{ Config, ContainerConfig map[string]any }
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	for _, c := range []map[string]any{got.Config, got.ContainerConfig} {
		if _, ok := c["Volumes"]; !ok || c["Labels"] == nil {
			t.Errorf("configuration %v, want Volumes and the image's labels", c)
		}
	}
}
