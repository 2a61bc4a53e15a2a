//go:build linux

package guests

import (
	"testing"
	"time"
)

func TestParseExpires(t *testing.T) {
	now := time.Date(2030, 1, 30, 12, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]int64{
		"": 0, "never": -1, "15s": 15, "1ms": 1, "12h": 43200, "7d": 604800, "2w": 1209600, "1w1d1h": 694800,
		"2030-01-30": 43199, "2030-01-30 13:00": 3600, "2030-01-30T13:00:00Z": 7200,
	} {
		if got, err := parseExpires(text, now); got != want || err != nil {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"0", "0d", "7", "-1h", "soon", "2030-01-29", "99999999999999d", "1d1w", "1d\n"} {
		if got, err := parseExpires(text, now); err == nil {
			t.Errorf("%q: %d", text, got)
		}
	}
}

func TestParseBandwidth(t *testing.T) {
	for text, want := range map[string]int64{"5MB": 5e6, "5m": 5e6, "40Mbit/s": 5e6, "100": 100, "0": 0, "1bit": 0, "fast": 0} {
		if got, err := parseBandwidth(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
}
