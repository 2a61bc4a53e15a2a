package check

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/goreleaser/goreleaser/v2/pkg/config"
)

const root = "../.."

// goreleaser accepts the configuration, and the files that it names exist.
func TestRelease(t *testing.T) {
	project, err := config.Load(filepath.Join(root, ".goreleaser.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	var files []string
	for _, b := range project.Builds {
		files = append(files, filepath.Join(b.Main, "main.go"))
	}
	for _, a := range project.Archives {
		for _, f := range a.Files {
			files = append(files, f.Source)
		}
	}
	for _, d := range project.Dockers {
		files = append(files, d.Dockerfile)
	}
	if project.Version != 2 || len(files) < 5 || len(project.Dockers) != 4 || project.Dockers[1].Goarch != "arm64" {
		t.Errorf("it names %q, and the images %+v", files, project.Dockers)
	}
	for _, f := range files {
		if _, err := os.Stat(filepath.Join(root, f)); err != nil {
			t.Error(err)
		}
	}
}

// A release has an archive for each system and architecture, and packages for Linux only.
func TestReleaseTargets(t *testing.T) {
	project, err := config.Load(filepath.Join(root, ".goreleaser.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	targets := func(ids []string) (list []string) {
		for _, b := range project.Builds {
			if !slices.Contains(ids, b.ID) {
				continue
			}
			for _, system := range b.Goos {
				for _, arch := range b.Goarch {
					list = append(list, system+"/"+arch)
				}
			}
		}
		return list
	}
	var archived []string
	for _, a := range project.Archives {
		archived = append(archived, targets(a.IDs)...)
	}
	want := []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64", "windows/amd64", "windows/arm64"}
	want = append(want, want[:2]...) // ovnd-guest
	if !slices.Equal(archived, want) {
		t.Errorf("archives for %q, want %q", archived, want)
	}
	for _, p := range project.NFPMs {
		if packaged := targets(p.IDs); !slices.Equal(packaged, want[:2]) {
			t.Errorf("packages of %s for %q, want %q", p.ID, packaged, want[:2])
		}
	}
}

// This test refuses what goreleaser refuses.
func TestReleaseStrict(t *testing.T) {
	for _, text := range []string{"version: 2\nbuild: []", "version: 2\nbuilds: [{goos: {}}]"} {
		if _, err := config.LoadReader(strings.NewReader(text)); err == nil {
			t.Errorf("taken: %s", text)
		}
	}
}
