package statedir

import (
	"os"
	"strings"
	"testing"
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
