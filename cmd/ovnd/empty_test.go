//go:build linux

package main

import (
	"strings"
	"testing"
)

// An empty option must not make a destructive command hit the default node, the default project, or everything.
func TestEmptyOptions(t *testing.T) {
	onSmallMachine(t, false, func(t *testing.T, n *realNode) {
		n.must("volume", "create", "kept")
		t.Setenv("OVND_STATE_DIR", n.state)
		refused := func(line string) {
			args := strings.Split(strings.ReplaceAll(line, "''", ""), " ")
			if r := ovndCommand(t, args...); r.code == 0 || !strings.Contains(r.err, "could hit more than you mean") {
				t.Errorf("%s: %+v", line, r)
			}
		}
		for _, line := range []string{
			"--state-dir '' uninstall -f", "uninstall -f --state-dir=", "--state-dir '' down", "-H '' volume rm kept", "--state-dir '' swarm leave -f",
			"volume prune -af --filter ''", "volume prune -af --filter=label!=", "system prune -f --filter=", "compose -p '' down -v",
		} {
			refused(line)
		}
		ovndCommand(t, "--state-dir", "", "volume", "ls", "-q").want(t, "kept\n", "", 0)
		t.Setenv("OVND_STATE_DIR", "")
		for _, line := range []string{"uninstall -f", "volume prune -af", "swarm leave -f"} {
			refused(line)
		}
		n.must("volume", "prune", "-f") // the option wins over the variable
	})
}
