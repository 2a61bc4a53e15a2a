package image

import (
	"archive/tar"
	"errors"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// TestOwners: with one user ID, files have their recorded owners. So do those that 0.6 has unpacked, with or without a recipe.
func TestOwners(t *testing.T) {
	layer := tarOf(t,
		file{name: "home/", kind: tar.TypeDir, mode: 0o500, uid: 1000}, file{name: "home/key", text: "x", mode: 0o400, uid: 69637},
		file{name: "home/link", kind: tar.TypeSymlink, link: "../forged", uid: 5}, file{name: "forged", pax: map[string]string{tarfile.OwnerRecord: "5:5"}},
	)
	want := map[string]owners.Owner{"home": {UID: 1000, GID: 1000}, "home/key": {UID: 69637, GID: 69637}, "forged": owners.Root}
	check := func(when, dir string) {
		for name, owner := range want {
			if got, _ := owners.Get(filepath.Join(dir, name)); got != owner {
				t.Errorf("%s: %s belongs to %s, want %s", when, name, got, owner)
			}
		}
	}
	withRecipe := openEarly(t)
	load(t, withRecipe, savedArchive(t, layer, layer))
	withBlob, _ := earlierStore(t, layer)
	for name, s := range map[string]*Store{"with a recipe": withRecipe, "with a blob": withBlob} {
		dir := unpack(t, s, must(s.Get("app:1")))
		check(name, dir)
		for _, owned := range []string{"home", "home/key"} {
			path := filepath.Join(dir, owned)
			if err := errors.Join(unix.Chmod(path, 0o700), unix.Removexattr(path, owners.Attribute), unix.Chmod(path, 0o500)); err != nil {
				t.Fatal(err)
			}
		}
		if err := unix.Removexattr(dir, ownersMark); err != nil {
			t.Fatal(err)
		}
		check(name+", of 0.6", unpack(t, s, must(s.Get("app:1"))))
	}
}
