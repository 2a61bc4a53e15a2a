package background

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestCheckUnit checks a node whose unit has changed since its start.
func TestCheckUnit(t *testing.T) {
	dir := t.TempDir()
	script := func(name, text string) string {
		path := filepath.Join(dir, name)
		// By another process, or a child of a parallel test could keep the file open for writing.
		if out, err := exec.Command("sh", "-ec", `printf '#!/bin/sh\n%s\n' "$1" >"$0"; chmod +x "$0"`, path, text).CombinedOutput(); err != nil {
			t.Fatal(err, out)
		}
		return path
	}
	good, failing := script("good", "echo "+CheckPassed), script("failing", "echo no address; exit 1")
	earlier := script("earlier", "echo unknown flag: $3; exit 1")
	n := &runningNode{pid: os.Getpid(), args: []string{"/gone/ovnd", "up", "--foreground"}}
	for _, c := range []struct{ program, args, restart, want string }{
		{good, "up --foreground", "on-failure", ""},
		{earlier, "up --foreground", "always", "is ovnd 0.11 or older"},
		{failing, "up --foreground $OPTIONS", "always", ""},
		{failing, "up --foreground", "always", "no address"},
		{script("older", "echo unknown flag: $2; exit 125"), "up --foreground", "always", "unknown flag: --foreground"},
		{good, "up --foreground", "no", "Restart=no"},
		{"/gone/ovnd", "up --foreground", "always", "cannot run its program"},
	} {
		start := fmt.Sprintf("{ path=%s ; argv[]=%[1]s %s ; ignore_errors=no ; start_time=[n/a] ; pid=0 }", c.program, c.args)
		err := n.checkUnit(t.Context(), "ovnd.service", map[string]string{"MainPID": fmt.Sprint(n.pid), "Restart": c.restart, "ExecStart": start})
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
