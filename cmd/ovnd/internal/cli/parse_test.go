//go:build linux

package cli

import (
	"os"
	"path/filepath"
	"testing"
)

func TestListenAddr(t *testing.T) {
	wd, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for in, want := range map[string]string{
		"1080": "127.0.0.1:1080", "0": "127.0.0.1:0", "127.0.0.3": "127.0.0.3:1080", "::1": "[::1]:1080",
		"127.0.0.3:9": "127.0.0.3:9", "[::1]:9": "[::1]:9", "localhost:9": "localhost:9",
		"/run/x.sock": "/run/x.sock", "./x.sock": filepath.Join(wd, "x.sock"),
		"web": "", "70000": "", "": "", "127.0.0.1:70000": "", "localhost:http": "",
	} {
		got, err := ListenAddr(in)
		if got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", in, got, err, want)
		}
	}
}
