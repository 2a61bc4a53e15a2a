package buildinfo

import "testing"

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
