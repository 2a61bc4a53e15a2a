package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/label"
)

const (
	viaTCP = encap.ProtocolTCP
	viaUDP = encap.ProtocolUDP
)

func mustHosts(t testing.TB, text string) *Hosts {
	t.Helper()
	h, err := ParseHosts(text)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func TestHosts(t *testing.T) {
	h := mustHosts(t, "API.Example.com., *.cdn.example\n git.example:22\t*.cdn.example:8000-8099,ntp.example:123/UDP,münchen.example,\u00a0"+
		"10.1.0.0/16:5432, 192.0.2.1, 192.0.2.2:all, 2001:db8::1, [2001:db8::2]:22, 2001:db8:1::/48:80, [2001:db8:2::/48]:81, [2001:db8::3], ::ffff:192.0.2.3,")
	for _, tc := range []struct {
		host     string
		protocol uint8
		port     uint16
		want     bool
	}{
		{"api.example.com", viaTCP, 443, true},
		{"api.example.com", viaUDP, 443, false},
		{"api.example.com", viaTCP, 80, false},
		{"x.api.example.com", 0, 0, false},
		{"example.com", 0, 0, false},
		{"a.b.cdn.example", viaTCP, 443, true},
		{"a.cdn.example", viaTCP, 8099, true},
		{"cdn.example", 0, 0, false},
		{"badcdn.example", 0, 0, false},
		{`evil\.cdn.example`, 0, 0, false},
		{"evil.example\x00.cdn.example", viaTCP, 443, false},
		{".cdn.example", 0, 0, false},
		{"git.example", 0, 0, true},
		{"git.example", viaTCP, 22, true},
		{"git.example", viaTCP, 443, false},
		{"ntp.example", viaUDP, 123, true},
		{"xn--mnchen-3ya.example", viaTCP, 443, true},
		{"10.1.255.1", viaTCP, 5432, true},
		{"10.2.0.1", viaTCP, 5432, false},
		{"192.0.2.1", viaTCP, 443, true},
		{"192.0.2.3", viaTCP, 443, true},
		{"192.0.2.1", encap.ProtocolICMP, 0, false},
		{"192.0.2.2", encap.ProtocolICMP, 0, true},
		{"2001:db8::1", viaTCP, 443, true},
		{"2001:db8::2", viaTCP, 22, true},
		{"2001:db8::2", viaTCP, 443, false},
		{"2001:db8::3", viaTCP, 443, true},
		{"2001:db8:1::9", viaTCP, 80, true},
		{"2001:db8:2::9", viaTCP, 81, true},
	} {
		if got := h.Allows(Need{Host: tc.host, Protocol: tc.protocol, Port: tc.port}); got != tc.want {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}

func TestWildcardOpensNoPrivateAddress(t *testing.T) {
	h, all := mustHosts(t, "*.example, own.example"), mustHosts(t, "*, own.example")
	for text, private := range map[string]bool{
		"192.0.2.1": false, "2001:db8::1": false, "64:ff9b::192.0.2.1": false,
		"10.0.0.1": true, "172.18.0.1": true, "192.168.1.1": true, "100.100.1.1": true, "fd00::1": true, "64:ff9b::10.0.0.1": true,
	} {
		named := func(name string) Need { return Need{name, viaTCP, 443, IsPrivate(netip.MustParseAddr(text))} }
		if all.Allows(named("any.test")) == private || all.Allows(Need{text, viaTCP, 443, false}) == private || !all.Allows(named("own.example")) {
			t.Errorf("* does not judge %s as private=%v", text, private)
		}
		if h.Allows(named("any.example")) == private || !h.Allows(named("own.example")) {
			t.Errorf("%s is not judged as private=%v", text, private)
		}
	}
}

func TestAnyPublicHost(t *testing.T) {
	h := mustHosts(t, "*, *:53/udp")
	for need, want := range map[Need]bool{
		{Host: "a.test"}: true, {Host: Unnamed}: true, {Unnamed, viaTCP, 443, false}: true, {"192.0.2.1", viaUDP, 53, false}: true,
		{"a.test", viaTCP, 80, false}: false, {"192.0.2.1", encap.ProtocolICMP, 0, false}: false,
	} {
		if h.Allows(need) != want {
			t.Errorf("%+v: want %v", need, want)
		}
	}
	for hosts, want := range map[string]bool{"a.test,*": true, "*:all": true, "*.a.test:22": false, "": false} {
		if got := (Egress{Limited: true, Hosts: hosts}).HasAnyPublic(); got != want {
			t.Errorf("%q: got %v", hosts, got)
		}
	}
}

func TestHasPort(t *testing.T) {
	for hosts, want := range map[string]bool{"a.test:22": true, "*.test:20-30": true, "10.0.0.1:all": true, "*:22": true, "*, a.test:22/udp": false} {
		if got := mustHosts(t, hosts).HasPort(viaTCP, 22); got != want {
			t.Errorf("%q: got %v", hosts, got)
		}
	}
}

func TestInvisibleCharactersInKeys(t *testing.T) {
	for key, refused := range map[string]bool{
		"\u200bovnd.allow.80": true, "ovnd\u200b.allow.80": true, "ovnd.al\u00adlow.all": true, "\ufeffovnd.egress": true, "ovnd.\u3164egress": true,
		"ovnd.audit\u2060": true, "ovnd.\u00a0allow.80": true, "ovnd.allow.80": false, " ovnd.egress\t": false, "other\u200b": false,
	} {
		if err := CheckKeys(map[string]string{key: ""}); (err != nil) != refused {
			t.Errorf("%+q: %v", key, err)
		}
	}
}

func TestHostErrorsHaveRemedies(t *testing.T) {
	for text, want := range map[string]string{
		"https://example.com/": "not a URL", "example.com/path": "want NAME", "a.test:http": "want a port", "a.test:80:1": "want NAME", "a.test:": "want a port",
		"a.test:80,443": "ports need a host", "all": "ports need a host", "**": "a wildcard is", "a*.test": "a wildcard is", ".example.com": "a wildcard is",
		"10.1.2": "want NAME", "10.0.0.0/33": "want NAME", "fe80::1%eth0": "", "Audit": "ovnd.audit", strings.Repeat("a", 64) + ".test": "want NAME",
		strings.Repeat("a.test,", maxHosts+1): "a list can have",
	} {
		if _, err := ParseHosts(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80q: got %v, want %q", text, err, want)
		}
	}
	if h, err := ParseHosts("a.test, *."); err == nil || !h.Allows(Need{Host: "a.test"}) || h.Allows(Need{Host: "b.test"}) {
		t.Errorf("a list with an invalid entry: %+v, %v", h, err)
	}
}

func TestEgressLabels(t *testing.T) {
	for _, tc := range []struct {
		labels map[string]string
		want   Egress
		valid  bool
	}{
		{map[string]string{label.Audit.Key: "true"}, Egress{}, true},
		{map[string]string{label.Egress.Key: ""}, Egress{Limited: true}, true},
		{map[string]string{" OVND.Egress": "a.test", label.Audit.Key: "yes"}, Egress{true, "a.test", true}, true},
		{map[string]string{label.Egress.Key: "a.test", label.Audit.Key: "maybe"}, Egress{true, "a.test", false}, true},
		{map[string]string{"ovnd.egress.443": "a.test"}, Egress{Limited: true}, false},
		{map[string]string{"ovnd.Egress": "a.test", label.Egress.Key: "b.test"}, Egress{true, "b.test", false}, false},
	} {
		if got, err := EgressOf(tc.labels), CheckEgress(tc.labels); got != tc.want || (err == nil) != tc.valid {
			t.Errorf("%v: got %+v, %v", tc.labels, got, err)
		}
	}
}

func TestShorten(t *testing.T) {
	var entries []string
	for _, to := range []struct {
		host     string
		protocol uint8
		port     uint16
	}{
		{"a.test", 0, 0},
		{"a.test", viaTCP, 443},
		{"b.test", 0, 0},
		{"b.test", viaTCP, 22},
		{"mx.test", 0, 0},
		{"2001:db8::1", viaUDP, 53},
		{"192.0.2.1", encap.ProtocolICMP, 0},
		{"audit", viaTCP, 443},
		// A program must not choose more than one host:
		{"*.test", 0, 0},
		{"*", viaTCP, 443},
		{"a,b.test", viaTCP, 443},
		{"10.0.0.0/8", viaTCP, 443},
		{"1.2.0.192.in-addr.arpa", 0, 0},
		{"c.test", viaTCP, 0},
	} {
		if entry, ok := HostEntry(to.host, to.protocol, to.port); ok {
			entries = append(entries, entry)
		}
	}
	want := []string{"192.0.2.1:all", "[2001:db8::1]:53/udp", "a.test", "audit:443", "b.test:22", "mx.test"}
	if got := Shorten(entries); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLossesOfHosts(t *testing.T) {
	before := NewService("api", map[string]string{label.Egress.Key: "a.test, b.test"})
	for want, labels := range map[string]map[string]string{
		"loses its label": nil, "turns its label": {label.Egress.Key: "a.test", label.Audit.Key: "true"}, "no longer lists b.test]": {label.Egress.Key: "A.test"},
		"[]": {label.Egress.Key: "c.test b.test a.test"},
	} {
		if got := fmt.Sprint(Losses(before, NewService("api", labels))); !strings.Contains(got, want) {
			t.Errorf("%v: got %s, want %q", labels, got, want)
		}
	}
}

// FuzzHosts: the entry for any destination allows it, and no parsed list panics.
func FuzzHosts(f *testing.F) {
	for _, text := range []string{"a.test", "*.a.test:22", "10.0.0.0/8:53/udp", "[::1]:1-2", "2001:db8::1", "ü.test", "[", ":"} {
		f.Add(text, uint16(443))
	}
	f.Fuzz(func(t *testing.T, text string, port uint16) {
		h, _ := ParseHosts(text)
		h.Allows(Need{Host: text, Protocol: viaTCP, Port: port})
		if addr, err := netip.ParseAddr(text); err == nil && addr.Is4In6() {
			return // no flow has one
		}
		for _, protocol := range []uint8{0, viaTCP, viaUDP} {
			entry, ok := HostEntry(text, protocol, port)
			if !ok {
				continue
			}
			if list := mustHosts(t, Shorten([]string{entry})[0]); !list.Allows(Need{text, protocol, port, true}) || list.Allows(Need{"x." + text, protocol, port, false}) {
				t.Errorf("entry %q does not allow just %q", entry, text)
			}
		}
	})
}
