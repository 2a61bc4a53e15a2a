package buildinfo

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestCommitOf(t *testing.T) {
	for version, want := range map[string][2]string{
		"0.0.0-20261221171022-7d6667f0a1b2":         {"7d6667f0a1b2", "2026-12-21T17:10:22Z"},
		"1.2.4-0.20261221171022-7d6667f0a1b2+dirty": {"7d6667f0a1b2", "2026-12-21T17:10:22Z"},
		"1.2.3-rc.1.0.20261221171022-7d6667f0a1b2":  {"7d6667f0a1b2", "2026-12-21T17:10:22Z"},
		"1.2.3": {}, "dev": {}, "0.0.0-20261399171022-7d6667f0a1b2": {},
	} {
		if commit, at := commitOf(version); commit != want[0] || at != want[1] {
			t.Errorf("%s: commit %q of %q", version, commit, at)
		}
	}
}

func TestNumber(t *testing.T) {
	for version, want := range map[string]string{
		"0.0.0-20261226171022-eb41d1d0a1b2":       "0.5.0",
		"0.0.0-20261229040000-2993e20d0a1b":       "0.6.0",
		"0.0.0-20261226171022-eb41d1d0a1b2+dirty": "0.0.0-20261226171022-eb41d1d0a1b2+dirty",
		"0.0.0-20261221171022-7d6667f0a1b2":       "0.0.0-20261221171022-7d6667f0a1b2",
		"0.7.0-dev+e057da1":                       "0.7.0",
		"0.7.0-dev+8266c0c":                       "0.7.0-dev+8266c0c",
		"28.2.2":                                  "28.2.2",
		"dev":                                     "dev",
	} {
		if got := Number(version); got != want {
			t.Errorf("%s is %s, want %s", version, got, want)
		}
	}
	if version, _, _ := Read(); !strings.HasPrefix(version, next) {
		t.Errorf("this program is %s", version)
	}
}

// TestReleases holds the Makefile, the changelog and this package together.
func TestReleases(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	commits := strings.Fields(regexp.MustCompile(`(?m)^RELEASES := (.*)$`).FindStringSubmatch(read("../../../Makefile"))[1])
	if want := fmt.Sprintf("0.%d.0", len(commits)+1); len(commits) != len(releases) || next != want || previousMinor != len(commits) {
		t.Errorf("the Makefile has %d releases, this package %d, and the next is %s", len(commits), len(releases), next)
	}
	page := read("../../../docs/reference/versions.md")
	for i, commit := range commits {
		row := fmt.Sprintf("## 0.%d\n\nCommit %s", i+1, commit)
		if releases[commit] != fmt.Sprintf("0.%d.0", i+1) || !strings.Contains(page, row) {
			t.Errorf("%s is %q here; versions.md needs %q", commit, releases[commit], row)
		}
	}
}

func TestIsBefore(t *testing.T) {
	for version, want := range map[string]bool{
		"dev": true, "0.0.0-20261228120000-2993e20d0000+dirty": true, "0.6.0": true, "0.7.0-dev+1234567": false, "0.10.0": false, "1.0.0": false,
		"": false, "ovnet v0.3.0": false, "28.2.2": false,
	} {
		if IsBefore(version, 7) != want {
			t.Errorf("IsBefore(%q, 7) is not %v", version, want)
		}
	}
}
