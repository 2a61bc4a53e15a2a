package capture

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

// packets returns IP packets of several kinds.
func packets() (list [][]byte) {
	add := func(src, dst string, protocol uint8, sport, dport uint16, flags byte, size int) {
		s, d := netip.MustParseAddr(src), netip.MustParseAddr(dst)
		at := encap.IPv4HeaderLen
		if s.Is6() {
			at = encap.IPv6HeaderLen
		}
		b := make([]byte, at+size)
		if s.Is6() {
			encap.PutIPv6(b, s, d, protocol, 64, size)
		} else {
			encap.PutIPv4(b, s, d, protocol, size)
		}
		binary.BigEndian.PutUint16(b[at:], sport)
		binary.BigEndian.PutUint16(b[at+2:], dport)
		switch protocol {
		case encap.ProtocolTCP:
			b[at+12], b[at+13] = 5<<4, flags
		case encap.ProtocolUDP:
			binary.BigEndian.PutUint16(b[at+4:], uint16(size))
		}
		list = append(list, b)
	}
	add("10.0.0.2", "10.0.0.3", encap.ProtocolTCP, 40000, 80, 2, 20)
	add("10.0.0.3", "10.0.0.2", encap.ProtocolTCP, 80, 40000, 18, 20)
	add("10.0.0.3", "10.0.0.2", encap.ProtocolTCP, 80, 40000, 17, 1400)
	add("10.0.0.2", "10.0.1.9", encap.ProtocolUDP, 5353, 53, 0, 40)
	add("10.0.1.9", "192.0.2.1", encap.ProtocolUDP, 8080, 8081, 0, 500)
	add("10.0.0.2", "10.0.0.3", protocolICMP, 0x0800, 0, 0, 64)
	add("2001:db8::1", "2001:db8::2", encap.ProtocolTCP, 443, 50000, 16, 20)
	add("2001:db8::2", "2001:db8:1::2", encap.ProtocolUDP, 53, 53, 0, 100)
	add("2001:db8::2", "2001:db8::1", encap.ProtocolICMPv6, 0x8000, 0, 0, 64)
	return list
}

var filters = []string{
	"", "ip", "ip6", "tcp", "udp", "icmp", "icmp6", "not tcp", "! tcp", "tcp port 80", "port 53", "udp port 53", "src port 80",
	"tcp dst port 80", "portrange 8000-8100", "host 10.0.0.2", "src host 10.0.0.2", "dst 10.0.0.2", "host 2001:db8::1",
	"net 10.0.0.0/24", "net 10.0.1", "src net 10.0.0.0/24 and not icmp", "dst net 2001:db8:1::/48", "less 100", "greater 500", // tcpdump adds 16 bytes of link header
	"tcp or udp and port 53", "(tcp or udp) and port 53", "tcp port 80 or icmp", "host 10.0.0.2 && (port 80 || port 53)",
	"tcp[tcpflags] & tcp-syn != 0", "tcp[tcpflags] & (tcp-syn|tcp-fin) != 0", "tcp[13] & 2 = 0", "src and dst net 10.0.0.0/16",
	"src or dst port 53", "ip proto 17", "ip host 10.0.0.3", "tcp src port 80", "proto 17", "net 10.0.0.2",
	// A value without a keyword has those of the one before.
	"src 10.0.0.2 or 10.0.1.9", "port 80 or 443", "tcp port 80 or 53", "src port 80 or 8080 or icmp", "host 10.0.0.2 and 10.0.0.3", "not port 80 and 53",
	"port (80 or 53)", "src host (10.0.0.2 or 10.0.1.9) and udp", "port 80 or tcp[tcpflags] & tcp-fin != 0", "dst net 10.0.1.0/24 or 192.0.2.0/24",
}

// TestFiltersAsTcpdump has tcpdump read a capture with each filter: it selects the same
// packets.
func TestFiltersAsTcpdump(t *testing.T) {
	tcpdump := lab.Program(t, "tcpdump")
	file := filepath.Join(t.TempDir(), "all.pcapng")
	var all bytes.Buffer
	w, err := NewWriter(&all, "test")
	if err != nil {
		t.Fatal(err)
	}
	for i, p := range packets() {
		// The second is tcpdump's name for the packet. Two interfaces, because tcpdump
		// does not accept all combinations.
		if err := w.WritePacket(Packet{Interface: string(rune('a' + i%2)), Time: time.Unix(int64(i), 0), Data: p, Length: len(p), Comment: "packet"}); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.WriteLost(time.Unix(9, 0), 7); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, all.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, text := range filters {
		out, err := exec.Command(tcpdump, "-n", "-tt", "-r", file, text).Output()
		if err != nil {
			t.Errorf("tcpdump %q: %v", text, err)
			continue
		}
		want := make(map[string]bool)
		for line := range strings.Lines(string(out)) {
			want[line[:1]] = true
		}
		f, err := ParseFilter(text)
		if err != nil {
			t.Error(err)
			continue
		}
		for i, p := range packets() {
			if got := f.Match(p); got != want[string(rune('0'+i))] {
				t.Errorf("%q selects packet %d: %t, tcpdump: %t", text, i, got, !got)
			}
			// The end of a packet may be missing, but the headers decide.
			if text != "" && f.Match(p[:min(len(p), 60)]) != f.Match(p) {
				t.Errorf("%q selects packet %d only if it is whole", text, i)
			}
		}
	}
}

func TestFilterErrors(t *testing.T) {
	for text, want := range map[string]string{
		"tcp port":                 `"" is not a number`,
		"port http":                `"http" is not a number`,
		"host web":                 `"web" is not an IP address`,
		"port 80 or":               "unexpected end",
		"tcp[13] & 2 = x":          "not a TCP flag",
		"port 80 or icmp or 53":    "not an IP address",
		"(tcp":                     "parenthesis",
		"tcp)":                     "unexpected",
		"vlan 3":                   `unknown keyword "vlan"`,
		"and":                      `unknown keyword "and"`,
		"net 10.0.0.0/99":          "not a network",
		"portrange 5":              "two ports",
		"tcp[tcpflags] & x = 1":    "not a TCP flag",
		"tcpflags:2":               "not an IP address",
		"tcpflags:":                "not an IP address",
		"tcpflags:2:equal:2":       "not an IP address",
		"tcp[13] & (2:x:2) = 2":    "not a TCP flag",
		"tcp[13] & () = 2":         "not a TCP flag",
		"tcp[13]&2":                "write it as",
		"tcp[tcpflags] & 2 > 0":    "write it as",
		strings.Repeat("(", 99):    "nested",
		strings.Repeat("x", 1<<13): "at most",
	} {
		if _, err := ParseFilter(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: error is %v, want one with %q", text, err, want)
		}
	}
}

// TestCopy copies whole blocks and counts packets.
func TestCopy(t *testing.T) {
	var all bytes.Buffer
	w, err := NewWriter(&all, "test")
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range packets() {
		if err := w.WritePacket(Packet{Interface: "a", Data: p, Length: len(p)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.WriteLost(time.Unix(9, 0), 7); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	n, lost, err := Copy(&out, bytes.NewReader(all.Bytes()), 0)
	if err != nil || n != len(packets()) || lost != 7 || !bytes.Equal(out.Bytes(), all.Bytes()) {
		t.Errorf("copied %d packets, %d lost, %v, want %d and 7", n, lost, err, len(packets()))
	}
	if n, _, err = Copy(io.Discard, bytes.NewReader(all.Bytes()), 2); n != 2 || err != nil {
		t.Errorf("copied %d packets, %v, want 2", n, err)
	}
	out.Reset()
	if _, _, err = Copy(&out, bytes.NewReader(all.Bytes()[:all.Len()-5]), 0); err == nil || out.Len()%4 != 0 {
		t.Errorf("a stream that is cut: %v, %d bytes copied", err, out.Len())
	}
	if _, _, err = Copy(io.Discard, strings.NewReader("no capture at all"), 0); err == nil {
		t.Error("text was copied as a capture")
	}
}

func FuzzParseFilter(f *testing.F) {
	for _, text := range filters {
		f.Add(text)
	}
	f.Fuzz(func(_ *testing.T, text string) {
		filter, err := ParseFilter(text)
		if err != nil {
			return
		}
		for _, p := range packets() {
			filter.Match(p)
			filter.Match(p[:len(p)/2])
		}
	})
}

func TestFiltersSkipExtensionHeaders(t *testing.T) {
	const hopByHop, ports = "\x2c\x00\x00\x00\x00\x00\x00\x00", "\x00\x07\x00\x35"
	from, to := netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")
	for text, fragment := range map[string]string{"udp dst port 53": "\x11\x00\x00\x01iden", "udp and not port 53": "\x11\x00\x00\x08iden"} {
		p := encap.PutIPv6(make([]byte, 60), from, to, 0, 64, 20)
		copy(p.Payload(), hopByHop+fragment+ports)
		if f, err := ParseFilter(text); err != nil || !f.Match(p) {
			t.Errorf("%q does not select %x: %v", text, p, err)
		}
		if src, dst, ok := Addrs(p); !ok || src != from || dst != to {
			t.Errorf("the packet is from %s to %s", src, dst)
		}
	}
}

// tcpdump does not show the options, which Wireshark reads.
func TestBlocksOfCapture(t *testing.T) {
	var out bytes.Buffer
	w, _ := NewWriter(&out, "p")
	check := func(blocks string) {
		t.Helper()
		if got, want := fmt.Sprintf("%x", out.Next(out.Len())), strings.ReplaceAll(blocks, " ", ""); got != want {
			t.Errorf("\n got %s\nwant %s", got, want)
		}
	}
	check("0a0d0d0a 28000000 4d3c2b1a 01000000 ffffffffffffffff 0400010070000000 00000000 28000000")
	at := time.Unix(0, 1<<32|2)
	w.WriteLost(at, 7)
	check("01000000 28000000 71000000 00000000 020004006f766e64 0900010009000000 00000000 28000000" +
		"05000000 28000000 00000000 0100000002000000 050008000700000000000000 00000000 28000000")
	w.WritePacket(Packet{Interface: "ovnd", Time: at, Data: []byte{0x60}, Length: 48, Sent: true, Comment: "c"})
	check("06000000 48000000 00000000 0100000002000000 11000000 40000000 0004fffe0000000000000000000086dd 60000000" +
		"0200040002000000 0100010063000000 00000000 48000000")

	w.WriteLost(at, 7)
	_, closed := io.Pipe()
	closed.Close()
	if _, _, err := Copy(closed, &out, 0); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("Copy to a closed pipe: %v", err)
	}
}

func TestHeadersOfUnderlay(t *testing.T) {
	v4, v6 := netip.MustParseAddrPort("192.0.2.1:7"), netip.MustParseAddrPort("[2001:db8::1]:7")
	payload := VXLAN([]byte("old"), 0x123456, []byte("frame"))
	var buf []byte
	for _, ends := range [][2]netip.AddrPort{{v4, v6}, {v6, v4}, {v4, v4}} {
		src, dst := ends[0], netip.AddrPortFrom(ends[1].Addr().Next(), 9)
		buf = Datagram(buf, src, dst, payload, len(payload)+3) // its end was not captured
		ip, err := encap.ParseIP(append(buf, "end"...))
		const want = "\x00\x07\x00\x09\x00\x18\x00\x00" + "\x08\x00\x00\x00\x12\x34\x56\x00" + "frameend"
		if err != nil || ip.Src().Unmap() != src.Addr() || ip.Dst().Unmap() != dst.Addr() || string(ip.Payload()) != want {
			t.Errorf("from %s to %s: %x, %v", src, dst, buf, err)
		}
	}
}
