package check

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/goreleaser/nfpm/v2"
)

// nfpm accepts the configuration for both formats, and each has the program, its unit,
// manual pages and the completion of three shells.
func TestPackages(t *testing.T) {
	c, err := nfpm.ParseFileWithEnvMapping(filepath.Join(root, "packaging", "nfpm.yaml"), func(name string) string {
		return map[string]string{"VERSION": "1.2.3", "GOARCH": "arm64"}[name]
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, format := range []string{"deb", "rpm"} {
		info, err := c.Get(format)
		if err != nil {
			t.Fatal(err)
		}
		if info.Version != "1.2.3" || info.Arch != "arm64" {
			t.Errorf("%s: version %s for %s", format, info.Version, info.Arch)
		}
		var files []string
		for _, f := range info.Contents {
			if f.Packager == "" || f.Packager == format {
				files = append(files, f.Destination)
			}
		}
		all := strings.Join(files, "\n")
		hasProfile := strings.Contains(all, "/usr/share/ovnd/apparmor") && info.Scripts.PostInstall != "" && info.Scripts.PreRemove != ""
		if hasProfile != (format == "deb") {
			t.Errorf("%s: installs an AppArmor profile: %t", format, hasProfile)
		}
		for _, want := range []string{"/usr/bin/ovnd", "/systemd/user/ovnd.service", "/man1", "bash-completion", "zsh/", "fish/", "/usr/share/"} {
			if !strings.Contains(all, want) {
				t.Errorf("%s: no %s among\n%s", format, want, all)
			}
		}
	}
}

// Both programs are /usr/bin/ovnd, so their packages exclude each other.
func TestGuestPackage(t *testing.T) {
	c, err := nfpm.ParseFileWithEnvMapping(filepath.Join(root, "packaging", "nfpm-guest.yaml"), func(string) string { return "1" })
	if err != nil {
		t.Fatal(err)
	}
	if c.Contents[0].Destination != "/usr/bin/ovnd" || strings.Join(c.Conflicts, " ") != "ovnd" {
		t.Errorf("it installs %s, and conflicts with %q", c.Contents[0].Destination, c.Conflicts)
	}
}
