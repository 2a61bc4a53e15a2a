//go:build linux

package doctor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestShutdown(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	t.Setenv("XDG_RUNTIME_DIR", dir)
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\necho 5s\n"), 0o755); err != nil { //nolint:gosec // a program
		t.Fatal(err)
	}
	if found := new(host).shutdown(t.Context()); found != nil {
		t.Errorf("without a user's systemd: %+v", found)
	}
	if err := os.MkdirAll(filepath.Join(dir, "systemd/private"), 0o700); err != nil {
		t.Fatal(err)
	}
	if found := fmt.Sprint(new(host).shutdown(t.Context())); !strings.Contains(found, "after 5s") || !strings.Contains(found, "daemon-reload") {
		t.Errorf("with Ubuntu's limit: %s", found)
	}
}
