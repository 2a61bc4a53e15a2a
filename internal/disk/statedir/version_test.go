package statedir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
)

func TestVersion(t *testing.T) {
	for name, c := range map[string]struct{ stored, refusal string }{
		"0.12":    {},
		"current": {stored: `{"Version":1,"Program":"0.13.0"}`},
		"newer":   {`{"Version":2,"Program":"0.14.0","More":true}`, "has version 2, from ovnd 0.14.0"},
		"damaged": {`{"Vers`, "state-version.json is damaged"},
	} {
		t.Run(name, func(t *testing.T) {
			p := testPaths(t)
			file := VersionFile.In(p.StateDir)
			if c.stored != "" {
				if err := os.WriteFile(file, []byte(c.stored), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			lock, err := p.Lock(errRunning)
			if err == nil {
				defer lock.Close()
				err = lock.Sign()
			}
			if (err != nil) != (c.refusal != "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("the start: %v, want %q", err, c.refusal)
			}
			text, _ := os.ReadFile(file)
			if c.stored != "" && string(text) != c.stored || c.stored == "" && !strings.HasPrefix(string(text), `{"Version":1,"Program":"0.`) {
				t.Errorf("the file has %q", text)
			}
			if _, foreign := Root.Split(p.StateDir); len(foreign) > 0 {
				t.Errorf("no clean-up would remove %q", foreign)
			}
		})
	}
}

// The `down` of 0.12 would leave a job's directory with that file, and a full disk must not stop a start.
func TestStartWithoutVersion(t *testing.T) {
	job, full := filepath.Join(t.TempDir(), "job-01234567-0123456789ab"), testPaths(t).StateDir
	if err := os.MkdirAll(filepath.Join(VersionFile.In(full)+atomicfile.TempSuffix, "in the way"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{job, full} {
		lock, err := pathsIn(dir, Run.In(dir)).Lock(errRunning)
		if err != nil {
			t.Fatal(err)
		}
		if err := lock.Sign(); err != nil || inode.Exists(VersionFile.In(dir)) {
			t.Errorf("%s: %v, or it has a version", dir, err)
		}
		lock.Close()
	}
}
