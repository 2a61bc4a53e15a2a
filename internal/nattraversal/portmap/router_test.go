package portmap

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"
)

// A fakeRouter speaks the protocols in speaks, on a loopback address.
type fakeRouter struct {
	addr     netip.Addr
	external netip.Addr

	mu      sync.Mutex
	speaks  string // names of protocols
	refuses string // names of protocols that map nothing
	lost    int    // datagrams to lose
	started time.Time
	ports   map[uint16]string // external port: "protocol internal address:port"

	nonces     map[uint16]string // of PCP's mappings, by internal port
	leaseFault int               // UPnP's error for a mapping with a lease

	location string // in answers to searches
	page     http.HandlerFunc
}

// newRouter starts a router at an address below 127.53.0.0/24 that no other test uses.
func newRouter(t *testing.T, last byte, speaks string) *fakeRouter {
	r := &fakeRouter{
		addr: netip.AddrFrom4([4]byte{127, 53, 0, last}), external: netip.MustParseAddr("198.51.100.7"),
		speaks: speaks, started: time.Now().Add(-time.Hour), ports: make(map[uint16]string),
		nonces: make(map[uint16]string), leaseFault: errPermanentLease,
	}
	r.page = r.igd
	web, err := net.Listen("tcp4", netip.AddrPortFrom(r.addr, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	r.location = "http://" + web.Addr().String() + "/device.xml"
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		r.mu.Lock()
		page := r.page
		r.mu.Unlock()
		page(w, q)
	})}
	go server.Serve(web)
	t.Cleanup(func() { server.Close() })
	r.serve(t, controlPort, r.answerControl)
	r.serve(t, ssdpPort, r.answerSearch)
	return r
}

func (r *fakeRouter) serve(t *testing.T, port uint16, answer func(request []byte, from netip.AddrPort) []byte) {
	t.Helper()
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(r.addr, port)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	go func() {
		buf := make([]byte, 2048)
		for {
			n, from, err := conn.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			r.mu.Lock()
			r.lost--
			var b []byte
			if r.lost < 0 {
				b = answer(buf[:n], from)
			}
			r.mu.Unlock()
			if b != nil {
				conn.WriteToUDPAddrPort(b, from)
			}
		}
	}()
}

// restart makes the router forget its mappings and get another address.
func (r *fakeRouter) restart(external string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.started, r.external = time.Now(), netip.MustParseAddr(external)
	clear(r.ports)
}

// mapped returns what the router maps, as "external port←protocol internal address".
func (r *fakeRouter) mapped() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []string
	for port, to := range r.ports {
		all = append(all, fmt.Sprintf("%d←%s", port, to))
	}
	return strings.Join(all, " ")
}

// assign maps a free port, or renews or removes the mapping to the same internal port.
func (r *fakeRouter) assign(by string, to netip.AddrPort, external uint16, seconds uint32) uint16 {
	owner := by + " " + to.String()
	for port, o := range r.ports {
		if o == owner {
			delete(r.ports, port)
			external = port
		}
	}
	for r.ports[external] != "" {
		external++
	}
	if seconds > 0 {
		r.ports[external] = owner
	}
	return external
}

func (r *fakeRouter) answerControl(q []byte, from netip.AddrPort) []byte {
	epoch := uint32(time.Since(r.started) / time.Second)
	switch {
	case q[0] == pcpVersion && strings.Contains(r.speaks, "PCP"):
		a := make([]byte, len(q))
		copy(a, q)
		a[1] |= pcpAnswerFlag
		binary.BigEndian.PutUint32(a[8:], epoch)
		if q[1] != pcpMap {
			return a
		}
		if strings.Contains(r.refuses, "PCP") {
			a[3] = 2
			return a
		}
		internal, external := binary.BigEndian.Uint16(q[40:]), binary.BigEndian.Uint16(q[42:])
		if owner := r.nonces[internal]; owner != "" && owner != string(q[24:36]) {
			a[3] = 2
			return a
		}
		r.nonces[internal] = string(q[24:36])
		external = r.assign("PCP", netip.AddrPortFrom(from.Addr(), internal), external, binary.BigEndian.Uint32(q[4:]))
		binary.BigEndian.PutUint16(a[42:], external)
		address := r.external.As16()
		copy(a[44:], address[:])
		return a
	case q[0] == natPMPVersion && strings.Contains(r.speaks, "NAT-PMP"):
		a := binary.BigEndian.AppendUint32([]byte{0, q[1] | natPMPAnswerFlag, 0, 0}, epoch)
		if q[1] == natPMPAddress {
			return append(a, r.external.AsSlice()...)
		}
		internal, external, seconds := binary.BigEndian.Uint16(q[4:]), binary.BigEndian.Uint16(q[6:]), binary.BigEndian.Uint32(q[8:])
		external = r.assign("NAT-PMP", netip.AddrPortFrom(from.Addr(), internal), external, seconds)
		a = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(a, internal), external)
		return binary.BigEndian.AppendUint32(a, seconds)
	case strings.Contains(r.speaks, "NAT-PMP"):
		return []byte{0, pcpAnswerFlag, 0, 1, 0, 0, 0, 0}
	}
	return nil
}

func (r *fakeRouter) answerSearch(q []byte, _ netip.AddrPort) []byte {
	if !strings.Contains(r.speaks, "UPnP") || !strings.Contains(string(q), "InternetGatewayDevice:1") {
		return nil
	}
	return []byte("HTTP/1.1 200 OK\r\nST: urn:schemas-upnp-org:device:InternetGatewayDevice:1\r\nLOCATION: " + r.location + "\r\n\r\n")
}

// igdDescription describes a gateway; %s is the control URL.
const igdDescription = `<?xml version="1.0" encoding="ISO-8859-1"?>
<root xmlns="urn:schemas-upnp-org:device-1-0"><device><deviceList><device><serviceList><service>
<serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>%s</controlURL>
</service></serviceList></device></deviceList></device></root>`

var soapArgument = regexp.MustCompile(`<(New\w+)>([^<]*)<`)

// igd serves a description and the actions of WANIPConnection:1.
func (r *fakeRouter) igd(w http.ResponseWriter, q *http.Request) {
	if q.Method == http.MethodGet {
		fmt.Fprintf(w, igdDescription, "/control")
		return
	}
	body := make([]byte, q.ContentLength)
	q.Body.Read(body)
	args := make(map[string]string)
	for _, m := range soapArgument.FindAllStringSubmatch(string(body), -1) {
		args[m[1]] = m[2]
	}
	var port uint16
	fmt.Sscan(args["NewExternalPort"], &port)
	r.mu.Lock()
	defer r.mu.Unlock()
	_, action, _ := strings.Cut(strings.Trim(q.Header.Get("SOAPAction"), `"`), "#")
	fault, result := 0, ""
	switch owner := r.ports[port]; action {
	case "GetExternalIPAddress":
		result = "<NewExternalIPAddress>" + r.external.String() + "</NewExternalIPAddress>"
	case "GetSpecificPortMappingEntry":
		if owner == "" {
			fault = 714
			break
		}
		to := netip.MustParseAddrPort(strings.TrimPrefix(owner, "UPnP "))
		result = fmt.Sprintf("<NewInternalPort>%d</NewInternalPort><NewInternalClient>%s</NewInternalClient><NewEnabled>1</NewEnabled>"+
			"<NewPortMappingDescription/><NewLeaseDuration>1</NewLeaseDuration>", to.Port(), to.Addr())
	case "AddPortMapping":
		if args["NewLeaseDuration"] != "0" {
			fault = r.leaseFault // as many home routers do
			break
		}
		r.ports[port] = "UPnP " + args["NewInternalClient"] + ":" + args["NewInternalPort"]
	case "DeletePortMapping":
		delete(r.ports, port)
	}
	if fault != 0 {
		w.WriteHeader(http.StatusInternalServerError)
		result = fmt.Sprintf("<s:Fault><detail><UPnPError><errorCode>%d</errorCode></UPnPError></detail></s:Fault>", fault)
	} else {
		result = fmt.Sprintf(`<u:%sResponse xmlns:u="urn:schemas-upnp-org:service:WANIPConnection:1">%s</u:%[1]sResponse>`, action, result)
	}
	fmt.Fprintf(w, `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>%s</s:Body></s:Envelope>`, result)
}
