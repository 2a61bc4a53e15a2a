//go:build linux

package main

import (
	"strings"
	"testing"
)

// A command for this machine does not act on it when the user has named another.
func TestLocalCommandsRefuseAnotherMachine(t *testing.T) {
	for _, name := range []string{"doctor", "upgrade", "enable", "disable"} {
		r := ovndCommand(t, "--state-dir", t.TempDir(), "-H", "ssh://server.invalid", name)
		if r.code == 0 || !strings.Contains(r.err, "works only on the machine") {
			t.Errorf("%s: %+v", name, r)
		}
	}
}
