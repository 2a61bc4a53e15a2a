//go:build unix

package sessions

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestListenLocal checks that only a stale socket is replaced, and that listening on
// 0.0.0.0 does not open the port to IPv6.
func TestListenLocal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	one, err := listenLocal(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := listenLocal(path); err == nil || !strings.Contains(err.Error(), "another program listens") {
		t.Errorf("where another program listens: %v", err)
	}
	one.(*net.UnixListener).SetUnlinkOnClose(false)
	_ = one.Close()
	two, err := listenLocal(path)
	if err != nil {
		t.Fatalf("in place of a stale one: %v", err)
	}
	_ = two.Close()
	if _, err := listenLocal(t.TempDir()); err == nil {
		t.Error("a directory was replaced")
	}
	if _, err := listenLocal("192.0.2.1:1"); err == nil {
		t.Error("listens on an address that this machine does not have")
	}
	all, err := listenLocal("0.0.0.0:0")
	if err != nil {
		t.Fatal(err)
	}
	defer all.Close()
	if at := all.Addr().String(); !strings.HasPrefix(at, "0.0.0.0:") {
		t.Errorf("for 0.0.0.0 it listens on %s", at)
	}
}

func TestListenPathIsPrivate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	ln, err := listenLocal(path)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 || ln.Addr().String() != path {
		t.Errorf("%s: %v, %v", ln.Addr(), info, err)
	}
	_ = ln.Close()
	if _, err := os.Stat(path); err == nil {
		t.Error("the file outlives the listener")
	}
}

// Linux refuses such a listener by itself, so only this test runs the probe there.
func TestWildcardTaken(t *testing.T) {
	port := otherProgram(t, "tcp4", "0.0.0.0")
	if !wildcardTaken(netip.MustParseAddrPort("127.0.0.1:" + port)) {
		t.Errorf("the listener on *:%s is not noticed", port)
	}
	if wildcardTaken(netip.MustParseAddrPort("127.0.0.1:0")) {
		t.Error("a free port is taken")
	}
}
