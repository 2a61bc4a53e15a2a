package listeners

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestOwnAddrs(t *testing.T) {
	for bound, want := range map[string]string{ // ! marks the socket of another program
		"127.0.0.1":          "[127.0.0.1]",
		"::1 !127.0.0.1":     "[::1]",
		"0.0.0.0":            "[127.0.0.1]",
		"::":                 "[::1 127.0.0.1]",
		":: !0.0.0.0":        "[::1]",
		"0.0.0.0 !127.0.0.1": "[]",
		"0.0.0.0 !0.0.0.0":   "[]",
		"127.0.0.1 !0.0.0.0": "[127.0.0.1]",
		"10.0.0.5":           "[10.0.0.5]",
		"!127.0.0.1":         "[]",
	} {
		var sockets []Socket
		for text := range strings.FieldsSeq(bound) {
			addr, other := strings.CutPrefix(text, "!")
			sockets = append(sockets, Socket{"tcp", netip.AddrPortFrom(netip.MustParseAddr(addr), 80), !other})
		}
		if got := fmt.Sprint(OwnAddrs(sockets)); got != want {
			t.Errorf("sockets on %s: %s, want %s", bound, got, want)
		}
	}
}

func TestBelow(t *testing.T) {
	tcp, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for root, own := range map[int]bool{os.Getppid(): true, os.Getpid(): false} {
		sockets, err := Below(root)
		for _, a := range []net.Addr{tcp.Addr(), udp.LocalAddr()} {
			if want := (Socket{a.Network(), netip.MustParseAddrPort(a.String()), own}); !slices.Contains(sockets, want) {
				t.Errorf("below process %d: %v, %v; want %v", root, sockets, err, want)
			}
		}
	}
}

func TestParseSocketInfo(t *testing.T) {
	const socket, proto = 24, 24 + 240 // the offsets of socket_info, and of its union
	for want, fields := range map[string]map[int]byte{
		"{tcp 127.0.0.1:80 false} true":   {socket + 232: 2, proto + 80: 1, proto + 5: 80, proto + 24: 1, proto + 60: 127, proto + 63: 1},
		"{tcp [::]:80 false} true":        {socket + 232: 2, proto + 80: 1, proto + 5: 80, proto + 24: 3},
		"{udp [::1]:53 false} true":       {socket + 232: 1, socket + 156: 17, proto + 5: 53, proto + 24: 2, proto + 63: 1},
		"{ invalid AddrPort false} false": {socket + 232: 2, proto + 80: 4, proto + 5: 80, proto + 24: 1},
	} {
		var info [xnuInfoLen]byte
		for offset, b := range fields {
			info[offset] = b
		}
		if got := fmt.Sprint(parseSocketInfo(&info)); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
