package apiserver

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
)

// A process chooses its own name, which may look like the fields after it.
func TestReadProcess(t *testing.T) {
	own, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "7"), 0o700); err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(own), ") ")
	if err := os.WriteFile(filepath.Join(dir, "7", "stat"), []byte("7 (a) R 1 (b) "+rest), 0o600); err != nil {
		t.Fatal(err)
	}
	fs, err := procfs.NewFS(dir)
	if err != nil {
		t.Fatal(err)
	}
	proc, err := fs.Proc(7)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	p, err := readProcess(proc, now.Add(-time.Hour), now)
	if err != nil || p.pid != 7 || p.name != "a) R 1 (b" || p.ppid != os.Getppid() || p.args != "[a) R 1 (b]" || p.user != "?" {
		t.Errorf("%+v, %v", p, err)
	}

	self, err := procfs.Self()
	if err != nil {
		t.Fatal(err)
	}
	p, err = readProcess(self, now.Add(-time.Hour), now)
	if err != nil || p.pid != os.Getpid() || !strings.HasPrefix(p.args, os.Args[0]) || p.rss == 0 || p.user == "?" {
		t.Errorf("%+v, %v", p, err)
	}
	for name, column := range psColumns {
		if column.value(p) == "" {
			t.Errorf("column %s is empty", name)
		}
	}
}
