package backup

import "testing"

func TestNamesOfVolumesAreNoPaths(t *testing.T) {
	for name, valid := range map[string]bool{"data": true, "a/b": false, "..": false, ".": false, "../a": false} {
		if err := (&Manifest{Volumes: []string{name}}).checkNames(); (err == nil) != valid {
			t.Errorf("%q: %v", name, err)
		}
	}
}
