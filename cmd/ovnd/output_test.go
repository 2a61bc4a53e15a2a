//go:build linux

package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestOutputStaysAfterError: an archive that breaks off does not replace a good one.
func TestOutputStaysAfterError(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.String(), "broken") {
			w.Header().Set("Content-Length", "100")
			_, _ = io.WriteString(w, "half")
			return
		}
		_, _ = io.WriteString(w, "good")
	}))
	defer node.Close()
	for group, command := range map[string]string{"image": "save", "container": "export"} {
		path := filepath.Join(t.TempDir(), "backup.tar")
		args := []string{"--host", "tcp://" + node.Listener.Addr().String(), group, command, "-o", path}
		ovndCommand(t, append(args, "app")...).want(t, "", "", 0)
		if r := ovndCommand(t, append(args, "broken")...); r.code == 0 {
			t.Errorf("%s: %+v", command, r)
		}
		got, err := os.ReadFile(path)
		if all, _ := os.ReadDir(filepath.Dir(path)); err != nil || string(got) != "good" || len(all) != 1 {
			t.Errorf("%s leaves %q in %v, error %v", command, got, all, err)
		}
	}
}
