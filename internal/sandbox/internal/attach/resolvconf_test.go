package attach

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A file that was replaced twice gets its original content back. A file that another
// program has written in the meantime is not changed.
func TestResolvFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	for _, was := range []string{"", "nameserver 1.1.1.1\n", "a\n#ovnd# b\nc", "\n\n"} {
		if err := os.WriteFile(path, []byte(was), 0o644); err != nil {
			t.Fatal(err)
		}
		for range 2 { // the first process is killed
			f, err := readResolv(path)
			if err != nil || string(f.was) != was && string(f.was) != was+"\n" {
				t.Fatalf("%q: %+v, %v", was, f, err)
			}
			f.ours = []byte("nameserver 127.0.0.11\n")
			if err := f.replace(); err != nil {
				t.Fatal(err)
			}
		}
		f, err := readResolv(path)
		if err != nil {
			t.Fatal(err)
		}
		f.ours = []byte("nameserver 127.0.0.11\n")
		f.restore()
		if b, err := os.ReadFile(path); err != nil || strings.TrimSuffix(string(b), "\n") != strings.TrimSuffix(was, "\n") {
			t.Errorf("%q became %q, %v", was, b, err)
		}
		if err := f.replace(); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte("mine"), 0o644); err != nil {
			t.Fatal(err)
		}
		f.restore()
		if b, err := os.ReadFile(path); err != nil || string(b) != "mine" {
			t.Errorf("somebody else's became %q, %v", b, err)
		}
	}
	if f, err := readResolv(path + "/none"); err == nil {
		t.Errorf("%+v", f)
	}
	f, err := readResolv("")
	if err != nil || f.replace() != nil || f.serves(netip.MustParseAddr("127.0.0.11")) {
		t.Errorf("%+v, %v", f, err)
	}
}
