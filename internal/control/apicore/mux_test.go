package apicore

import "testing"

func TestOlderThan(t *testing.T) {
	for version, order := range map[string]int{"1.24": 0, "1.24.0": 0, "1.24.": 0, "1.9": -1, "1": -1, ".": -1, "1.24.1": 1, "1.100": 1, "2": 1} {
		if older, newer := OlderThan(version, "1.24"), OlderThan("1.24", version); older != (order < 0) || newer != (order > 0) {
			t.Errorf("%s and 1.24: older %t, newer %t, want the order %d", version, older, newer, order)
		}
	}
}
