package api

import "testing"

func TestCompareVersions(t *testing.T) {
	for version, want := range map[string]int{"1.24": 0, "1.24.0": 0, "1.24.": 0, "1.9": -1, "1": -1, ".": -1, "1.24.1": 1, "1.100": 1, "2": 1} {
		if got := compareVersions(version, "1.24"); got != want {
			t.Errorf("%s and 1.24: %d, want %d", version, got, want)
		}
	}
}
