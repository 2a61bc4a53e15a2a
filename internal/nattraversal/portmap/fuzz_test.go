package portmap

import (
	"bytes"
	"errors"
	"fmt"
	"net/url"
	"testing"
)

// FuzzControl parses answers from the control port. An accepted mapping is usable.
func FuzzControl(f *testing.F) {
	p := &pcp{local: here.Addr(), port: here.Port()}
	answer := p.mapRequest(4789, wantedLease)
	answer[1] |= pcpAnswerFlag
	copy(answer[44:], []byte{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 198, 51, 100, 7})
	if a, err := parsePCP(answer); err != nil || a.external.String() != "198.51.100.7:4789" {
		f.Fatalf("%+v, %v", a, err)
	}
	f.Add(answer)
	f.Add(answer[:pcpHeader])
	f.Add([]byte{0, 0x80, 0, 0, 0, 0, 0, 9, 198, 51, 100, 7})
	f.Add([]byte{0, 0x81, 0, 0, 0, 0, 0, 9, 0x12, 0xb5, 0x12, 0xb5, 0, 0, 0x1c, 0x20})
	f.Add([]byte{0, 0x80, 0, 1, 0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		if a, err := parsePCP(b); err == nil {
			pcpResult(a.result)
			checkLease(t)(newLease(a.external, a.lifetime))
		}
		if a, err := parseNATPMP(b); err == nil {
			natPMPResult(a.result)
			if a.op == natPMPAddress && a.result == 0 && !a.address.Is4() {
				t.Errorf("address %v", a.address)
			}
		}
	})
}

func checkLease(t *testing.T) func(lease, error) {
	return func(l lease, err error) {
		if err == nil && (!l.external.Addr().Is4() || l.external.Port() == 0 || l.lifetime < shortestLease || l.lifetime > wantedLease) {
			t.Errorf("accepted %+v", l)
		}
	}
}

// FuzzUPnP parses answers to searches and descriptions of devices. An accepted URL is
// either refused as another host's or leads to the gateway.
func FuzzUPnP(f *testing.F) {
	f.Add([]byte("HTTP/1.1 200 OK\r\nLOCATION: http://192.168.1.1:5000/device.xml\r\n\r\n"))
	f.Add(fmt.Appendf(nil, igdDescription, "/control"))
	f.Add(fmt.Appendf(nil, igdDescription, "http://192.168.1.1:80@198.51.100.7/"))
	p := path{gateway: here.Addr()}
	f.Fuzz(func(t *testing.T, b []byte) {
		location, err := parseSearchAnswer(b)
		if err == nil {
			_ = p.allow(location)
		}
		base := &url.URL{Scheme: "http", Host: here.String()}
		services, err := parseDescription(bytes.NewReader(b), base)
		if err == nil && len(services) == 0 {
			t.Error(errors.New("no control URL and no error"))
		}
		for _, s := range services {
			if p.allow(s.control) == nil && s.control.Hostname() != here.Addr().String() {
				t.Errorf("%v is allowed", s.control)
			}
		}
	})
}
