package image

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// layoutArchive returns an OCI layout with the image app:1 for several architectures.
func layoutArchive(t *testing.T, architectures ...string) []byte {
	t.Helper()
	var index v1.ImageIndex = empty.Index
	for _, arch := range architectures {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add:      build(t, arch, layer(t, file{name: "cpu", text: arch})),
			Platform: &v1.Platform{OS: "linux", Architecture: arch},
		})
	}
	dir, err := layout.Write(t.TempDir(), empty.Index)
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	named := layout.WithAnnotations(map[string]string{"io.containerd.image.name": "app:1"})
	if err := errors.Join(dir.AppendIndex(index, named), w.AddFS(os.DirFS(string(dir))), w.Close()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestLoadPlatformsOfIndex(t *testing.T) {
	archive := layoutArchive(t, "s390x", "riscv64")
	for architectures, problem := range map[string]string{
		"riscv64":       "",
		"ppc64le":       "no image for linux/ppc64le, only for linux/riscv64, linux/s390x",
		"riscv64 s390x": "one platform of an image",
	} {
		var wanted []ocispec.Platform
		for arch := range strings.FieldsSeq(architectures) {
			wanted = append(wanted, ocispec.Platform{OS: "linux", Architecture: arch})
		}
		s := open(t)
		_, err := s.Load(t.Context(), bytes.NewReader(archive), wanted...)
		if problem != "" {
			if left := remains(t, s); err == nil || !strings.Contains(err.Error(), problem) || len(left) > 0 {
				t.Errorf("%s: error %v, want %q; left %v", architectures, err, problem, left)
			}
		} else if img, getErr := s.Get("app:1"); getErr != nil || img.Config.Architecture != architectures {
			t.Errorf("%s: %v, %v", architectures, img, errors.Join(err, getErr))
		}
	}
}
