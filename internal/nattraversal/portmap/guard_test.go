package portmap

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
)

// TestUPnPStaysAtGateway checks that a router cannot make this machine send requests to others,
// or read without end.
func TestUPnPStaysAtGateway(t *testing.T) {
	var asked atomic.Int32
	other, err := net.Listen("tcp4", "127.53.0.99:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) })}
	go server.Serve(other)
	t.Cleanup(func() { server.Close() })
	elsewhere := "http://" + other.Addr().String()
	const refused = "names another host"
	for i, tc := range []struct {
		name     string
		location string
		page     http.HandlerFunc
		err      string
	}{
		{"location", elsewhere + "/device.xml", nil, refused},
		{"location by name", "http://localhost/device.xml", nil, refused},
		{"another scheme", "ftp://127.53.0.52/device.xml", nil, refused},
		{"control URL", "", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, igdDescription, elsewhere) }, refused},
		{"base URL", "", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, strings.Replace(fmt.Sprintf(igdDescription, "/control"), "<device>", "<URLBase>"+elsewhere+"</URLBase><device>", 1))
		}, refused},
		{"redirect", "", func(w http.ResponseWriter, q *http.Request) { http.Redirect(w, q, elsewhere, http.StatusFound) }, "302"},
		{"size", "", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, "<root>%s</root>", strings.Repeat("<device>", maxXML))
		}, "too large"},
		{"no gateway", "", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<root><device/></root>") }, "maps no ports"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := newRouter(t, byte(50+i), "UPnP")
			r.mu.Lock()
			if tc.location != "" {
				r.location = tc.location
			}
			if tc.page != nil {
				r.page = tc.page
			}
			r.mu.Unlock()
			c := &upnp{gateway: r.addr, local: here.Addr(), port: here.Port()}
			if err := c.probe(t.Context()); err == nil || !strings.Contains(err.Error(), tc.err) {
				t.Errorf("error %v, want one with %q", err, tc.err)
			}
		})
	}
	if n := asked.Load(); n != 0 {
		t.Errorf("another host got %d requests", n)
	}
}

// TestClock checks when a router's time means that it has restarted.
func TestClock(t *testing.T) {
	start := time.Now()
	for _, tc := range []struct {
		after     time.Duration
		seconds   uint32
		restarted bool
	}{
		{30 * time.Second, 1030, false},
		{30 * time.Second, 1025, false}, // a slow clock
		{30 * time.Second, 1000, true},
		{time.Hour, 3600, true},
		{time.Hour, 90000, false}, // this machine slept
	} {
		c := clock{start, 1000}
		if got := c.restarted(start.Add(tc.after), tc.seconds); got != tc.restarted {
			t.Errorf("1000 s, then %d s after %v: restarted is %v", tc.seconds, tc.after, got)
		}
	}
}

// TestRoutes checks that only default routes with a gateway count.
func TestRoutes(t *testing.T) {
	const table = `Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
wlan0	00000000	0101A8C0	0003	0	0	600	00000000	0	0	0
tun0	00000000	00000000	0001	0	0	50	00000000	0	0	0
eth0	00000000	0102A8C0	0003	0	0	100	00000000	0	0	0
eth0	0002A8C0	00000000	0001	0	0	100	00FFFFFF	0	0	0
`
	want := []defaultRoute{{"wlan0", netip.MustParseAddr("192.168.1.1"), 600}, {"eth0", netip.MustParseAddr("192.168.2.1"), 100}}
	if got := parseRoutes(strings.NewReader(table)); !slices.Equal(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestGatewayOfAnInterface(t *testing.T) {
	gateway := netip.MustParseAddr
	routes := []defaultRoute{{"lo", gateway("10.0.0.3"), 3}, {"gone", gateway("10.0.0.1"), 1}, {"lo", gateway("10.0.0.2"), 2}}
	for local, want := range map[string]netip.Addr{"0.0.0.0": gateway("10.0.0.1"), "127.0.0.1": gateway("10.0.0.2"), "10.0.0.9": {}} {
		if got, err := gatewayFor(netip.MustParseAddr(local), routes); got != want || (err == nil) != want.IsValid() {
			t.Errorf("%s: gateway %v, want %v; %v", local, got, want, err)
		}
	}
}

// A router is asked only behind NAT. The test changes the routes of the lab's first namespace, and sends nothing.
func TestFindPath(t *testing.T) {
	lo, _ := netlink.LinkByName("lo")
	cfg := Config{Internal: netip.MustParseAddrPort("0.0.0.0:4789")}
	for subnet, nat := range map[string]bool{"192.168.1": true, "100.64.0": true, "198.51.100": false} {
		addr, _ := netlink.ParseAddr(subnet + ".2/24")
		route := &netlink.Route{Gw: net.ParseIP(subnet + ".1")}
		if err := errors.Join(netlink.AddrAdd(lo, addr), netlink.RouteAdd(route)); err != nil {
			t.Fatal(err)
		}
		if p, err := findPath(cfg); !nat {
			wantError(t, err, "no NAT")
		} else if p.gateway.String() != subnet+".1" || p.internal().String() != subnet+".2:4789" {
			t.Errorf("%s: %v, %v", subnet, p, err)
		}
		netlink.RouteDel(route)
		netlink.AddrDel(lo, addr)
	}
	cfg.Gateway = netip.MustParseAddr("192.168.1.1")
	_, err := findPath(cfg)
	wantError(t, err, "unreachable")
}

func TestMalformedUPnP(t *testing.T) {
	_, err := parseSearchAnswer([]byte("HTTP/1.1 404 Not Found\r\nLOCATION: http://127.0.0.1/\r\n\r\n"))
	wantError(t, err, "404")
	_, err = parseDescription(strings.NewReader("<root><URLBase>:</URLBase></root>"), nil)
	wantError(t, err, "scheme")
	_, err = gatewayTransport{}.RoundTrip(&http.Request{URL: &url.URL{Scheme: "http", Host: here.String()}})
	wantError(t, err, "another host")
}

// Each kind of service is asked in its own name. A router that is offline, or has no free port, maps nothing.
func TestUPnPServices(t *testing.T) {
	t.Parallel()
	for i, c := range []struct {
		kind   string
		change func(*fakeRouter)
		want   string
	}{
		{"WANIPConnection:2", func(r *fakeRouter) { r.leaseFault = errConflict }, "718"},
		{"WANPPPConnection:1", func(r *fakeRouter) { r.external = netip.Addr{} }, "no external address"},
		{"", func(r *fakeRouter) { r.page = func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) } }, "EOF"},
	} {
		r := newRouter(t, byte(80+i), "UPnP")
		r.mu.Lock()
		r.page = func(w http.ResponseWriter, q *http.Request) {
			if strings.Contains(q.Header.Get("SOAPAction"), c.kind) {
				r.igd(w, q)
			} else {
				fmt.Fprintf(w, strings.Replace(igdDescription, "WANIPConnection:1", c.kind, 1), "/control")
			}
		}
		c.change(r)
		r.mu.Unlock()
		_, _, err := mapFirst(t.Context(), []mapper{&upnp{path: path{r.addr, here.Addr(), here.Port()}}}, 0, 5000)
		wantError(t, err, c.want)
	}
}

func TestSearchStaysOnLink(t *testing.T) {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: here.Addr().AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	wantError(t, keepOnLink(conn, netip.MustParseAddr("192.0.2.1")), "cannot assign")
	conn.Close()
	wantError(t, sendSearch(conn, here.Addr()), "closed")
}

func TestRoutesWithoutDescriptors(t *testing.T) {
	lab.FailCall(t, unix.SYS_OPENAT, 0, unix.EMFILE)
	_, err := findPath(Config{Internal: here})
	wantError(t, err, "too many open files")
}

func TestSearchEndsAtAnErrorOfItsSocket(t *testing.T) {
	lab.FailCall(t, unix.SYS_SENDTO, 0, unix.EPERM) // as a firewall does
	_, err := searchGateway(t.Context(), path{gateway: here.Addr(), local: here.Addr()})
	wantError(t, err, "not permitted")
}
