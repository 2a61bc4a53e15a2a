package proxies

import (
	"net"
	"testing"
)

func TestCanListen(t *testing.T) {
	ln, err := net.Listen("tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if port := uint16(ln.Addr().(*net.TCPAddr).Port); canListen(port) {
		t.Errorf("port %d, which is taken, is free", port)
	}
}
