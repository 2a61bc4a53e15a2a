package directory

import (
	"strings"
	"testing"
)

func TestCleanHostname(t *testing.T) {
	for name, want := range map[string]string{
		"":                            "",
		"büro-1.example":              "büro-1.example",
		"a\x1b[2Jb\n\tc d":            "a?[2Jb??c?d",
		"\u202egpj\u009b\xff":         "?gpj??",
		strings.Repeat("x", 1000):     strings.Repeat("x", MaxHostname),
		strings.Repeat("x", 63) + "ü": strings.Repeat("x", 63),
	} {
		if got := CleanHostname(name); got != want {
			t.Errorf("CleanHostname(%q) = %q, want %q", name, got, want)
		}
	}
}
